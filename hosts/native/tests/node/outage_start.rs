//! Tests how `dayfly node` and `dayfly up` start while the broker is unreachable.

use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::wait_for;
use serde_json::json;

use super::process::{ServingProcess, broker_proxy, fresh_cluster, run};
use super::{Cleanup, VISITS, node, proxy_url};

fn increment_when_ready(process: &ServingProcess) {
    wait_for(|| process.get("/readyz").status == 200, || process.get("/readyz").text());
    assert_eq!(process.send("POST", VISITS, &json!({ "increment": 1 })).status, 200);
}

/// Restarts `command` in an outage, after a peer has written, and then ends the outage.
fn check_start_in_outage(command: &str) {
    let cluster = fresh_cluster("outage-start");
    let _cleanup = Cleanup(cluster.clone());
    let (proxy, directory) = (broker_proxy(), ScratchPath::new("data"));
    let (broker, data) = (proxy_url(&proxy), directory.to_str().expect("UTF-8"));
    let args = [command, "--json", "--broker", &broker, "--cluster", &cluster, "--retention", "60", "--data", data];
    let first_run = ServingProcess::start(&args);
    increment_when_ready(&first_run);
    assert_eq!(first_run.stop("TERM").code, Some(0));
    let peer = node(&cluster, "b", &[]);
    increment_when_ready(&peer);

    proxy.cut();
    let process = ServingProcess::start(&args);
    assert_eq!(process.get(VISITS).json()["value"], 1, "{}", process.get(VISITS).text());
    assert_eq!(process.get("/readyz").status, 503);

    proxy.restore();
    increment_when_ready(&process);
    for replica in [&process, &peer] {
        wait_for(|| replica.get(VISITS).json()["value"] == 3, || replica.get(VISITS).text());
    }
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn node_serves_stored_state_until_the_broker_is_back() {
    check_start_in_outage("node");
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn up_serves_stored_state_until_the_broker_is_back() {
    check_start_in_outage("up");
}

#[test]
fn start_with_an_empty_directory_fails() {
    for command in ["node", "up"] {
        let directory = ScratchPath::new("data");
        let data = directory.to_str().expect("UTF-8");
        let output = run(&[command, "--broker", "amqp://127.0.0.1:1/", "--listen", "127.0.0.1:0", "--data", data]);
        assert_eq!(output.status.code(), Some(3), "{output:?}");
    }
}
