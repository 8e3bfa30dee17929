//! Tests that writes accepted during a broker outage are published before a replica shuts down or
//! freezes, and that neither the replica nor its clients wait indefinitely.

use std::time::{Duration, Instant};

use dayfly_engine::{Confirm, DataDirectory, Ended, Faults, Lease, Phase, Replica};
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::eventually;

use crate::outages::faulty_broker::{
    BrokerFaultSwitches, OutageCluster, TIMEOUT, VISITS, call, increment, request, text, wait_for_body, wait_for_report,
};
use crate::replica::becomes_quiet;

/// A timeout that no passing test reaches.
const LONG: Duration = Duration::from_secs(600);

/// Returns replicas `a` and `b`. Replica `a` is disconnected from the broker and has accepted three
/// writes, two of them unpublished. Replica `b` stays connected to observe what `a` publishes.
async fn start_with_unsent_writes(cluster: &mut OutageCluster) -> (Replica, Replica) {
    cluster.options.confirm = Confirm::Local;
    let (a, b) = (cluster.start("a").await, cluster.start_without_faults("b").await);
    wait_for_body(&b, "/v1/status", r#""complete":true"#).await;
    assert_eq!(increment(&a).await.status, 200);
    wait_for_body(&b, VISITS, r#""value":1"#).await;
    // The peer can have the first write before `a` has its confirm.
    assert!(becomes_quiet(&a).await);
    cluster.start_outage("a");
    wait_for_report(&a, |report| !report.connected).await;
    for _ in 0..2 {
        assert_eq!(increment(&a).await.status, 200);
    }
    (a, b)
}

async fn assert_succeeds_in_time(ended: impl Future<Output = bool>) {
    assert!(tokio::time::timeout(TIMEOUT, ended).await.expect("in time"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_from_outage_are_sent_before_leaving() {
    let mut cluster = OutageCluster::new();
    let (a, b) = start_with_unsent_writes(&mut cluster).await;
    BrokerFaultSwitches::set(&cluster.faults().unreachable, false);
    assert_succeeds_in_time(a.leave()).await;
    assert_eq!((a.ended().await, a.report().unsent_writes), (Ended::Left, 0));
    wait_for_body(&b, VISITS, r#""value":3"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_from_outage_are_sent_before_freezing() {
    let mut cluster = OutageCluster::new();
    let (a, b) = start_with_unsent_writes(&mut cluster).await;
    BrokerFaultSwitches::set(&cluster.faults().unreachable, false);
    assert_succeeds_in_time(a.suspend()).await;
    assert_eq!((a.report().phase, a.report().unsent_writes), (Phase::Frozen, 0));
    wait_for_body(&b, VISITS, r#""value":3"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_sent_if_broker_returns_during_shutdown() {
    let mut cluster = OutageCluster::new();
    let (a, b) = start_with_unsent_writes(&mut cluster).await;
    let leaving = tokio::spawn({
        let a = a.clone();
        async move { a.leave().await }
    });
    wait_for_report(&a, |report| report.unsent_writes == 2).await;
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    BrokerFaultSwitches::set(&cluster.faults().unreachable, false);
    assert_succeeds_in_time(async { leaving.await.expect("it does not panic") }).await;
    assert_eq!(a.report().unsent_writes, 0);
    wait_for_body(&b, VISITS, r#""value":3"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_frame_is_resent_during_shutdown() {
    let mut cluster = OutageCluster::new();
    cluster.options.confirm = Confirm::Local;
    let (a, b) = (cluster.start("a").await, cluster.start_without_faults("b").await);
    wait_for_body(&b, "/v1/status", r#""complete":true"#).await;
    cluster.broker.bus.set_faults(Faults { fail: 1.0, ..Faults::default() });
    assert_eq!(increment(&a).await.status, 200);
    let leaving = tokio::spawn({
        let a = a.clone();
        async move { a.leave().await }
    });
    wait_for_report(&a, |report| report.unsent_writes == 1).await;
    let failed = a.traffic().failed;
    // Wait for a third failed publish. The first two may be the write's original attempt and the
    // replica's leave message, so only a third proves that the write was retried.
    eventually("a retry fails during the shutdown", async || a.traffic().failed > failed + 2).await;
    cluster.broker.bus.set_faults(Faults::default());
    assert_succeeds_in_time(async { leaving.await.expect("it does not panic") }).await;
    assert_eq!(a.report().unsent_writes, 0);
    wait_for_body(&b, VISITS, r#""value":1"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_replica_sends_unsent_writes_on_shutdown() {
    let mut cluster = OutageCluster::new();
    let (a, b) = start_with_unsent_writes(&mut cluster).await;
    assert_succeeds_in_time(a.suspend_within(Duration::from_millis(200))).await;
    assert_eq!((a.report().phase, a.report().unsent_writes), (Phase::Frozen, 2));
    BrokerFaultSwitches::set(&cluster.faults().unreachable, false);
    assert_succeeds_in_time(a.leave()).await;
    assert_eq!(a.report().unsent_writes, 0);
    wait_for_body(&b, VISITS, r#""value":3"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_times_out_and_counts_unsent_writes() {
    let path = ScratchPath::new("unsent");
    for directory in [None, Some(DataDirectory::open(&*path).expect("it opens"))] {
        let is_stored = directory.is_some();
        let mut cluster = OutageCluster::new();
        cluster.options.directory = directory;
        let (a, _b) = start_with_unsent_writes(&mut cluster).await;
        let began = Instant::now();
        assert_succeeds_in_time(a.leave_within(Duration::from_secs(1))).await;
        assert!(began.elapsed() >= Duration::from_secs(1), "{:?}", began.elapsed());
        let report = a.report();
        assert_eq!((report.unsent_writes, report.stored_whole), (2, is_stored), "{report:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_with_empty_outbox_does_not_wait_for_broker() {
    let cluster = OutageCluster::new();
    let a = cluster.start("a").await;
    assert_eq!(increment(&a).await.status, 200);
    assert!(becomes_quiet(&a).await);
    cluster.start_outage("a");
    wait_for_report(&a, |report| !report.connected).await;
    tokio::time::timeout(TIMEOUT, a.leave_within(LONG)).await.expect("it does not wait");
    assert_eq!((a.ended().await, a.report().unsent_writes), (Ended::Left, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_interrupts_freeze_that_waits_for_broker() {
    let mut cluster = OutageCluster::new();
    let (a, b) = start_with_unsent_writes(&mut cluster).await;
    let freezing = tokio::spawn({
        let a = a.clone();
        async move { a.suspend_within(LONG).await }
    });
    wait_for_report(&a, |report| report.unsent_writes == 2).await;
    let response = call(&a, "GET", VISITS, "").await;
    assert!(response.status == 200 && text(&response).contains(r#""value":3"#), "{}", text(&response));
    assert_succeeds_in_time(async { freezing.await.expect("it does not panic") }).await;
    // The interrupted freeze lost no writes: they are published once the broker is back.
    BrokerFaultSwitches::set(&cluster.faults().unreachable, false);
    wait_for_body(&b, VISITS, r#""value":3"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_requests_are_cleaned_up() {
    let mut cluster = OutageCluster::new();
    cluster.options.confirm_ms = LONG.as_millis() as u64;
    cluster.options.lease = Lease::Standing { lease_ms: 60_000 };
    let a = cluster.start("a").await;
    assert_eq!(increment(&a).await.status, 200);
    // Drop all confirms, so that the following writes stay pending.
    BrokerFaultSwitches::set(&cluster.faults().drop_confirms, true);
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..300 {
        let a = a.clone();
        clients.spawn(async move { a.invoke(request("POST", VISITS, r#"{"increment":1}"#)).await });
    }
    wait_for_report(&a, |report| report.invocations >= 100).await;
    clients.shutdown().await;
    eventually("no requests are pending", async || a.report().invocations == 0).await;
    assert_eq!(call(&a, "GET", VISITS, "").await.status, 200);
}
