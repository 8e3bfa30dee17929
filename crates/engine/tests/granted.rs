//! Tests replicas that run only during periods granted by the platform, as on AWS Lambda, and
//! frames that the host passes in with `Replica::deliver`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dayfly_engine::contract::{Config, Request, Response};
use dayfly_engine::world::system_now_ms;
use dayfly_engine::{
    Attachment, Bus, BusConfig, Faults, Grant, InvokeError, Lease, Limits, LinkEvent, Phase, Replica, ReplicaOptions,
    Runtime, SystemWorld,
};

use crate::guest;
use crate::replica::becomes_quiet;

/// Timeout for expected events, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);
/// A duration in milliseconds that no test reaches.
const LONG_MS: u64 = 600_000;
const PATH: &str = "/v1/data/pncounter/visits";

async fn start(bus: &Bus, name: &str, first: Grant) -> Replica {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    let limits = Limits { instances: 10, ..Limits::default() };
    let runtime = RUNTIME.get_or_init(|| Runtime::new(&guest::replica_component(), limits).expect("it compiles"));
    let config = Config { bootstrap_ms: 0, name: Some(name.to_owned()), ..guest::config("c", name) };
    let lease = Lease::Granted { first, margin_ms: 100 };
    let options = ReplicaOptions { lease, ..ReplicaOptions::standing(config) };
    let replica = Replica::start(runtime, Arc::new(bus.clone()), SystemWorld, options).await.expect("it starts");
    // Wait until the replica is awake. `grant` returns only then, so call it again with the period
    // that the replica already has.
    assert!(replica.grant(first).await);
    replica
}

fn until_idle(ms: u64) -> Grant {
    Grant { until_ms: system_now_ms() + LONG_MS, quiet_ms: Some(ms) }
}

fn fixed_grant(ms: u64) -> Grant {
    Grant { until_ms: system_now_ms() + ms, quiet_ms: None }
}

async fn send_request(replica: &Replica, method: &str, body: &str) -> Result<Response, InvokeError> {
    let (query, headers) = (String::new(), Vec::new());
    let request = Request { method: method.into(), path: PATH.into(), query, headers, body: body.into() };
    replica.invoke(request).await
}

async fn phase(replica: &Replica, wanted: impl Fn(&Phase) -> bool) -> Phase {
    let mut report = replica.watch();
    let found = tokio::time::timeout(TIMEOUT, report.wait_for(|report| wanted(&report.phase))).await;
    found.expect("it comes in time").expect("the report channel is open").phase.clone()
}

fn awake_until(replica: &Replica) -> Option<u64> {
    match replica.report().phase {
        Phase::Awake { until_ms } => Some(until_ms),
        Phase::Frozen | Phase::Ended(_) => None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_neither_extends_nor_starts_granted_period() {
    let bus = Bus::new(BusConfig::default());
    let first = fixed_grant(LONG_MS);
    let a = start(&bus, "a", first).await;
    assert_eq!(awake_until(&a), Some(first.until_ms));
    assert_eq!(send_request(&a, "POST", r#"{"increment":1}"#).await.map(|response| response.status), Ok(200));
    assert_eq!(awake_until(&a), Some(first.until_ms));
    assert!(a.suspend().await);
    assert_eq!(send_request(&a, "GET", "").await.map(|response| response.status), Err(InvokeError::NotTaken));
    assert_eq!((a.report().phase, a.report().wakes), (Phase::Frozen, 1));

    assert!(a.grant(fixed_grant(LONG_MS)).await);
    assert_eq!(send_request(&a, "GET", "").await.map(|response| response.status), Ok(200));
    assert_eq!(a.report().wakes, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_freezes_when_granted_period_ends() {
    let bus = Bus::new(BusConfig::default());
    let a = start(&bus, "a", fixed_grant(300)).await;
    phase(&a, |phase| *phase == Phase::Frozen).await;
    assert!(a.grant(fixed_grant(LONG_MS)).await);
    assert!(awake_until(&a).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idleness_ends_period_early_unless_fixed() {
    let bus = Bus::new(BusConfig::default());
    let a = start(&bus, "a", until_idle(50)).await;
    assert_eq!(send_request(&a, "POST", r#"{"increment":1}"#).await.map(|response| response.status), Ok(200));
    phase(&a, |phase| *phase == Phase::Frozen).await;
    assert_eq!(a.report().unsettled, 0);

    // The replica is granted a period without an idle timeout. A later grant must not end that
    // period early, even if it is shorter or has an idle timeout.
    let held = fixed_grant(LONG_MS);
    assert!(a.grant(held).await);
    assert!(a.grant(Grant { until_ms: system_now_ms() + 1, quiet_ms: Some(1) }).await);
    assert!(becomes_quiet(&a).await);
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(awake_until(&a), Some(held.until_ms));
    // The host can still suspend the replica before the granted period ends.
    assert!(a.suspend().await);
    assert_eq!(a.report().phase, Phase::Frozen);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_delivered_by_host_are_applied() {
    // Capture the broadcast frames of replica `a` in an extra inbox, to pass them to `b` directly.
    let bus = Bus::new(BusConfig::default());
    let tap = Attachment { name: "tap".to_owned(), retention_ms: LONG_MS };
    let mut link = bus.connect(&tap);
    let a = start(&bus, "a", until_idle(50)).await;
    assert_eq!(send_request(&a, "POST", r#"{"increment":3}"#).await.map(|response| response.status), Ok(200));
    phase(&a, |phase| *phase == Phase::Frozen).await;
    let mut bodies: Vec<Bytes> = Vec::new();
    while let Some(event) = link.try_next() {
        if let LinkEvent::Delivered(deliveries) = event {
            bodies.extend(deliveries.into_iter().map(|delivery| delivery.body));
        }
    }
    assert!(!bodies.is_empty());

    let separate_bus = Bus::new(BusConfig::default());
    let b = start(&separate_bus, "b", fixed_grant(LONG_MS)).await;
    bodies.push(Bytes::from_static(b"no frame"));
    assert!(b.deliver(bodies.clone()).await);
    assert!(b.deliver(Vec::new()).await);
    let read = send_request(&b, "GET", "").await.expect("the replica responds");
    assert!(String::from_utf8_lossy(&read.body).contains(r#""value":3"#));
    // A frozen replica rejects delivered frames.
    assert!(b.suspend().await);
    assert!(!b.deliver(bodies).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unconfirmed_write_is_resent_in_next_period() {
    let bus = Bus::new(BusConfig::default());
    let a = start(&bus, "a", fixed_grant(LONG_MS)).await;
    bus.set_faults(Faults { fail: 1.0, ..Faults::default() });
    let response = send_request(&a, "POST", r#"{"increment":1}"#).await.expect("the replica responds");
    assert_eq!(response.status, 503);
    assert!(a.suspend().await);
    bus.set_faults(Faults::default());
    assert!(a.grant(until_idle(50)).await);
    phase(&a, |phase| *phase == Phase::Frozen).await;
    assert_eq!(a.report().unsettled, 0);
}
