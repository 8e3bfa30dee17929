//! End-to-end tests of `dayfly node`, `doctor`, `purge` and `up --broker` against the RabbitMQ at
//! `DAYFLY_TEST_BROKER`. `cargo xtask test` starts that broker.

mod backup;
mod clocks;
mod damage;
mod disconnects;
mod memory;
mod outage_start;
mod process;
mod shutdown;

use std::io::Read;

use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::wait_for;
use dayfly_test_support::throttle::OutageProxy;
use dayfly_test_support::{exposition, http};
use serde_json::{Value, json};

use process::{ServingProcess, broker, fresh_cluster, run};

const VISITS: &str = "/v1/data/gcounter/visits";

/// Purges the named cluster's queues from the broker on drop, even if the test failed.
struct Cleanup(String);

impl Drop for Cleanup {
    fn drop(&mut self) {
        run(&[
            "purge",
            "--broker",
            &broker(),
            "--cluster",
            &self.0,
            "--yes",
            "--force",
            "--inbox",
            "a",
            "--inbox",
            "b",
        ]);
    }
}

fn node(cluster: &str, name: &str, args: &[&str]) -> ServingProcess {
    node_at(&broker(), cluster, name, args)
}

/// Starts a node that connects to the broker through `proxy`.
fn node_via_proxy(proxy: &OutageProxy, cluster: &str, name: &str, args: &[&str]) -> ServingProcess {
    node_at(&proxy_url(proxy), cluster, name, args)
}

fn proxy_url(proxy: &OutageProxy) -> String {
    format!("amqp://guest:guest@{}/", proxy.address())
}

fn node_at(broker: &str, cluster: &str, name: &str, args: &[&str]) -> ServingProcess {
    ServingProcess::start(&[&default_args(broker, cluster, name)[..], args].concat())
}

fn default_args<'a>(broker: &'a str, cluster: &'a str, name: &'a str) -> [&'a str; 10] {
    ["node", "--json", "--broker", broker, "--cluster", cluster, "--name", name, "--retention", "60"]
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn nodes_replicate_writes_and_report_health() {
    let cluster = fresh_cluster("share");
    let _cleanup = Cleanup(cluster.clone());
    let (a, b) = (node(&cluster, "a", &["--region", "eu"]), node(&cluster, "b", &["--zone", "z"]));
    assert_eq!((&a.hello["name"], &a.hello["cluster"]), (&json!("a"), &json!(cluster)));
    for process in [&a, &b] {
        wait_for(|| process.get("/readyz").status == 200, || process.get("/readyz").text());
    }
    assert_eq!(a.send("POST", VISITS, &json!({ "increment": 3 })).status, 200);
    let value = || b.get(&format!("/replicas/b{VISITS}")).json()["value"].clone();
    wait_for(|| value() == 3, || value().to_string());
    assert_eq!(b.get("/replicas/a/v1/status").code(), "no_replica");

    let page = b.get("/metrics").text();
    let samples = exposition::read(&page);
    assert_eq!(samples.get("dayfly_connected{replica=\"b\"}"), Some(&1.0), "{page}");
    assert_eq!(samples.get("dayfly_complete{replica=\"b\"}"), Some(&1.0), "{page}");
    assert_eq!(samples.get("dayfly_members{replica=\"b\",state=\"awake\"}"), Some(&2.0), "{page}");

    // While nodes are running, `purge` must fail without `--force`, and `doctor` must report a
    // healthy cluster.
    let purged = run(&["purge", "--broker", &broker(), "--cluster", &cluster, "--yes"]);
    assert_eq!(purged.status.code(), Some(1), "{purged:?}");
    let doctor = run(&["doctor", "--broker", &broker(), "--cluster", &cluster, "--json"]);
    let report: Value = serde_json::from_slice(&doctor.stdout).expect("JSON");
    assert_eq!((doctor.status.code(), &report["healthy"]), (Some(0), &json!(true)), "{report}");
    for process in [a, b] {
        let ended = process.stop("TERM");
        assert_eq!(ended.code, Some(0), "{}", ended.log);
        assert!(ended.log.contains("left"), "{}", ended.log);
    }
    let purged = run(&["purge", "--broker", &broker(), "--cluster", &cluster, "--yes", "--json"]);
    let report: Value = serde_json::from_slice(&purged.stdout).expect("JSON");
    let names: Vec<&str> =
        report["removed"].as_array().expect("a list").iter().filter_map(|found| found["name"].as_str()).collect();
    let left = ["everyone", "anyone", "combiner", "log"].map(|what| format!("dayfly.{cluster}.{what}"));
    assert_eq!(names, left);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn node_exits_when_its_name_is_taken_over() {
    let cluster = fresh_cluster("taken");
    let _cleanup = Cleanup(cluster.clone());
    let first = node(&cluster, "a", &[]);
    let second = node(&cluster, "a", &[]);
    let ended = first.wait_for_exit();
    assert_eq!(ended.code, Some(6), "{}", ended.log);
    assert!(ended.log.contains("another replica named a took over the inbox"), "{}", ended.log);
    assert_eq!(second.get("/healthz").status, 200);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn kept_node_recovers_from_checkpoint_and_inbox() {
    let cluster = fresh_cluster("kept");
    let _cleanup = Cleanup(cluster.clone());
    let directory = ScratchPath::new("data");
    let data = directory.to_str().expect("UTF-8");
    let a = node(&cluster, "a", &[]);
    wait_for(|| a.get("/readyz").status == 200, || a.get("/readyz").text());
    let b = node(&cluster, "b", &["--data", data, "--freeze-on-exit"]);
    wait_for(|| b.get("/readyz").status == 200, || b.get("/readyz").text());
    assert_eq!(b.send("POST", VISITS, &json!({ "increment": 1 })).status, 200);
    let ended = b.stop("INT");
    assert_eq!(ended.code, Some(0), "{}", ended.log);
    assert!(ended.log.contains("frozen"), "{}", ended.log);
    let state = |name: &str| {
        let members = a.get("/v1/members").json();
        let found = members["members"].as_array().and_then(|all| all.iter().find(|one| one["name"] == name).cloned());
        found.map(|member| member["state"].clone())
    };
    assert_ne!(state("b"), Some(json!("gone")), "`--freeze-on-exit` sends no leave message");
    assert_eq!(a.send("POST", VISITS, &json!({ "increment": 2 })).status, 200);
    // Stop the only peer, so that `b` can recover only from its data directory and its inbox.
    assert_eq!(a.stop("INT").code, Some(0));
    let b = node(&cluster, "b", &["--data", data]);
    let value = || b.get(VISITS).json()["value"].clone();
    wait_for(|| value() == 3, || value().to_string());
    drop(b);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn second_signal_exits_immediately() {
    let cluster = fresh_cluster("twice");
    let _cleanup = Cleanup(cluster.clone());
    let process = node(&cluster, "a", &[]);
    // An unfinished request delays the graceful shutdown, so that the second signal arrives during
    // it.
    let mut hanging = process.connect();
    let head = "POST /v1/batch HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\ncontent-length: 10\r\n\r\n";
    hanging.write(head.as_bytes());
    let mut status_line = [0; 12];
    hanging.stream.read_exact(&mut status_line).expect("the server responds");
    assert_eq!(&status_line, b"HTTP/1.1 100", "it reads the body");
    process.signal("TERM");
    process.signal("INT");
    assert_eq!(process.wait_for_exit().code, Some(130));
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn up_runs_its_replicas_over_the_broker() {
    let cluster = fresh_cluster("up");
    let _cleanup = Cleanup(cluster.clone());
    let broker = broker();
    let args = ["up", "--json", "--broker", &broker, "--cluster", &cluster, "--replicas", "2", "--retention", "60"];
    let up = ServingProcess::start(&args);
    let outside = node(&cluster, "a", &[]);
    assert_eq!(up.send("POST", VISITS, &json!({ "increment": 2 })).status, 200);
    let value = || outside.get(VISITS).json()["value"].clone();
    wait_for(|| value() == 2, || value().to_string());
    let ended = up.stop("INT");
    assert_eq!(ended.code, Some(0), "{}", ended.log);
}
