//! Tests how `dayfly node` shuts down with unsent writes during a broker outage.

use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::wait_for;
use dayfly_test_support::throttle::OutageProxy;
use serde_json::json;

use super::process::{ServingProcess, broker_proxy, fresh_cluster};
use super::{Cleanup, VISITS, node, node_via_proxy};

/// Starts a node that publishes one write, loses its broker connection, and then accepts two more
/// writes. The connection is still cut on return.
fn start_with_unsent_writes(proxy: &OutageProxy, cluster: &str, args: &[&str]) -> ServingProcess {
    let process = node_via_proxy(proxy, cluster, "a", &[&["--confirm", "local"], args].concat());
    wait_for(|| process.get("/readyz").status == 200, || process.get("/readyz").text());
    assert_eq!(process.send("POST", VISITS, &json!({ "increment": 1 })).status, 200);
    wait_for(|| unsent(&process) == 0, || "the first write is not sent".to_owned());
    proxy.cut();
    wait_for(|| process.get("/readyz").code() == "not_connected", || process.get("/readyz").text());
    for _ in 0..2 {
        assert_eq!(process.send("POST", VISITS, &json!({ "increment": 1 })).status, 200);
    }
    assert_eq!(unsent(&process), 2);
    process
}

fn unsent(process: &ServingProcess) -> u64 {
    process.get("/v1/status").json()["unsettled"].as_u64().expect("the status has the field")
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn writes_from_outage_are_sent_before_exit() {
    for keep in [&[][..], &["--freeze-on-exit"]] {
        let cluster = fresh_cluster("behind");
        let _cleanup = Cleanup(cluster.clone());
        let proxy = broker_proxy();
        let other = node(&cluster, "b", &[]);
        wait_for(|| other.get("/readyz").status == 200, || other.get("/readyz").text());
        let process = start_with_unsent_writes(&proxy, &cluster, keep);
        process.signal("TERM");
        wait_for(|| process.log().contains("2 writes still to be sent"), || process.log());
        proxy.restore();
        let ended = process.wait_for_exit();
        assert_eq!(ended.code, Some(0), "{}", ended.log);
        let value = || other.get(VISITS).json()["value"].clone();
        wait_for(|| value() == 3, || value().to_string());
    }
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn unsent_writes_fail_exit_unless_checkpointed() {
    let cluster = fresh_cluster("gives-up");
    let _cleanup = Cleanup(cluster.clone());
    let proxy = broker_proxy();
    let ended = start_with_unsent_writes(&proxy, &cluster, &[]).stop("TERM");
    assert_eq!(ended.code, Some(1), "{}", ended.log);
    assert!(ended.log.contains("with 2 writes not sent: the broker cannot be reached"), "{}", ended.log);

    // Use a new cluster, so that no state from the first node remains on the broker.
    let cluster = fresh_cluster("stores");
    let _cleanup = Cleanup(cluster.clone());
    let directory = ScratchPath::new("data");
    let data = directory.to_str().expect("UTF-8");
    proxy.restore();
    let ended = start_with_unsent_writes(&proxy, &cluster, &["--data", data]).stop("TERM");
    assert_eq!(ended.code, Some(0), "{}", ended.log);
    assert!(ended.log.contains("2 writes not sent; the directory"), "{}", ended.log);
    proxy.restore();
    let again = node(&cluster, "a", &["--data", data]);
    let value = || again.get(VISITS).json()["value"].clone();
    wait_for(|| value() == 3, || value().to_string());
    drop(again);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn second_signal_reports_unsent_writes() {
    let cluster = fresh_cluster("second");
    let _cleanup = Cleanup(cluster.clone());
    let proxy = broker_proxy();
    let process = start_with_unsent_writes(&proxy, &cluster, &[]);
    process.signal("TERM");
    wait_for(|| process.log().contains("shutting down"), || process.log());
    let ended = process.stop("INT");
    assert_eq!(ended.code, Some(130), "{}", ended.log);
    assert!(ended.log.contains("stopped by a second signal, with 2 writes not sent"), "{}", ended.log);
}
