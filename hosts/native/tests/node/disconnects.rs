//! Tests that clients that disconnect in the middle of a request do not keep holding request or
//! connection slots.

use dayfly_test_support::poll::wait_for;
use serde_json::json;

use super::process::{broker_proxy, fresh_cluster};
use super::{Cleanup, VISITS, node_via_proxy};

/// Maximum number of requests in progress at the node (`--request-backlog`).
const QUEUE_SLOTS: usize = 8;
/// The node's limit on open connections. The test opens more than this in total, so it would hit
/// the limit if closed connections kept counting.
const CONNECTIONS: usize = 32;
/// Upper bound on logged request durations. A write that kept waiting for the broker would take 10
/// s.
const LATE_MS: u64 = 5_000;

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn disconnected_clients_release_their_slots() {
    let cluster = fresh_cluster("leavers");
    let _cleanup = Cleanup(cluster.clone());
    let line = broker_proxy();
    let (queue_slots, connections) = (QUEUE_SLOTS.to_string(), CONNECTIONS.to_string());
    let process =
        node_via_proxy(&line, &cluster, "a", &["--request-backlog", &queue_slots, "--connections", &connections]);
    wait_for(|| process.get("/readyz").status == 200, || process.get("/readyz").text());
    assert_eq!(process.send("POST", VISITS, &json!({ "increment": 1 })).status, 200);

    // With the broker connection cut, writes stay pending and keep counting against the node's
    // request limit.
    line.cut();
    let head = format!(
        "POST {VISITS} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: 15\r\n\r\n"
    );
    let request = head.clone() + r#"{"increment":1}"#;
    let invalid_write = || process.send("POST", VISITS, &json!([]));
    for _ in 0..5 {
        for sent in [head.len() / 2, head.len() + 5, request.len()] {
            let begin = || {
                let mut client = process.connect();
                client.write(&request.as_bytes()[..sent]);
                client
            };
            let mut clients: Vec<_> = (0..QUEUE_SLOTS).map(|_| begin()).collect();
            if sent == request.len() {
                let is_full = || {
                    // The invalid write below also counts against the node's request limit, so an
                    // earlier call of this closure may have caused one of the writes to be
                    // rejected. Start another write on each call to keep the node at its limit.
                    if clients.len() + 1 == CONNECTIONS {
                        clients.clear();
                    }
                    clients.push(begin());
                    invalid_write().code() == "no_replica"
                };
                wait_for(is_full, || "the writes do not wait".to_owned());
                assert_eq!(process.get(VISITS).status, 200, "reads have a limit of their own");
            }
            drop(clients);
            wait_for(|| invalid_write().status == 400, || invalid_write().text());
        }
    }
    // If the node had kept waiting for an abandoned write, the log would show a slow request.
    let log = process.log();
    let took_ms = log.lines().filter_map(|line| line.rsplit_once(" ms=")?.1.parse::<u64>().ok());
    assert!(took_ms.clone().count() > 0 && took_ms.max() < Some(LATE_MS), "{log}");

    line.restore();
    wait_for(|| process.get("/readyz").status == 200, || process.get("/readyz").text());
    assert_eq!(process.send("POST", VISITS, &json!({ "increment": 1 })).status, 200);
    let ended = process.stop("TERM");
    assert_eq!(ended.code, Some(0), "{}", ended.log);
}
