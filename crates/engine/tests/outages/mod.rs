//! Tests replicas during broker outages, lost confirms, process pauses and broker log replay, and
//! when the replica that merges and rebroadcasts deltas fails.

mod faulty_broker;
mod shutdown;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dayfly_engine::contract::{Receipt, Route, Verdict};
use dayfly_engine::{
    Attachment, Broker, BrokerError, Bus, BusConfig, Ended, Lease, Limits, Link, LinkEvent, Phase, Replica, Report,
    Runtime, Source, SystemWorld,
};
use dayfly_test_support::poll::eventually;

use faulty_broker::{
    BrokerFaultSwitches, OutageCluster, TIMEOUT, VISITS, call, frame, increment, text, wait_for_body, wait_for_report,
};

use crate::guest;
use crate::replica::becomes_quiet;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_keeps_serving_during_broker_outage() {
    let mut cluster = OutageCluster::new();
    cluster.options.confirm_ms = 300;
    cluster.options.lease = Lease::Standing { lease_ms: 1_000 };
    let (a, b) = (cluster.start("a").await, cluster.start_without_faults("b").await);
    wait_for_body(&b, "/v1/status", r#""complete":true"#).await;
    assert_eq!(increment(&a).await.status, 200);
    assert!(wait_for_report(&a, |report| report.complete).await.connected);

    cluster.start_outage("a");
    let disconnected = wait_for_report(&a, |report| !report.connected).await;
    let response = call(&a, "GET", VISITS, "").await;
    assert!(response.status == 200 && text(&response).contains(r#""value":1"#), "{}", text(&response));
    let began = Instant::now();
    let response = increment(&a).await;
    assert!(response.status == 503 && text(&response).contains("unconfirmed"), "{}", text(&response));
    assert!(began.elapsed() >= Duration::from_millis(300), "{:?}", began.elapsed());
    wait_for_body(&a, VISITS, r#""value":2"#).await;
    // Timers must still fire during the broker outage. Wait until the replica has twice extended
    // the time for which it stays awake.
    let mut phase = disconnected.phase;
    for _ in 0..2 {
        phase = wait_for_report(&a, |report| report.phase != phase).await.phase;
        assert!(matches!(phase, Phase::Awake { .. }), "{phase:?}");
    }
    assert!(text(&call(&b, "GET", VISITS, "").await).contains(r#""value":1"#));

    BrokerFaultSwitches::set(&cluster.faults().unreachable, false);
    wait_for_report(&a, |report| report.connected).await;
    wait_for_body(&b, VISITS, r#""value":2"#).await;
    assert!(becomes_quiet(&a).await);
    let traffic = a.traffic();
    assert!(traffic.reconnections == 1 && traffic.failed >= 1, "{traffic:?}");
    assert!(traffic.sent.everyone.frames >= 3 && traffic.received.inbox.bytes > 0, "{traffic:?}");
    assert!(traffic.confirmed.count() >= 3 && traffic.confirmed.sum_us > 0, "{traffic:?}");
    assert_eq!(increment(&a).await.status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suspend_and_leave_work_during_broker_outage() {
    let cluster = OutageCluster::new();
    let a = cluster.start("a").await;
    cluster.start_outage("a");
    wait_for_report(&a, |report| !report.connected).await;
    assert!(tokio::time::timeout(TIMEOUT, a.suspend()).await.expect("in time"));
    assert_eq!(a.report().phase, Phase::Frozen);
    // A request wakes the replica, which responds from its local state.
    assert_eq!(call(&a, "GET", "/v1/status", "").await.status, 200);
    assert!(matches!(a.report(), Report { phase: Phase::Awake { .. }, connected: false, .. }));
    assert!(tokio::time::timeout(TIMEOUT, a.leave()).await.expect("in time"));
    assert_eq!(a.ended().await, Ended::Left);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_wakes_during_outage_and_reconnects() {
    let mut cluster = OutageCluster::new();
    cluster.options.confirm_ms = 100;
    cluster.options.lease = Lease::Invoked { awake_ms: 20_000, quiet_ms: None };
    let (a, b) = (cluster.start("a").await, cluster.start_without_faults("b").await);
    assert_eq!(increment(&a).await.status, 200);
    wait_for_body(&b, VISITS, r#""value":1"#).await;
    assert!(a.suspend().await);
    // Sleep for long enough that an unannounced pause would be detected as a stall. This freeze was
    // announced to the replica, so it must not count as one.
    tokio::time::sleep(Duration::from_millis(2_500)).await;

    BrokerFaultSwitches::set(&cluster.faults().unreachable, true);
    assert!(text(&call(&a, "GET", VISITS, "").await).contains(r#""value":1"#));
    assert_eq!(increment(&a).await.status, 503);
    assert!(!a.report().connected && a.report().freeze_gaps == 0, "{:?}", a.report());
    BrokerFaultSwitches::set(&cluster.faults().unreachable, false);
    wait_for_body(&b, VISITS, r#""value":2"#).await;
    // `a` was disconnected when it woke, so after reconnecting it must announce again that it is
    // awake.
    let began = Instant::now();
    loop {
        let members = text(&call(&b, "GET", "/v1/members", "").await);
        if !members.contains("dormant") && members.contains(r#""name":"a""#) {
            break;
        }
        assert!(began.elapsed() < TIMEOUT, "{members}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Uses a single-threaded runtime, so that blocking the test also blocks the replica, as SIGSTOP
/// would.
#[tokio::test(flavor = "current_thread")]
async fn process_pause_is_counted() {
    const STOP: Duration = Duration::from_secs(5);
    let cluster = OutageCluster::new();
    let a = cluster.start("a").await;
    assert_eq!(increment(&a).await.status, 200);
    assert_eq!(a.report().freeze_gaps, 0);

    std::thread::sleep(STOP);
    let stopped = wait_for_report(&a, |report| report.freeze_gaps == 1).await;
    assert!(stopped.freeze_gap_ms_max >= 2_000, "{stopped:?}");
    assert_eq!(a.traffic().reconnections, 0);
    assert_eq!(increment(&a).await.status, 200);
}

fn log_counter_runtime() -> Runtime {
    let limits = Limits { instances: 4, memory_bytes: 16 << 20, call_ms: 1_000 };
    Runtime::new(&guest::log_counter_component(), limits).expect("it compiles")
}

/// Waits until the `scribe.wat` guest has reached the end of the broker log, and returns the number
/// of messages that it received.
async fn replayed_count(replica: &Replica) -> u16 {
    let began = Instant::now();
    loop {
        let status = call(replica, "GET", "/v1/status", "").await.status;
        if status >= 2_200 {
            return status - 2_200;
        }
        assert!(began.elapsed() < TIMEOUT, "{status}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_replay_restarts_after_failure() {
    let cluster = OutageCluster::new();
    let mut raw_link = cluster.raw_link();
    raw_link.publish((0..600).map(|id| frame(id, Route::Log, b"entry")).collect());
    let broker = Arc::new(cluster.broker.clone());
    let replica =
        Replica::start(&log_counter_runtime(), broker, SystemWorld, cluster.options.clone()).await.expect("it starts");
    // The first read fails, the second breaks after one batch of 256, and the third returns all 600
    // messages.
    assert_eq!(replayed_count(&replica).await, 256 + 600);
    assert_eq!(cluster.faults().log_opens.load(Ordering::SeqCst), 3);
    let replayed = replica.traffic().replayed;
    assert_eq!((replayed.frames, replayed.bytes), (856, 5 * 856));
    // A later wake must not replay the log again.
    assert!(replica.wake(dayfly_engine::world::system_now_ms() + 10_000).await);
    assert_eq!(replayed_count(&replica).await, 256 + 600);
}

#[tokio::test]
async fn bus_log_keeps_newest_messages_within_limit() {
    let bus = Bus::new(BusConfig { log_bytes: 10 * (1_000 + 210), ..BusConfig::default() });
    let mut link = bus.connect(&Attachment { name: "a".to_owned(), retention_ms: 60_000 });
    for id in 0..20 {
        let route = if id % 2 == 0 { Route::Everyone } else { Route::Log };
        link.publish(vec![frame(id, route, &[id as u8; 1_000])]);
    }
    link.publish(vec![frame(20, Route::One("a".to_owned()), b"private")]);
    let LinkEvent::Settled(receipts) = link.next().await else { panic!("outcomes come first") };
    assert!(receipts.len() == 21 && receipts.iter().all(|receipt| receipt.verdict == Verdict::Confirmed));
    assert_eq!((bus.stats().log_messages, bus.stats().log_bytes), (10, 10_000));
    let mut reader = bus.read_log().await.expect("there is a log");
    // The reader must skip messages published after it was opened.
    link.publish(vec![frame(21, Route::Log, b"late")]);
    let bodies = reader.next().await.expect("a bus does not fail").expect("there are messages");
    assert!(bodies.iter().map(|body| body[0]).eq(10..20), "{bodies:?}");
    assert_eq!((reader.next().await, reader.next().await), (Ok(None), Ok(None)));

    let without = Bus::new(BusConfig::default());
    let mut link = without.connect(&Attachment { name: "a".to_owned(), retention_ms: 60_000 });
    link.publish(vec![frame(1, Route::Log, b"entry")]);
    assert_eq!(link.next().await, LinkEvent::Settled(vec![Receipt { id: 1, verdict: Verdict::Unroutable }]));
    assert!(matches!(without.read_log().await, Err(BrokerError::Refused(_))));
}

/// Starts replicas `a` and `b`, and lets `a` receive a write from `b` as the combiner. Only `a` is
/// affected by broker faults.
async fn combine(cluster: &mut OutageCluster) -> (Replica, Replica) {
    cluster.options.config.combine_above = 0;
    cluster.options.config.combine_ms = 100;
    // Start `a` first, because the first replica to attach becomes the combiner, which merges the
    // other replicas' deltas.
    let a = cluster.start("a").await;
    let b = cluster.start_without_faults("b").await;
    wait_for_body(&b, "/v1/status", r#""complete":true"#).await;
    let before = a.traffic().received.combiner.frames;
    assert_eq!(increment(&b).await.status, 200);
    eventually("the combiner takes the message", async || a.traffic().received.combiner.frames > before).await;
    wait_for_body(&a, VISITS, r#""value":1"#).await;
    tokio::time::sleep(Duration::from_millis(1_000)).await;
    (a, b)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unconfirmed_shares_are_redelivered_to_next_combiner() {
    let mut cluster = OutageCluster::new();
    BrokerFaultSwitches::set(&cluster.faults().drop_confirms, true);
    let (a, b) = combine(&mut cluster).await;
    assert_eq!(b.traffic().received.combiner.frames, 0);
    a.kill();
    eventually("the next combiner is given it", async || b.traffic().received.combiner.frames > 0).await;
    assert!(b.traffic().received.redelivered > 0, "{:?}", b.traffic());
    let c = cluster.start_without_faults("c").await;
    wait_for_body(&c, VISITS, r#""value":1"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn published_shares_are_not_redelivered() {
    let mut cluster = OutageCluster::new();
    let (a, b) = combine(&mut cluster).await;
    b.kill();
    assert!(becomes_quiet(&a).await, "the combiner publishes all shares");
    a.kill();
    a.ended().await;
    // Open a new connection that replaces `a` as the consumer of the queue of deltas to merge and
    // rebroadcast. It would receive any delta that `a` had not acknowledged.
    let mut raw_link = cluster.raw_link();
    let quiet = Instant::now();
    while quiet.elapsed() < Duration::from_millis(500) {
        if let Some(LinkEvent::Delivered(deliveries)) = raw_link.try_next() {
            assert!(deliveries.iter().all(|delivery| delivery.source != Source::Combiner), "{deliveries:?}");
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
