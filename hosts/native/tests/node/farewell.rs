//! Tests how `dayfly node` shuts down with unsent writes during a broker outage.

use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::wait_for;
use dayfly_test_support::throttle::Line;
use serde_json::json;

use super::process::{Process, fresh_cluster, line};
use super::{Cleanup, VISITS, node, node_by};

/// Starts a node that publishes one write, loses its broker connection, and then accepts two more
/// writes. The connection is still cut on return.
fn behind(line: &Line, cluster: &str, args: &[&str]) -> Process {
    let process = node_by(line, cluster, "a", &[&["--confirm", "local"], args].concat());
    wait_for(|| process.get("/readyz").status == 200, || process.get("/readyz").text());
    assert_eq!(process.send("POST", VISITS, &json!({ "increment": 1 })).status, 200);
    wait_for(|| unsent(&process) == 0, || "the first write is not sent".to_owned());
    line.cut();
    wait_for(|| process.get("/readyz").code() == "not_connected", || process.get("/readyz").text());
    for _ in 0..2 {
        assert_eq!(process.send("POST", VISITS, &json!({ "increment": 1 })).status, 200);
    }
    assert_eq!(unsent(&process), 2);
    process
}

fn unsent(process: &Process) -> u64 {
    process.get("/v1/status").json()["unsettled"].as_u64().expect("the status has the field")
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn what_was_written_during_an_outage_is_sent_before_a_node_ends() {
    for keep in [&[][..], &["--keep"]] {
        let cluster = fresh_cluster("behind");
        let _cleanup = Cleanup(cluster.clone());
        let line = line();
        let other = node(&cluster, "b", &[]);
        wait_for(|| other.get("/readyz").status == 200, || other.get("/readyz").text());
        let process = behind(&line, &cluster, keep);
        process.signal("TERM");
        wait_for(|| process.log().contains("2 writes still to be sent"), || process.log());
        line.mend();
        let ended = process.ended();
        assert_eq!(ended.code, Some(0), "{}", ended.log);
        let value = || other.get(VISITS).json()["value"].clone();
        wait_for(|| value() == 3, || value().to_string());
    }
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn writes_that_a_node_gives_up_are_counted_and_it_fails_unless_it_has_stored_them() {
    let cluster = fresh_cluster("gives-up");
    let _cleanup = Cleanup(cluster.clone());
    let line = line();
    let ended = behind(&line, &cluster, &[]).end("TERM");
    assert_eq!(ended.code, Some(1), "{}", ended.log);
    assert!(ended.log.contains("with 2 writes not sent: the broker cannot be reached"), "{}", ended.log);

    // Use a new cluster, so that no state from the first node remains on the broker.
    let cluster = fresh_cluster("stores");
    let _cleanup = Cleanup(cluster.clone());
    let folder = ScratchPath::new("data");
    let data = folder.to_str().expect("UTF-8");
    line.mend();
    let ended = behind(&line, &cluster, &["--data", data]).end("TERM");
    assert_eq!(ended.code, Some(0), "{}", ended.log);
    assert!(ended.log.contains("2 writes not sent; the directory"), "{}", ended.log);
    line.mend();
    let again = node(&cluster, "a", &["--data", data]);
    let value = || again.get(VISITS).json()["value"].clone();
    wait_for(|| value() == 3, || value().to_string());
    drop(again);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn a_second_signal_says_what_it_gives_up() {
    let cluster = fresh_cluster("second");
    let _cleanup = Cleanup(cluster.clone());
    let line = line();
    let process = behind(&line, &cluster, &[]);
    process.signal("TERM");
    wait_for(|| process.log().contains("shutting down"), || process.log());
    let ended = process.end("INT");
    assert_eq!(ended.code, Some(130), "{}", ended.log);
    assert!(ended.log.contains("stopped by a second signal, with 2 writes not sent"), "{}", ended.log);
}
