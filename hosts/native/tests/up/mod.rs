//! End-to-end tests of `dayfly up`: request routing, HTTP limits, origin checks, ephemeral replicas
//! and shutdown.

mod backup;
pub mod cluster;
mod data_directory;
mod defaults;
mod doc_examples;
mod export;
mod large_values;
mod loading;
mod metrics_page;
mod monitoring;
mod other_types;
mod output;
mod restart;
mod short_lives;
mod watches;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::thread;
use std::time::{Duration, Instant};

use dayfly_test_support::poll::TIMEOUT;
use dayfly_test_support::{exposition, http};
use serde_json::{Value, json};

use cluster::UpTestCluster;
use http::RawHttpResponse;

const VISITS: &str = "/v1/data/pncounter/visits";

fn increment(cluster: &UpTestCluster) -> RawHttpResponse {
    cluster.send("POST", VISITS, &json!({ "increment": 1 }))
}

#[test]
fn a_write_through_one_replica_is_read_through_each() {
    let cluster = UpTestCluster::start(&["--replicas", "4", "--regions", "eu,us"]);
    assert_eq!(cluster.hello["replicas"], 4);
    assert_eq!(cluster.hello["regions"], json!(["eu", "us"]));
    let written = increment(&cluster);
    assert_eq!(written.status, 200, "{written:?}");
    // Right after startup, the responding replica may not know all of its peers yet.
    cluster.wait_for_response("/v1/members", |response| {
        response.json()["members"].as_array().is_some_and(|all| all.len() == 4)
    });
    let names = cluster.members();
    assert_eq!(names.len(), 4, "{names:?}");
    assert_eq!(names.iter().filter(|name| name.starts_with("eu-")).count(), 2);
    for name in &names {
        let path = format!("/replicas/{name}{VISITS}");
        cluster.wait_for_response(&path, |response| response.json()["value"] == 1);
        let response = cluster.get(&path);
        assert_eq!(response.header("dayfly-replica"), Some(name.as_str()));
    }
    let line = cluster.wait_for_line(|line| line["roots_agree"] == true && line["operations"].as_u64() >= Some(6));
    assert_eq!((&line["awake"], &line["dormant"], &line["gone"]), (&json!(4), &json!(0), &json!(0)));
    cluster.stop("INT");
}

#[test]
fn the_most_recently_used_idle_replica_is_used_again() {
    let cluster = UpTestCluster::start(&["--replicas", "3"]);
    let first = increment(&cluster).header("dayfly-replica").expect("the response names its replica").to_owned();
    for _ in 0..5 {
        assert_eq!(increment(&cluster).header("dayfly-replica"), Some(first.as_str()));
    }
    let other = cluster.members().into_iter().find(|name| *name != first).expect("there are three");
    assert_eq!(cluster.get(&format!("/replicas/{other}/v1/status")).status, 200);
    assert_eq!(increment(&cluster).header("dayfly-replica"), Some(other.as_str()));
}

#[test]
fn host_errors_use_api_error_format() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    assert_eq!(cluster.get("/healthz").body, b"ok\n");
    for path in ["/page/", "/page/../Cargo.toml", "/v2/status", "/replicas/local-1", "/replicas/local-1/healthz", "/v1"]
    {
        let response = cluster.get(path);
        assert_eq!((response.status, response.code()), (404, "no_such_path".to_owned()), "{path}");
    }
    let missing_replica = cluster.get("/replicas/nobody/v1/status");
    assert_eq!((missing_replica.status, missing_replica.code()), (503, "no_replica".to_owned()));
    assert_eq!(missing_replica.header("retry-after"), Some("1"));
    // The host passes a replica's error through unchanged.
    let unknown = cluster.get("/v1/data/nosuchtype/key");
    assert_eq!((unknown.status, unknown.code()), (400, "unknown_type".to_owned()));
}

#[test]
fn body_and_header_sizes_are_limited() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    // An oversized body is rejected both with a `content-length` header and with chunked encoding.
    let mut announced = cluster.connect();
    announced.write(b"POST /v1/batch HTTP/1.1\r\nhost: localhost\r\ncontent-length: 2097153\r\n\r\n");
    let response = announced.read_response();
    assert_eq!((response.status, response.code()), (413, "body_too_large".to_owned()));
    let mut chunked = cluster.connect();
    chunked.write(b"POST /v1/batch HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n");
    let chunk = [b"10000\r\n".as_slice(), &[b' '; 0x10000], b"\r\n"].concat();
    for _ in 0..33 {
        // The server may already have rejected the request and closed the connection.
        let _ = chunked.stream.write_all(&chunk);
    }
    let response = chunked.read_response();
    assert_eq!((response.status, response.code()), (413, "body_too_large".to_owned()));
    // A body of exactly the maximum size reaches the replica, which rejects it as invalid JSON.
    let mut largest = cluster.connect();
    largest.write(b"POST /v1/batch HTTP/1.1\r\nhost: localhost\r\ncontent-length: 2097152\r\n\r\n");
    largest.write(&vec![b'x'; 2_097_152]);
    let response = largest.read_response();
    assert_eq!((response.status, response.code()), (400, "bad_json".to_owned()));

    let mut long = cluster.connect();
    long.write(b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\nx: ");
    let _ = long.stream.write_all(&vec![b'x'; 40_000]);
    let _ = long.stream.write_all(b"\r\n\r\n");
    assert_eq!(long.read_response().status, 431);
    let mut many = cluster.connect();
    many.write(b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n");
    let _ = many.stream.write_all(&b"x: y\r\n".repeat(70));
    let _ = many.stream.write_all(b"\r\n");
    assert_eq!(many.read_response().status, 431);
    assert_eq!(cluster.get("/v1/status").status, 200);
}

#[test]
fn slow_clients_time_out() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    let began = Instant::now();
    let mut idle = cluster.connect();
    let mut half_a_head = cluster.connect();
    half_a_head.write(b"GET /v1/status HTTP/1.1\r\nhost:");
    let mut half_a_body = cluster.connect();
    half_a_body.write(b"POST /v1/batch HTTP/1.1\r\nhost: localhost\r\ncontent-length: 10\r\n\r\n[");
    let mut gone_quiet = cluster.connect();
    gone_quiet.write(b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n\r\n");
    assert_eq!(gone_quiet.read_response().status, 200);
    for connection in [&mut idle, &mut half_a_head, &mut gone_quiet] {
        let mut rest = Vec::new();
        connection.stream.set_read_timeout(Some(TIMEOUT)).expect("it can be set");
        connection.stream.read_to_end(&mut rest).expect("the server closes it");
    }
    assert!((10..30).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    let response = half_a_body.read_response();
    assert_eq!((response.status, response.code()), (408, "bad_request".to_owned()));
    assert!((25..45).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}

#[test]
fn connections_beyond_limit_wait() {
    let cluster = UpTestCluster::start(&["--replicas", "1", "--connections", "2"]);
    let (mut first, mut second) = (cluster.connect(), cluster.connect());
    for connection in [&mut first, &mut second] {
        connection.write(b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n\r\n");
        assert_eq!(connection.read_response().status, 200);
    }
    let mut third = cluster.connect();
    third.write(b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n\r\n");
    third.stream.set_read_timeout(Some(Duration::from_millis(500))).expect("it can be set");
    assert!(third.stream.read(&mut [0]).is_err(), "the third connection must wait");
    drop(first);
    assert_eq!(third.read_response().status, 200);
}

#[test]
fn sigint_and_sigterm_shut_down_gracefully() {
    for signal in ["INT", "TERM"] {
        let cluster = UpTestCluster::start(&["--replicas", "2"]);
        assert_eq!(increment(&cluster).status, 200);
        let address = cluster.address;
        let last = cluster.stop(signal);
        assert_eq!(last["ended"], true, "{last}");
        assert!(std::net::TcpStream::connect(address).is_err());
    }
}

#[test]
fn data_outlives_ephemeral_replicas() {
    let cluster = UpTestCluster::start(&[
        "--replicas",
        "4",
        "--regions",
        "eu,us",
        "--ephemeral",
        "--awake-seconds",
        "0.6",
        "--idle",
        "2",
        "--mean-life",
        "4",
        "--renew",
        "3",
        "--seed",
        "7",
    ]);
    assert!(!living_initial_replicas(&cluster).is_empty(), "the initial replicas are not recognized");
    // Each batch also writes a unique marker key. If a batch's outcome is unknown, the key later
    // shows whether it was applied.
    let (mut written, mut in_doubt) = (0, Vec::new());
    let began = Instant::now();
    let mut last = Value::Null;
    while began.elapsed() < TIMEOUT {
        let mark = format!("mark-{}", written + in_doubt.len());
        let batch = json!([
            { "type": "gcounter", "key": "visits", "increment": 1 },
            { "type": "gset", "key": mark, "add": ["x"] },
        ]);
        let response = cluster.send("POST", "/v1/batch", &batch);
        if response.status == 200 {
            written += 1;
        } else {
            assert_eq!((response.status, response.code()), (503, "no_replica".to_owned()), "{response:?}");
            in_doubt.extend(response.text().contains("may or may not").then_some(mark));
        }
        thread::sleep(Duration::from_millis(20));
        last = cluster.last_line();
        let initial_alive = living_initial_replicas(&cluster).len();
        let has_both_ends = last["killed"].as_u64() > Some(0) && last["reclaimed"].as_u64() > Some(0);
        if has_both_ends && initial_alive == 0 && written > 100 {
            break;
        }
    }
    assert!(last["killed"].as_u64() > Some(0) && last["reclaimed"].as_u64() > Some(0), "{last}");
    assert_eq!(living_initial_replicas(&cluster).len(), 0, "initial replicas are still alive: {last}");
    assert_eq!(last["extinctions"], 0);
    assert!(written > 100, "{written}");
    let is_applied = |mark: &&String| cluster.get(&format!("/v1/data/gset/{mark}")).status == 200;
    cluster.wait_for_response("/v1/data/gcounter/visits", |response| {
        response.json()["value"] == written + in_doubt.iter().filter(is_applied).count()
    });
    let line = cluster.wait_for_line(|line| {
        line["roots_agree"] == true && line["incomplete"] == 0 && line["dormant"].as_u64() > Some(0)
    });
    let alive = line["awake"].as_u64().expect("a number") + line["dormant"].as_u64().expect("a number");
    assert!((3..=8).contains(&alive), "{line}");
    cluster.stop("INT");
}

/// Returns the names of the four initial replicas that still respond to a request.
fn living_initial_replicas(cluster: &UpTestCluster) -> BTreeSet<String> {
    let members = cluster.members();
    let is_alive = |name: &String| cluster.get(&format!("/replicas/{name}/v1/status")).status == 200;
    // Query only the initial replicas (numbers 1 to 4). A request wakes its replica, and the newer
    // ones must be left undisturbed.
    members
        .into_iter()
        .filter(|name| name.rsplit('-').next().is_some_and(|n| n.len() == 1 && n < "5"))
        .filter(is_alive)
        .collect()
}

#[test]
fn requests_queue_or_fail_when_all_replicas_are_busy() {
    let cluster = UpTestCluster::start(&["--replicas", "1", "--request-backlog", "0", "--concurrency", "1"]);
    let outcomes: Vec<RawHttpResponse> = thread::scope(|scope| {
        let clients: Vec<_> = (0..16).map(|_| scope.spawn(|| increment(&cluster))).collect();
        clients.into_iter().map(|client| client.join().expect("it ends")).collect()
    });
    let (applied, rejected): (Vec<_>, Vec<_>) = outcomes.into_iter().partition(|response| response.status == 200);
    for response in &rejected {
        assert_eq!((response.status, response.code()), (503, "no_replica".to_owned()));
        assert!(response.text().contains("nothing was applied"), "{}", response.text());
    }
    assert!(!applied.is_empty() && !rejected.is_empty());
    cluster.wait_for_response(VISITS, |response| response.json()["value"] == applied.len());

    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    thread::scope(|scope| {
        let clients: Vec<_> = (0..16).map(|_| scope.spawn(|| increment(&cluster))).collect();
        assert!(clients.into_iter().all(|client| client.join().expect("it ends").status == 200));
    });
    assert_eq!(cluster.get(VISITS).json()["value"], 16);
}

#[test]
fn disconnected_clients_release_their_replica() {
    for replicas in ["1", "3"] {
        let cluster = UpTestCluster::start(&["--replicas", replicas]);
        let body = r#"{"increment":1}"#;
        let head = format!("POST {VISITS} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n", body.len());
        // Vary the pause so that clients disconnect at each stage: while queued, while being
        // served, and afterwards.
        for pause_ms in 0..20 {
            let mut clients: Vec<_> = (0..16).map(|_| cluster.connect()).collect();
            clients.iter_mut().for_each(|client| client.write((head.clone() + body).as_bytes()));
            thread::sleep(Duration::from_millis(pause_ms));
            drop(clients);
            let response = increment(&cluster);
            assert_eq!(response.status, 200, "after {pause_ms} ms: {response:?}");
        }
        cluster.stop("INT");
    }
}

#[test]
fn platform_scales_up_when_all_replicas_are_busy() {
    let cluster =
        UpTestCluster::start(&["--replicas=1", "--ephemeral", "--mean-life=0", "--max-replicas=3", "--concurrency=1"]);
    thread::scope(|scope| {
        let clients: Vec<_> = (0..32).map(|_| scope.spawn(|| increment(&cluster))).collect();
        assert!(clients.into_iter().all(|client| client.join().expect("it ends").status == 200));
    });
    cluster.wait_for_response(VISITS, |response| response.json()["value"] == 32);
    let line = cluster.wait_for_line(|line| line["started"].as_u64() > Some(1));
    assert!(line["started"].as_u64() <= Some(3), "{line}");
}

#[test]
fn address_in_use_is_reported() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    let second = cluster::in_memory()
        .args(["up", "--replicas", "1", "--listen", &cluster.address.to_string()])
        .output()
        .expect("it runs");
    assert!(!second.status.success());
    let errors = String::from_utf8_lossy(&second.stderr);
    assert!(errors.contains("cannot listen on") && errors.contains("--listen"), "{errors}");
}

#[test]
fn invalid_arguments_fail_before_startup() {
    for args in [&["--replicas", "0"][..], &["--regions", "eu,eu"], &["--mean-life", "3"], &["--listen", "nowhere"]] {
        let output = cluster::in_memory().arg("up").args(args).output().expect("it runs");
        assert!(!output.status.success() && output.stdout.is_empty(), "{args:?}: {output:?}");
        assert!(!output.stderr.is_empty());
    }
}

#[test]
fn only_local_and_allowed_origins_are_accepted() {
    let allowed = ["--allow-origin", "https://shop.example", "--allow-host", "box.lan", "--allow-anonymous"];
    let cluster = UpTestCluster::start(&[&["--replicas", "1"], &allowed[..]].concat());
    let send_raw = |head: &str, body: &str| {
        let mut connection = cluster.connect();
        connection.write(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes());
        connection.read_response()
    };
    let write = "POST /v1/data/gcounter/n HTTP/1.1\r\ncontent-type: text/plain\r\nhost: ";
    // Simulate cross-origin `text/plain` writes, which need no preflight, and a DNS rebinding
    // request with a foreign `Host`.
    for (head, code) in [
        (format!("{write}127.0.0.1:80\r\norigin: https://evil.example"), "foreign_origin"),
        (format!("{write}127.0.0.1:80\r\norigin: null"), "foreign_origin"),
        (format!("{write}evil.example"), "foreign_host"),
    ] {
        let response = send_raw(&head, r#"{"increment":1}"#);
        assert_eq!((response.status, response.code().as_str()), (403, code), "{head}");
        assert_eq!(response.header("access-control-allow-origin"), None);
    }
    assert_eq!(cluster.get("/v1/data/gcounter/n").status, 404, "nothing was written");

    for (host, origin) in [("box.lan", "https://shop.example"), ("localhost:80", "http://localhost:5173")] {
        let response = send_raw(&format!("{write}{host}\r\norigin: {origin}"), r#"{"increment":1}"#);
        assert_eq!((response.status, response.header("access-control-allow-origin")), (200, Some(origin)));
        let preflight = format!(
            "OPTIONS /v1/data/gcounter/n HTTP/1.1\r\nhost: {host}\r\norigin: {origin}\r\n\
             access-control-request-method: DELETE\r\naccess-control-request-headers: content-type,dayfly-after"
        );
        let response = send_raw(&preflight, "");
        assert_eq!((response.status, response.header("access-control-allow-origin")), (204, Some(origin)));
        assert!(response.header("access-control-allow-methods").is_some_and(|methods| methods.contains("DELETE")));
        assert_eq!(response.header("access-control-allow-headers"), Some("content-type,dayfly-after"));
    }
    assert_eq!(cluster.get("/v1/data/gcounter/n").json()["value"], 2);
}

#[test]
fn head_matches_get_without_body() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    for path in ["/healthz", "/readyz", "/metrics", "/v1/status", "/v1/keys", "/v1/data/gset/none"] {
        let mut connection = cluster.connect();
        connection.write(format!("HEAD {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").as_bytes());
        let mut response = String::new();
        connection.stream.read_to_string(&mut response).expect("the server responds");
        let status = cluster.get(path).status;
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")) && response.ends_with("\r\n\r\n"),
            "{path}: {response}"
        );
        assert_eq!(response.matches("\r\n\r\n").count(), 1, "{path}: {response}");
    }
}
