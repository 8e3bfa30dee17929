//! Tests `Replica` on the in-process bus: writes, freezes, broken connections and kills.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use dayfly_engine::broker::BoxFuture;
use dayfly_engine::contract::{Config, Frame, Request, Response};
use dayfly_engine::world::system_now_ms;
use dayfly_engine::{
    Attachment, Broker, BrokerError, Bus, BusConfig, Cause, Confirm, DataDirectory, Delivery, Ended, Faults,
    InvokeError, Lease, Limits, Link, LinkEvent, LogReader, Phase, Replica, ReplicaOptions, Rng, Runtime, SERVED_MS,
    StartError, SystemWorld,
};
use dayfly_test_support::poll::eventually;
use futures_util::future::OptionFuture;

use crate::guest;

/// Timeout for expected events, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn runtime() -> Runtime {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    let limits = Limits { instances: 100, ..Limits::default() };
    RUNTIME.get_or_init(|| Runtime::new(&guest::replica_component(), limits).expect("it compiles")).clone()
}

/// Waits for the replica to have no pending work, and returns whether that happened in time.
pub(crate) async fn becomes_quiet(replica: &Replica) -> bool {
    let mut report = replica.watch();
    let quiet = report.wait_for(|report| report.quiet && report.unsettled == 0);
    matches!(tokio::time::timeout(TIMEOUT, quiet).await, Ok(Ok(_)))
}

/// An in-process bus and the options for the replicas that a test starts on it.
struct BusCluster {
    bus: Bus,
    options: ReplicaOptions,
}

impl BusCluster {
    fn new() -> Self {
        let config = Config { bootstrap_ms: 0, ..guest::config("c", "a") };
        Self { bus: Bus::new(BusConfig::default()), options: ReplicaOptions::standing(config) }
    }

    fn invoked(awake_ms: u64, quiet_ms: Option<u64>) -> Self {
        let mut cluster = Self::new();
        cluster.options.lease = Lease::Invoked { awake_ms, quiet_ms };
        cluster
    }

    async fn start(&self, name: &str) -> Replica {
        self.try_start(name).await.expect("it starts")
    }

    async fn try_start(&self, name: &str) -> Result<Replica, StartError> {
        self.start_on(Arc::new(self.bus.clone()), name).await
    }

    async fn start_on(&self, broker: Arc<dyn Broker>, name: &str) -> Result<Replica, StartError> {
        let mut options = self.options.clone();
        options.config.name = Some(name.to_owned());
        // Replica `a` creates the cluster, so it has no peer to bootstrap from.
        options.config.bootstrap_ms = if name == "a" { 0 } else { 1_000 };
        Replica::start(&runtime(), broker, SystemWorld, options).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sequential_writes_skip_batching_delay() {
    let mut cluster = BusCluster::new();
    cluster.options.config.burst_ms = 1_000;
    let replica = cluster.start("a").await;
    let writes = async {
        for _ in 0..60 {
            assert_eq!(increment(&replica).await.status, 200);
        }
    };
    // If each write waited for the 1 s batching delay, the 60 writes would exceed the timeout.
    tokio::time::timeout(TIMEOUT, writes).await.expect("none waits");
}

#[derive(Clone, Copy)]
enum LinkFault {
    DropConfirms,
    /// Delays three in ten deliveries by up to 50 ms.
    Reorder,
}

struct FaultyBus(Bus, LinkFault);

struct FaultyLink {
    inner: Box<dyn Link>,
    fault: LinkFault,
    rng: Rng,
    /// The deliveries by due time and tag.
    delayed: BTreeMap<(Instant, u64), Delivery>,
}

impl Broker for FaultyBus {
    fn attach(&self, attachment: Attachment) -> BoxFuture<'_, Result<Box<dyn Link>, BrokerError>> {
        let (inner, rng) = (Box::new(self.0.connect(&attachment)), Rng::new(1));
        Box::pin(async { Ok(Box::new(FaultyLink { inner, fault: self.1, rng, delayed: BTreeMap::new() }) as _) })
    }

    fn servers(&self) -> u32 {
        self.0.servers()
    }

    fn read_log(&self) -> BoxFuture<'_, Result<Box<dyn LogReader>, BrokerError>> {
        self.0.read_log()
    }
}

impl Link for FaultyLink {
    fn publish(&mut self, frames: Vec<Frame>) {
        self.inner.publish(frames);
    }

    fn serve_anyone(&mut self, serve: bool) {
        self.inner.serve_anyone(serve);
    }

    fn next(&mut self) -> BoxFuture<'_, LinkEvent> {
        Box::pin(async move {
            loop {
                let due = self.delayed.keys().next().map(|(due, _)| tokio::time::sleep_until((*due).into()));
                let event = tokio::select! {
                    event = self.inner.next() => event,
                    Some(()) = OptionFuture::from(due) => {
                        return LinkEvent::Delivered(self.delayed.pop_first().into_iter().map(|it| it.1).collect());
                    }
                };
                match (event, self.fault) {
                    (LinkEvent::Settled(_), LinkFault::DropConfirms) => {}
                    (LinkEvent::Delivered(deliveries), LinkFault::Reorder) => {
                        for delivery in deliveries {
                            let delay_ms = if self.rng.happens(0.3) { 1 + self.rng.below(50) } else { 0 };
                            let due = Instant::now() + Duration::from_millis(delay_ms);
                            self.delayed.insert((due, delivery.tag), delivery);
                        }
                    }
                    (event, _) => return event,
                }
            }
        })
    }

    fn backlog(&self) -> usize {
        self.inner.backlog()
    }

    fn acknowledge(&mut self, tags: &[u64]) {
        self.inner.acknowledge(tags);
    }

    fn detach(self: Box<Self>) -> BoxFuture<'static, ()> {
        self.inner.detach()
    }

    fn retire(self: Box<Self>) -> BoxFuture<'static, ()> {
        self.inner.retire()
    }
}

fn request(method: &str, path: &str, body: &str) -> Request {
    Request {
        method: method.to_owned(),
        path: path.to_owned(),
        query: String::new(),
        headers: Vec::new(),
        body: body.as_bytes().to_vec(),
    }
}

pub(crate) async fn call(replica: &Replica, method: &str, path: &str, body: &str) -> Response {
    replica.invoke(request(method, path, body)).await.expect("the replica responds")
}

pub(crate) async fn increment(replica: &Replica) -> Response {
    call(replica, "POST", "/v1/data/pncounter/visits", r#"{"increment":1}"#).await
}

pub(crate) fn text(response: &Response) -> String {
    String::from_utf8_lossy(&response.body).into_owned()
}

/// Polls `GET path` until the response body contains `wanted`.
/// Returns an increment that a replica applies even while it bootstraps.
fn incomplete_increment() -> Request {
    let headers = vec![("prefer".to_owned(), "incomplete=accept".to_owned())];
    Request { headers, ..request("POST", VISITS, r#"{"increment":1}"#) }
}

async fn wait_for_body(replica: &Replica, path: &str, wanted: &str) {
    let began = Instant::now();
    loop {
        let response = call(replica, "GET", path, "").await;
        if text(&response).contains(wanted) {
            return;
        }
        let name = replica.name();
        assert!(began.elapsed() < TIMEOUT, "{name}: {path} has no {wanted}: {} {}", response.status, text(&response));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn phase(replica: &Replica, wanted: impl Fn(&Phase) -> bool) -> Phase {
    let mut report = replica.watch();
    let found = tokio::time::timeout(TIMEOUT, report.wait_for(|report| wanted(&report.phase))).await;
    found.expect("it comes in time").expect("the report channel is open").phase.clone()
}

const VISITS: &str = "/v1/data/pncounter/visits";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_confirmed_write_reaches_every_replica() {
    let cluster = BusCluster::new();
    let (a, b, c) = (cluster.start("a").await, cluster.start("b").await, cluster.start("c").await);
    let response = increment(&a).await;
    assert_eq!(response.status, 200, "{}", text(&response));
    for replica in [&a, &b, &c] {
        wait_for_body(replica, VISITS, r#""value":1"#).await;
        assert!(becomes_quiet(replica).await);
    }
    assert!(a.report().unsettled == 0 && matches!(a.report().phase, Phase::Awake { .. }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_replica_reads_the_log_if_its_peer_stops_before_responding() {
    const LOG_BYTES: usize = 64 << 20;
    let mut cluster = BusCluster::new();
    cluster.bus = Bus::new(BusConfig { log_bytes: LOG_BYTES, ..BusConfig::default() });
    cluster.options.config.log_bytes = LOG_BYTES as u64;
    let a = cluster.start("a").await;
    wait_for_body(&a, "/v1/status", r#""complete":true"#).await;
    assert_eq!(increment(&a).await.status, 200);
    // This replica counts its peers now, and asks them only once it is woken.
    cluster.options.lease = Lease::Invoked { awake_ms: 600_000, quiet_ms: None };
    let b = cluster.start("b").await;
    a.kill();
    a.ended().await;
    // The wait for a reported peer is longer than the timeout.
    const { assert!(SERVED_MS as u128 > TIMEOUT.as_millis()) };
    wait_for_body(&b, VISITS, r#""value":1"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_replica_bootstraps_earlier_writes() {
    let cluster = BusCluster::new();
    let a = cluster.start("a").await;
    for _ in 0..10 {
        assert_eq!(increment(&a).await.status, 200);
    }
    let b = cluster.start("b").await;
    wait_for_body(&b, VISITS, r#""value":10"#).await;
    wait_for_body(&b, "/v1/status", r#""complete":true"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_publish_returns_unconfirmed() {
    let mut cluster = BusCluster::new();
    let a = cluster.start("a").await;
    assert_eq!(increment(&a).await.status, 200);
    cluster.bus.set_faults(Faults { fail: 1.0, ..Faults::default() });
    let response = increment(&a).await;
    assert_eq!(response.status, 503);
    assert!(text(&response).contains(r#""code":"unconfirmed""#), "{}", text(&response));
    assert!(response.headers.contains(&("dayfly-replica".to_owned(), "a".to_owned())));
    // The unconfirmed write is still applied locally, and reads do not need the broker.
    wait_for_body(&a, VISITS, r#""value":2"#).await;

    cluster.options.confirm = Confirm::Local;
    let b = cluster.start("b").await;
    assert_eq!(b.invoke(incomplete_increment()).await.expect("the replica responds").status, 200);
    cluster.bus.set_faults(Faults::default());
    wait_for_body(&a, VISITS, r#""value":3"#).await;
    wait_for_body(&b, VISITS, r#""value":3"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_confirm_times_out() {
    let mut cluster = BusCluster::new();
    cluster.options.confirm_ms = 300;
    let a = cluster
        .start_on(Arc::new(FaultyBus(cluster.bus.clone(), LinkFault::DropConfirms)), "a")
        .await
        .expect("it starts");
    let began = Instant::now();
    let response = increment(&a).await;
    assert!(response.status == 503 && text(&response).contains("unconfirmed"), "{}", text(&response));
    assert!(began.elapsed() >= Duration::from_millis(300), "{:?}", began.elapsed());
    // Missing confirms must not prevent the replica from freezing.
    assert!(a.suspend().await);
    assert_eq!(a.report().phase, Phase::Frozen);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_reports_complete_until_frozen() {
    let cluster = BusCluster::new();
    let a = cluster
        .start_on(Arc::new(FaultyBus(cluster.bus.clone(), LinkFault::DropConfirms)), "a")
        .await
        .expect("it starts");
    a.watch().wait_for(|report| report.complete).await.expect("the first replica becomes complete");
    let (began, mut reports) = (Instant::now(), a.watch());
    let first_change = async {
        let changed = reports.wait_for(|report| !report.complete || !matches!(report.phase, Phase::Awake { .. }));
        changed.await.expect("the replica is running").phase.clone()
    };
    let (has_frozen, phase) = tokio::join!(a.suspend_within(Duration::from_millis(300)), first_change);
    assert!(has_frozen);
    assert_eq!(phase, Phase::Frozen, "the host relies on `complete` to protect the last complete replica");
    // The broker sends no confirms, so suspending takes the full timeout. That leaves time to
    // observe the reports meanwhile.
    assert!(began.elapsed() >= Duration::from_millis(300), "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_replica_catches_up_on_wake() {
    let cluster = BusCluster::new();
    let (a, b) = (cluster.start("a").await, cluster.start("b").await);
    wait_for_body(&b, "/v1/status", r#""complete":true"#).await;
    assert!(b.suspend().await);
    assert_eq!(b.report().phase, Phase::Frozen);
    let wakes = b.report().wakes;
    for _ in 0..5 {
        assert_eq!(increment(&a).await.status, 200);
    }
    // Give the replica time to wake by mistake.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let waiting = || cluster.bus.inbox_load("b").expect("its inbox is there").0;
    eventually("the writes wait in the inbox", async || waiting() >= 5).await;
    assert_eq!(b.report().phase, Phase::Frozen);
    // The first response after waking already includes the writes that were queued in the inbox.
    let response = call(&b, "GET", VISITS, "").await;
    assert!(text(&response).contains(r#""value":5"#), "{}", text(&response));
    assert_eq!(b.report().wakes, wakes + 1);
    assert!(matches!(b.report().phase, Phase::Awake { .. }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invoked_replica_freezes_at_deadline_or_when_idle() {
    let cluster = BusCluster::invoked(1_000, None);
    let a = cluster.start("a").await;
    phase(&a, |phase| *phase == Phase::Frozen).await;
    let (began, wakes) = (Instant::now(), a.report().wakes);
    assert_eq!(increment(&a).await.status, 200);
    // The driver's tests check in virtual time that this happens within the announced period.
    eventually("it freezes again", async || a.report().wakes > wakes && a.report().phase == Phase::Frozen).await;
    assert!(began.elapsed() >= Duration::from_millis(900), "{:?}", began.elapsed());
    assert_eq!(a.peek(request("GET", VISITS, "")).await, None);
    assert_eq!(a.report().phase, Phase::Frozen);

    let cluster = BusCluster::invoked(60_000, Some(100));
    let a = cluster.start("a").await;
    phase(&a, |phase| *phase == Phase::Frozen).await;
    let wakes = a.report().wakes;
    assert_eq!(increment(&a).await.status, 200);
    eventually("it is idle", async || a.report().wakes > wakes && a.report().phase == Phase::Frozen).await;
    assert_eq!(a.report().wakes, wakes + 1);
    assert!(a.wake(system_now_ms() + 5_000).await);
    assert_eq!(a.report().wakes, wakes + 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peek_does_not_extend_the_awake_period() {
    let cluster = BusCluster::invoked(600_000, None);
    let a = cluster.start("a").await;
    assert_eq!(increment(&a).await.status, 200);
    let awake = phase(&a, |phase| matches!(phase, Phase::Awake { .. })).await;
    // Let the clock advance, so that a renewed period would end later.
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!(a.peek(request("GET", VISITS, "")).await.expect("it is awake").status, 200);
    assert!(becomes_quiet(&a).await);
    assert_eq!(a.report().phase, awake);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standing_replica_renews_awake_period() {
    let mut cluster = BusCluster::new();
    cluster.options.lease = Lease::Standing { lease_ms: 1_000 };
    let a = cluster.start("a").await;
    let first = phase(&a, |phase| matches!(phase, Phase::Awake { .. })).await;
    let second = phase(&a, |phase| matches!(phase, Phase::Awake { .. }) && *phase != first).await;
    assert_ne!(first, second);
    assert_eq!(a.report().wakes, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_fails_pending_and_later_requests() {
    let cluster = BusCluster::new();
    let (a, b) = (cluster.start("a").await, cluster.start("b").await);
    wait_for_body(&b, "/v1/status", r#""complete":true"#).await;
    assert_eq!(increment(&a).await.status, 200);
    // This replica never receives confirms, so the write below is still pending when it is killed.
    let slow = cluster
        .start_on(Arc::new(FaultyBus(cluster.bus.clone(), LinkFault::DropConfirms)), "slow")
        .await
        .expect("it starts");
    let in_doubt = {
        let slow = slow.clone();
        tokio::spawn(async move { slow.invoke(incomplete_increment()).await })
    };
    let mut report = slow.watch();
    let taken = tokio::time::timeout(TIMEOUT, report.wait_for(|report| report.invocations == 1)).await;
    drop(taken.expect("it takes the request in time").expect("the replica is running"));
    slow.kill();
    assert_eq!(in_doubt.await.expect("it ends"), Err(InvokeError::InDoubt));
    assert_eq!(slow.ended().await, Ended::Killed);
    assert_eq!(slow.invoke(request("GET", VISITS, "")).await, Err(InvokeError::NotTaken));
    assert!(!slow.wake(system_now_ms() + 1_000).await);
    assert!(!slow.leave().await);
    // The other replicas keep working. The killed replica published its unconfirmed write before it
    // died, so the total includes that write.
    assert_eq!(increment(&b).await.status, 200);
    wait_for_body(&a, VISITS, r#""value":3"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_replica_is_marked_gone() {
    let cluster = BusCluster::new();
    let (a, b) = (cluster.start("a").await, cluster.start("b").await);
    wait_for_body(&a, "/v1/members", r#""name":"b""#).await;
    assert!(b.leave().await);
    assert_eq!(b.ended().await, Ended::Left);
    assert_eq!(cluster.bus.inbox_load("b"), None);
    let began = Instant::now();
    loop {
        let members = text(&call(&a, "GET", "/v1/members", "").await);
        let b_is_there =
            members.split("},{").any(|member| member.contains(r#""name":"b""#) && !member.contains(r#""gone""#));
        if !b_is_there {
            break;
        }
        assert!(began.elapsed() < TIMEOUT, "{members}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reconnect_loses_no_writes() {
    let cluster = BusCluster::new();
    let (a, b) = (cluster.start("a").await, cluster.start("b").await);
    wait_for_body(&b, "/v1/status", r#""complete":true"#).await;
    for round in 1..=20 {
        assert!(cluster.bus.cut("a"));
        assert!(cluster.bus.cut("b"));
        let response = increment(&a).await;
        assert!(response.status == 200 || response.status == 503, "{}", text(&response));
        wait_for_body(&b, VISITS, &format!(r#""value":{round}"#)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_name_stops_earlier_replica() {
    let cluster = BusCluster::new();
    let earlier = cluster.start("a").await;
    let later = cluster.start("a").await;
    assert_eq!(earlier.ended().await, Ended::Refused(BrokerError::TakenOver));
    assert_eq!(increment(&later).await.status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoint_is_loaded_at_start_and_after_long_freeze() {
    let mut cluster = BusCluster::new();
    cluster.options.config.retention_ms = 1_000;
    cluster.options.config.skew_ms = 0;
    let path = dayfly_test_support::ScratchPath::new("frozen");
    cluster.options.directory = Some(DataDirectory::open(&*path).expect("it opens"));
    cluster.options.lease = Lease::Invoked { awake_ms: 500, quiet_ms: Some(50) };
    let a = cluster.start("a").await;
    assert_eq!(increment(&a).await.status, 200);
    phase(&a, |phase| *phase == Phase::Frozen).await;
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    eventually("the inbox expires", async || cluster.bus.inbox_load("a").is_none()).await;
    // The replica was frozen for longer than the cluster waits for an absent replica. This request
    // therefore makes it discard its state, reload its checkpoint and recreate its inbox.
    wait_for_body(&a, VISITS, r#""value":1"#).await;
    assert!(cluster.bus.inbox_load("a").is_some());
    phase(&a, |phase| *phase == Phase::Frozen).await;
    a.kill();

    let again = cluster.start("again").await;
    wait_for_body(&again, VISITS, r#""value":1"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_converge_after_broker_faults() {
    let cluster = BusCluster::new();
    let broker = Arc::new(FaultyBus(cluster.bus.clone(), LinkFault::Reorder));
    let start = async |name| cluster.start_on(broker.clone(), name).await.expect("it starts");
    let replicas = [start("a").await, start("b").await, start("c").await];
    for replica in &replicas {
        wait_for_body(replica, "/v1/status", r#""complete":true"#).await;
    }
    cluster.bus.set_faults(Faults { seed: 1, drop: 0.3, duplicate: 0.3, fail: 0.2 });
    let mut written = 0;
    for round in 0..60 {
        let response = increment(&replicas[round % 3]).await;
        // Unconfirmed writes are applied too, so they count towards the expected total.
        assert!(response.status == 200 || text(&response).contains("unconfirmed"), "{}", text(&response));
        written += 1;
    }
    cluster.bus.set_faults(Faults::default());
    // One more write lets every replica detect the frames that it missed and start repair.
    assert_eq!(increment(&replicas[0]).await.status, 200);
    written += 1;
    for replica in &replicas {
        wait_for_body(replica, VISITS, &format!(r#""value":{written}"#)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_config_is_rejected() {
    let mut cluster = BusCluster::new();
    cluster.options.config.frame_bytes = 1;
    let error = cluster.try_start("a").await.expect_err("it is out of bounds");
    assert!(matches!(&error, StartError::Config(reason) if reason.starts_with("frame-bytes")), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_guest_stops_only_its_replica() {
    let limits = Limits { instances: 4, memory_bytes: 16 << 20, call_ms: 200 };
    let hostile = Runtime::new(&guest::hostile_component(), limits).expect("it compiles");
    let cluster = BusCluster::new();
    let good = cluster.start("a").await;
    let start = |lease| {
        let broker: Arc<dyn Broker> = Arc::new(cluster.bus.clone());
        let options = ReplicaOptions { lease, config: guest::config("c", "hostile"), ..cluster.options.clone() };
        Replica::start(&hostile, broker, SystemWorld, options)
    };
    // The hostile guest exhausts its memory in `wake`.
    let out_of_memory = start(Lease::Standing { lease_ms: 1_000 }).await.expect("it starts");
    let Ended::Lost(lost) = out_of_memory.ended().await else { panic!("{out_of_memory:?}") };
    assert_eq!(lost.cause, Cause::OutOfMemory);
    let out_of_memory = start(Lease::Invoked { awake_ms: 1_000, quiet_ms: None }).await.expect("it starts");
    assert!(out_of_memory.invoke(request("GET", VISITS, "")).await.is_err());
    assert!(matches!(out_of_memory.ended().await, Ended::Lost(_)));
    assert_eq!(increment(&good).await.status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_copy_of_the_data_outlasts_the_time_limit() {
    let limits = Limits { instances: 1, call_ms: 10, ..Limits::default() };
    let runtime = Runtime::new(&guest::replica_component(), limits).expect("it compiles");
    let cluster = BusCluster::new();
    let replica =
        Replica::start(&runtime, Arc::new(cluster.bus.clone()), SystemWorld, cluster.options).await.expect("it starts");
    for batch in 0..900 {
        let elements: Vec<String> = (0..1_000).map(|at| (batch * 1_000 + at).to_string()).collect();
        let body = format!(r#"[{{"type":"gset","key":"s","add":[{}]}}]"#, elements.join(","));
        assert_eq!(replica.invoke(request("POST", "/v1/batch", &body)).await.expect("it runs").status, 200);
    }
    // The limit is checked only every 50 ms. Rendering 900,000 elements takes several such ticks.
    assert_eq!(replica.invoke(request("GET", "/v1/data/gset/s", "")).await.expect("it runs").status, 200);
}
