//! Tests a node's memory management: releasing memory after deletions, recovering from an
//! out-of-memory trap, and the budgets for request buffers and idempotency keys.

use dayfly_test_support::poll::wait_for;
use serde_json::json;

use super::process::{ServingProcess, fresh_cluster};
use super::{Cleanup, VISITS, node};

/// Number of set elements to add and remove, in requests of `ELEMENTS_PER_REQUEST` each.
const ELEMENTS: usize = 900_000;
const ELEMENTS_PER_REQUEST: usize = 2_000;

fn resident_mib(process: &ServingProcess) -> u64 {
    let metrics = process.get("/metrics").text();
    let line = metrics.lines().find_map(|line| line.strip_prefix("dayfly_process_resident_memory_bytes "));
    line.expect("there is such a metric").parse::<f64>().expect("it is a number") as u64 >> 20
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn node_releases_memory_after_deletions() {
    let cluster = fresh_cluster("memory");
    let _cleanup = Cleanup(cluster.clone());
    let process = node(&cluster, "a", &[]);
    wait_for(|| process.get("/readyz").status == 200, || process.get("/readyz").text());
    assert_eq!(process.send("POST", VISITS, &json!({ "increment": 1 })).status, 200);
    let empty_mib = resident_mib(&process);
    // Track the peak, since the node may release memory before the last removal completes.
    let mut full_mib = empty_mib;
    for operation in ["add", "remove"] {
        for first in (0..ELEMENTS).step_by(ELEMENTS_PER_REQUEST) {
            let elements: Vec<String> =
                (first..first + ELEMENTS_PER_REQUEST).map(|at| format!("element {at}")).collect();
            // A batch does not return the value, so large responses do not inflate the measurement.
            let batch = json!([{ "type": "orset", "key": "many", operation: elements }]);
            assert_eq!(process.send("POST", "/v1/batch", &batch).status, 200);
            full_mib = full_mib.max(resident_mib(&process));
        }
    }
    assert!(full_mib > empty_mib + 40, "{ELEMENTS} elements took it from {empty_mib} to {full_mib} MiB");
    // Expect only half to be released. The node frees memory by moving its state to a new
    // WebAssembly instance, and a move during the removals still allocates memory for the remaining
    // elements.
    let is_released = || resident_mib(&process) < empty_mib + (full_mib - empty_mib) / 2;
    wait_for(is_released, || format!("{empty_mib} MiB before, {full_mib} then, {} now", resident_mib(&process)));
    // The replica's other data must have survived the move to a new WebAssembly instance.
    let counted = process.send("POST", VISITS, &json!({ "increment": 2 }));
    assert_eq!((counted.status, counted.json()["value"].as_u64()), (200, Some(3)));
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn node_restarts_instance_after_out_of_memory() {
    let cluster = fresh_cluster("trap");
    let _cleanup = Cleanup(cluster.clone());
    // Writes from peers are merged regardless of `--store-mib`, so a peer with a higher limit can
    // exhaust the small node's memory.
    let start = |name, store_mib| node(&cluster, name, &["--store-mib", store_mib, "--broker-log=false"]);
    let (small, large) = (start("a", "1"), start("b", "128"));
    for process in [&small, &large] {
        wait_for(|| process.get("/readyz").status == 200, || process.get("/readyz").text());
    }
    assert_eq!(small.send("POST", VISITS, &json!({ "increment": 1 })).status, 200);
    let has_trapped = || small.log().contains("starting a fresh instance");
    let path = |number| format!("/v1/data/lwwregister/{number}");
    let write = |number: &usize| large.send("POST", &path(*number), &json!({ "set": "x".repeat(60_000) })).status;
    let count = (0..1_500).take_while(|number| !has_trapped() && write(number) == 200).count();
    wait_for(has_trapped, || small.log());
    let deletions: Vec<_> =
        (0..count).map(|number| json!({ "type": "lwwregister", "key": number.to_string(), "delete": true })).collect();
    assert_eq!(large.send("POST", "/v1/batch", &json!(deletions)).status, 200);
    wait_for(|| small.get(VISITS).json()["value"] == 1 && small.get("/readyz").status == 200, || small.log());
    let metrics = small.get("/metrics").text();
    let restarts = metrics.lines().find_map(|line| line.strip_prefix("dayfly_instance_restarts_total{replica=\"a\"} "));
    assert!(restarts.is_some_and(|count| count != "0"), "{metrics}");
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn full_buffer_budget_rejects_only_large_requests() {
    let cluster = fresh_cluster("buffers");
    let _cleanup = Cleanup(cluster.clone());
    let process = node(&cluster, "a", &["--buffer-mib", "4"]);
    wait_for(|| process.get("/readyz").status == 200, || process.get("/readyz").text());
    let (path, large) = ("/v1/data/lwwregister/large", json!({ "set": "x".repeat(20_000) }));
    assert_eq!(process.send("POST", path, &large).status, 200);
    let unfinished = |_| {
        let mut connection = process.connect();
        connection.write(b"POST /v1/batch HTTP/1.1\r\nhost: localhost\r\ncontent-length: 2000000\r\n\r\n");
        connection.write(&vec![b' '; 1 << 20]);
        connection
    };
    let connections: Vec<_> = (0..4).map(unfinished).collect();
    wait_for(|| process.get(path).code() == "busy", || "the large value is still served".to_owned());
    assert_eq!(process.send("POST", VISITS, &json!({ "increment": 1 })).status, 200);
    drop(connections);
    wait_for(|| process.get(path).status == 200, || process.get(path).text());
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn idempotency_key_budget_is_configurable() {
    let cluster = fresh_cluster("key-budget");
    let _cleanup = Cleanup(cluster.clone());
    let process = node(&cluster, "a", &["--idempotency-mib", "3", "--idempotency-seconds", "60"]);
    let usage = process.get("/v1/status").json()["usage"].clone();
    assert_eq!((&usage["limit"], &usage["caller_keys_limit"]), (&json!(64 << 20), &json!(3 << 20)));
}
