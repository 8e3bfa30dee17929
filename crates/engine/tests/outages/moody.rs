//! An in-process broker with switchable faults, and helpers that start and query replicas on it.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dayfly_engine::broker::BoxFuture;
use dayfly_engine::contract::{Config, Frame, Request, Response, Route};
use dayfly_engine::{
    Attachment, Broker, BrokerError, Bus, BusConfig, BusLink, Limits, Link, LinkEvent, LogReader, Replica,
    ReplicaOptions, Report, Runtime, SystemWorld,
};

use crate::guest;

/// Timeout for expected events, generous enough for a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(30);
pub const VISITS: &str = "/v1/data/pncounter/visits";

pub fn runtime() -> Runtime {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    let limits = Limits { instances: 100, ..Limits::default() };
    RUNTIME.get_or_init(|| Runtime::new(&guest::replica_component(), limits).expect("it compiles")).clone()
}

/// Fault switches and call counters, shared by a `FaultyBroker` and its connections.
#[derive(Default)]
pub struct Mood {
    /// If set, attempts to connect fail with `BrokerError::Unreachable`.
    pub away: AtomicBool,
    /// If set, frames are still published, but their confirms are dropped.
    pub mute: AtomicBool,
    /// If set, a liveness check breaks the connection.
    pub lifeless: AtomicBool,
    /// Number of liveness checks on all connections.
    pub probes: AtomicUsize,
    /// Number of attempts to open the broker log.
    pub opened: AtomicUsize,
}

impl Mood {
    pub fn set(flag: &AtomicBool, value: bool) {
        flag.store(value, Ordering::SeqCst);
    }
}

/// A `Bus` wrapper that injects the faults selected in `faults`.
#[derive(Clone)]
pub struct Moody {
    pub bus: Bus,
    pub mood: Arc<Mood>,
}

pub struct MoodyLink {
    inner: Box<dyn Link>,
    pub mood: Arc<Mood>,
    pub lifeless: bool,
}

pub fn unreachable_broker() -> BrokerError {
    BrokerError::Unreachable("injected fault".to_owned())
}

impl Broker for Moody {
    fn attach(&self, attachment: Attachment) -> BoxFuture<'_, Result<Box<dyn Link>, BrokerError>> {
        Box::pin(async move {
            if self.mood.away.load(Ordering::SeqCst) {
                return Err(unreachable_broker());
            }
            let inner = self.bus.attach(attachment).await?;
            Ok(Box::new(MoodyLink { inner, mood: Arc::clone(&self.mood), lifeless: false }) as Box<dyn Link>)
        })
    }

    /// Opens the broker log. The first call fails, the second returns a reader that fails after one
    /// batch, and later calls succeed.
    fn read_log(&self) -> BoxFuture<'_, Result<Box<dyn LogReader>, BrokerError>> {
        Box::pin(async move {
            match self.mood.opened.fetch_add(1, Ordering::SeqCst) {
                0 => Err(unreachable_broker()),
                1 => Ok(Box::new(CutShort(Some(self.bus.read_log().await?))) as Box<dyn LogReader>),
                _ => self.bus.read_log().await,
            }
        })
    }
}

/// A broker log reader that fails after its first batch.
pub struct CutShort(Option<Box<dyn LogReader>>);

impl LogReader for CutShort {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Vec<Bytes>>, BrokerError>> {
        Box::pin(async move {
            match self.0.take() {
                Some(mut reader) => reader.next().await,
                None => Err(unreachable_broker()),
            }
        })
    }
}

impl Link for MoodyLink {
    fn publish(&mut self, frames: Vec<Frame>) {
        self.inner.publish(frames);
    }

    fn serve_anyone(&mut self, serve: bool) {
        self.inner.serve_anyone(serve);
    }

    fn next(&mut self) -> BoxFuture<'_, LinkEvent> {
        Box::pin(async move {
            if std::mem::take(&mut self.lifeless) {
                return LinkEvent::Broken(unreachable_broker());
            }
            loop {
                match self.inner.next().await {
                    LinkEvent::Settled(_) if self.mood.mute.load(Ordering::SeqCst) => {}
                    event => return event,
                }
            }
        })
    }

    fn try_next(&mut self) -> Option<LinkEvent> {
        let mute = self.mood.mute.load(Ordering::SeqCst);
        self.inner.try_next().filter(|event| !(mute && matches!(event, LinkEvent::Settled(_))))
    }

    fn backlog(&self) -> usize {
        self.inner.backlog()
    }

    fn probe(&mut self) -> BoxFuture<'_, ()> {
        self.mood.probes.fetch_add(1, Ordering::SeqCst);
        self.lifeless = self.mood.lifeless.load(Ordering::SeqCst);
        Box::pin(std::future::ready(()))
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

/// A `FaultyBroker` and the options for the replicas that a test starts on it.
pub struct Cluster {
    pub broker: Moody,
    pub options: ReplicaOptions,
}

impl Cluster {
    pub fn new() -> Self {
        let bus = Bus::new(BusConfig { log_bytes: 1 << 20, ..BusConfig::default() });
        let config = Config { bootstrap_ms: 0, ..guest::config("c", "a") };
        Self { broker: Moody { bus, mood: Arc::default() }, options: ReplicaOptions::standing(config) }
    }

    pub fn mood(&self) -> &Mood {
        &self.broker.mood
    }

    /// Starts a replica that is affected by the broker's fault switches.
    pub async fn start(&self, name: &str) -> Replica {
        self.start_on(Arc::new(self.broker.clone()), name).await
    }

    /// Starts a replica directly on the underlying bus, so that the fault switches do not affect
    /// it.
    pub async fn start_well(&self, name: &str) -> Replica {
        self.start_on(Arc::new(self.broker.bus.clone()), name).await
    }

    pub async fn start_on(&self, broker: Arc<dyn Broker>, name: &str) -> Replica {
        let mut options = self.options.clone();
        options.config.name = Some(name.to_owned());
        // Replica `a` creates the cluster, so it has no peer to bootstrap from.
        options.config.bootstrap_ms = if name == "a" { 0 } else { 1_000 };
        Replica::start(&runtime(), broker, SystemWorld, options).await.expect("it starts")
    }

    /// Opens a bus connection without a replica, for publishing and receiving frames directly.
    pub fn stranger(&self) -> BusLink {
        self.broker.bus.connect(&Attachment { name: "stranger".to_owned(), retention_ms: 60_000 })
    }

    /// Cuts the connection of replica `name` and makes the broker unreachable, so that it cannot
    /// reconnect.
    pub fn go_away(&self, name: &str) {
        Mood::set(&self.mood().away, true);
        assert!(self.broker.bus.cut(name));
    }
}

pub fn frame(id: u64, route: Route, body: &[u8]) -> Frame {
    Frame { id, route, body: body.to_vec(), ttl_ms: None }
}

pub fn request(method: &str, path: &str, body: &str) -> Request {
    Request {
        method: method.to_owned(),
        path: path.to_owned(),
        query: String::new(),
        headers: Vec::new(),
        body: body.as_bytes().to_vec(),
    }
}

pub async fn call(replica: &Replica, method: &str, path: &str, body: &str) -> Response {
    let answer = tokio::time::timeout(PATIENCE, replica.invoke(request(method, path, body))).await;
    answer.expect("the replica responds in time").expect("the replica responds")
}

pub async fn increment(replica: &Replica) -> Response {
    call(replica, "POST", VISITS, r#"{"increment":1}"#).await
}

pub fn text(response: &Response) -> String {
    String::from_utf8_lossy(&response.body).into_owned()
}

pub async fn shows(replica: &Replica, path: &str, wanted: &str) {
    let began = Instant::now();
    loop {
        let response = call(replica, "GET", path, "").await;
        if text(&response).contains(wanted) {
            return;
        }
        assert!(began.elapsed() < PATIENCE, "{}: {path} has no {wanted}: {}", replica.name(), text(&response));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub async fn report(replica: &Replica, wanted: impl FnMut(&Report) -> bool) -> Report {
    let mut report = replica.watch();
    let found = tokio::time::timeout(PATIENCE, report.wait_for(wanted)).await;
    found.expect("it comes in time").expect("the report channel is open").clone()
}
