//! Tests that writes accepted during a broker outage are published before a replica shuts down or
//! freezes, and that neither the replica nor its clients wait indefinitely.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dayfly_engine::{Confirm, Ended, Faults, Lease, MemoryVault, Phase, Replica, Vault};
use dayfly_test_support::poll::eventually;

use crate::moody::{Cluster, Mood, PATIENCE, VISITS, call, increment, report, request, shows, text};

/// A timeout that no passing test reaches.
const LONG: Duration = Duration::from_secs(600);

/// Returns replicas `a` and `b`. Replica `a` is disconnected from the broker and has accepted three
/// writes, two of them unpublished. Replica `b` stays connected to observe what `a` publishes.
async fn behind(cluster: &mut Cluster) -> (Replica, Replica) {
    cluster.options.confirm = Confirm::Local;
    let (a, b) = (cluster.start("a").await, cluster.start_well("b").await);
    shows(&b, "/v1/status", r#""complete":true"#).await;
    assert_eq!(increment(&a).await.status, 200);
    shows(&b, VISITS, r#""value":1"#).await;
    cluster.go_away("a");
    report(&a, |report| !report.connected).await;
    for _ in 0..2 {
        assert_eq!(increment(&a).await.status, 200);
    }
    (a, b)
}

async fn in_time(ended: impl Future<Output = bool>) {
    assert!(tokio::time::timeout(PATIENCE, ended).await.expect("in time"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_accepted_during_an_outage_is_sent_before_a_replica_leaves() {
    let mut cluster = Cluster::new();
    let (a, b) = behind(&mut cluster).await;
    Mood::set(&cluster.mood().away, false);
    in_time(a.leave()).await;
    assert_eq!((a.ended().await, a.report().unsent_writes), (Ended::Left, 0));
    shows(&b, VISITS, r#""value":3"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_accepted_during_an_outage_is_sent_before_a_replica_is_frozen() {
    let mut cluster = Cluster::new();
    let (a, b) = behind(&mut cluster).await;
    Mood::set(&cluster.mood().away, false);
    in_time(a.suspend()).await;
    assert_eq!((a.report().phase, a.report().unsent_writes), (Phase::Frozen, 0));
    shows(&b, VISITS, r#""value":3"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_returns_while_a_replica_leaves_gets_its_writes() {
    let mut cluster = Cluster::new();
    let (a, b) = behind(&mut cluster).await;
    let leaving = tokio::spawn({
        let a = a.clone();
        async move { a.leave().await }
    });
    report(&a, |report| report.unsent_writes == 2).await;
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    Mood::set(&cluster.mood().away, false);
    in_time(async { leaving.await.expect("it does not panic") }).await;
    assert_eq!(a.report().unsent_writes, 0);
    shows(&b, VISITS, r#""value":3"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frame_that_the_broker_refuses_while_a_replica_leaves_is_sent_again() {
    let mut cluster = Cluster::new();
    cluster.options.confirm = Confirm::Local;
    let (a, b) = (cluster.start("a").await, cluster.start_well("b").await);
    shows(&b, "/v1/status", r#""complete":true"#).await;
    cluster.broker.bus.set_faults(Faults { fail: 1.0, ..Faults::default() });
    assert_eq!(increment(&a).await.status, 200);
    let leaving = tokio::spawn({
        let a = a.clone();
        async move { a.leave().await }
    });
    report(&a, |report| report.unsent_writes == 1).await;
    let failed = a.traffic().failed;
    // The first attempt and the leave message may both still be in flight, so only a third failure
    // proves a retry.
    eventually("a retry fails during the shutdown", async || a.traffic().failed > failed + 2).await;
    cluster.broker.bus.set_faults(Faults::default());
    in_time(async { leaving.await.expect("it does not panic") }).await;
    assert_eq!(a.report().unsent_writes, 0);
    shows(&b, VISITS, r#""value":1"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_was_frozen_with_unsent_writes_sends_them_when_it_leaves() {
    let mut cluster = Cluster::new();
    let (a, b) = behind(&mut cluster).await;
    in_time(a.suspend_within(Duration::from_millis(200))).await;
    assert_eq!((a.report().phase, a.report().unsent_writes), (Phase::Frozen, 2));
    Mood::set(&cluster.mood().away, false);
    in_time(a.leave()).await;
    assert_eq!(a.report().unsent_writes, 0);
    shows(&b, VISITS, r#""value":3"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_stays_away_is_waited_for_so_long_and_then_the_writes_are_counted() {
    for vault in [None, Some(Arc::new(MemoryVault::default()) as Arc<dyn Vault>)] {
        let is_stored = vault.is_some();
        let mut cluster = Cluster::new();
        cluster.options.vault = vault;
        let (a, _b) = behind(&mut cluster).await;
        let began = Instant::now();
        in_time(a.leave_within(Duration::from_secs(1))).await;
        assert!(began.elapsed() >= Duration::from_secs(1), "{:?}", began.elapsed());
        let report = a.report();
        assert_eq!((report.unsent_writes, report.stored_whole), (2, is_stored), "{report:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_has_nothing_to_send_does_not_wait_for_a_broker_that_is_away() {
    let cluster = Cluster::new();
    let a = cluster.start("a").await;
    assert_eq!(increment(&a).await.status, 200);
    assert!(a.quiet(PATIENCE).await);
    cluster.go_away("a");
    report(&a, |report| !report.connected).await;
    tokio::time::timeout(PATIENCE, a.leave_within(LONG)).await.expect("it does not wait");
    assert_eq!((a.ended().await, a.report().unsent_writes), (Ended::Left, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_does_not_wait_until_a_freeze_has_the_broker() {
    let mut cluster = Cluster::new();
    let (a, b) = behind(&mut cluster).await;
    let freezing = tokio::spawn({
        let a = a.clone();
        async move { a.suspend_within(LONG).await }
    });
    report(&a, |report| report.unsent_writes == 2).await;
    let response = call(&a, "GET", VISITS, "").await;
    assert!(response.status == 200 && text(&response).contains(r#""value":3"#), "{}", text(&response));
    in_time(async { freezing.await.expect("it does not panic") }).await;
    // The interrupted freeze lost no writes: they are published once the broker is back.
    Mood::set(&cluster.mood().away, false);
    shows(&b, VISITS, r#""value":3"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_leave_in_the_midst_of_writes_leave_nothing_behind() {
    let mut cluster = Cluster::new();
    cluster.options.confirm_ms = LONG.as_millis() as u64;
    cluster.options.lease = Lease::Standing { lease_ms: 60_000 };
    let a = cluster.start("a").await;
    assert_eq!(increment(&a).await.status, 200);
    // Drop all confirms, so that the following writes stay pending.
    Mood::set(&cluster.mood().mute, true);
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..300 {
        let a = a.clone();
        clients.spawn(async move { a.invoke(request("POST", VISITS, r#"{"increment":1}"#)).await });
    }
    report(&a, |report| report.invocations >= 100).await;
    clients.shutdown().await;
    eventually("no requests are pending", async || a.report().invocations == 0).await;
    assert_eq!(call(&a, "GET", VISITS, "").await.status, 200);
}
