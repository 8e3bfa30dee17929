//! The memory of a node.

use serde_json::json;

use super::process::{Process, fresh_cluster, wait_for};
use super::{Cleanup, VISITS, node};

const MANY: &str = "/v1/data/orset/many";
/// Elements, and how many of them a request names.
const ELEMENTS: usize = 400_000;
const AT_ONCE: usize = 2_000;

fn resident_mib(process: &Process) -> u64 {
    let metrics = process.get("/metrics").text();
    let line = metrics.lines().find_map(|line| line.strip_prefix("dayfly_process_resident_memory_bytes "));
    line.expect("there is such a metric").parse::<f64>().expect("it is a number") as u64 >> 20
}

#[test]
fn a_node_gives_back_the_memory_of_what_was_deleted() {
    let cluster = fresh_cluster("memory");
    let _cleanup = Cleanup(cluster.clone());
    let process = node(&cluster, "a", &[]);
    wait_for(|| process.get("/readyz").status == 200, || process.get("/readyz").text());
    assert_eq!(process.send("POST", VISITS, &json!({ "increment": 1 })).status, 200);
    let empty_mib = resident_mib(&process);
    // The peak, since it may give memory back before the last removal is answered.
    let mut full_mib = empty_mib;
    for operation in ["add", "remove"] {
        for first in (0..ELEMENTS).step_by(AT_ONCE) {
            let elements: Vec<String> = (first..first + AT_ONCE).map(|at| format!("element {at}")).collect();
            assert_eq!(process.send("POST", MANY, &json!({ operation: elements })).status, 200);
            full_mib = full_mib.max(resident_mib(&process));
        }
    }
    assert!(full_mib > empty_mib + 40, "{ELEMENTS} elements took it from {empty_mib} to {full_mib} MiB");
    // Only half: an instance that takes over during the removals keeps the memory of what was left then.
    let is_back = || resident_mib(&process) < empty_mib + (full_mib - empty_mib) / 2;
    wait_for(is_back, || format!("{empty_mib} MiB before, {full_mib} then, {} now", resident_mib(&process)));
    // It is the same replica.
    let counted = process.send("POST", VISITS, &json!({ "increment": 2 }));
    assert_eq!((counted.status, counted.json()["value"].as_u64()), (200, Some(3)));
}
