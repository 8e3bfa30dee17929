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
pub const TIMEOUT: Duration = Duration::from_secs(30);
pub const VISITS: &str = "/v1/data/pncounter/visits";

pub fn runtime() -> Runtime {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    let limits = Limits { instances: 100, ..Limits::default() };
    RUNTIME.get_or_init(|| Runtime::new(&guest::replica_component(), limits).expect("it compiles")).clone()
}

/// Fault switches and call counters, shared by a `FaultyBroker` and its connections.
#[derive(Default)]
pub struct BrokerFaultSwitches {
    /// If set, attempts to connect fail with `BrokerError::Unreachable`.
    pub unreachable: AtomicBool,
    /// If set, frames are still published, but their confirms are dropped.
    pub drop_confirms: AtomicBool,
    /// Number of attempts to open the broker log.
    pub log_opens: AtomicUsize,
}

impl BrokerFaultSwitches {
    pub fn set(flag: &AtomicBool, value: bool) {
        flag.store(value, Ordering::SeqCst);
    }
}

/// A `Bus` wrapper that injects the faults selected in `faults`.
#[derive(Clone)]
pub struct FaultyBroker {
    pub bus: Bus,
    pub faults: Arc<BrokerFaultSwitches>,
}

pub struct FaultyLink {
    inner: Box<dyn Link>,
    pub faults: Arc<BrokerFaultSwitches>,
}

pub fn unreachable_broker() -> BrokerError {
    BrokerError::Unreachable("injected fault".to_owned())
}

impl Broker for FaultyBroker {
    fn attach(&self, attachment: Attachment) -> BoxFuture<'_, Result<Box<dyn Link>, BrokerError>> {
        Box::pin(async move {
            if self.faults.unreachable.load(Ordering::SeqCst) {
                return Err(unreachable_broker());
            }
            let inner = self.bus.attach(attachment).await?;
            Ok(Box::new(FaultyLink { inner, faults: Arc::clone(&self.faults) }) as Box<dyn Link>)
        })
    }

    /// Opens the broker log. The first call fails, the second returns a reader that fails after one
    /// batch, and later calls succeed.
    fn read_log(&self) -> BoxFuture<'_, Result<Box<dyn LogReader>, BrokerError>> {
        Box::pin(async move {
            match self.faults.log_opens.fetch_add(1, Ordering::SeqCst) {
                0 => Err(unreachable_broker()),
                1 => Ok(Box::new(TruncatedLogReader(Some(self.bus.read_log().await?))) as Box<dyn LogReader>),
                _ => self.bus.read_log().await,
            }
        })
    }
}

/// A broker log reader that fails after its first batch.
pub struct TruncatedLogReader(Option<Box<dyn LogReader>>);

impl LogReader for TruncatedLogReader {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Vec<Bytes>>, BrokerError>> {
        Box::pin(async move {
            match self.0.take() {
                Some(mut reader) => reader.next().await,
                None => Err(unreachable_broker()),
            }
        })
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
                match self.inner.next().await {
                    LinkEvent::Settled(_) if self.faults.drop_confirms.load(Ordering::SeqCst) => {}
                    event => return event,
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

/// A `FaultyBroker` and the options for the replicas that a test starts on it.
pub struct OutageCluster {
    pub broker: FaultyBroker,
    pub options: ReplicaOptions,
}

impl OutageCluster {
    pub fn new() -> Self {
        let bus = Bus::new(BusConfig { log_bytes: 1 << 20, ..BusConfig::default() });
        let config = Config { bootstrap_ms: 0, ..guest::config("c", "a") };
        Self { broker: FaultyBroker { bus, faults: Arc::default() }, options: ReplicaOptions::standing(config) }
    }

    pub fn faults(&self) -> &BrokerFaultSwitches {
        &self.broker.faults
    }

    /// Starts a replica that is affected by the broker's fault switches.
    pub async fn start(&self, name: &str) -> Replica {
        self.start_on(Arc::new(self.broker.clone()), name).await
    }

    /// Starts a replica directly on the underlying bus, so that the fault switches do not affect
    /// it.
    pub async fn start_without_faults(&self, name: &str) -> Replica {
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
    pub fn raw_link(&self) -> BusLink {
        self.broker.bus.connect(&Attachment { name: "stranger".to_owned(), retention_ms: 60_000 })
    }

    /// Cuts the connection of replica `name` and makes the broker unreachable, so that it cannot
    /// reconnect.
    pub fn start_outage(&self, name: &str) {
        BrokerFaultSwitches::set(&self.faults().unreachable, true);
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
    let response = tokio::time::timeout(TIMEOUT, replica.invoke(request(method, path, body))).await;
    response.expect("the replica responds in time").expect("the replica responds")
}

pub async fn increment(replica: &Replica) -> Response {
    call(replica, "POST", VISITS, r#"{"increment":1}"#).await
}

pub fn text(response: &Response) -> String {
    String::from_utf8_lossy(&response.body).into_owned()
}

pub async fn wait_for_body(replica: &Replica, path: &str, wanted: &str) {
    let began = Instant::now();
    loop {
        let response = call(replica, "GET", path, "").await;
        if text(&response).contains(wanted) {
            return;
        }
        assert!(began.elapsed() < TIMEOUT, "{}: {path} has no {wanted}: {}", replica.name(), text(&response));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub async fn wait_for_report(replica: &Replica, wanted: impl FnMut(&Report) -> bool) -> Report {
    let mut reports = replica.watch();
    let found = tokio::time::timeout(TIMEOUT, reports.wait_for(wanted)).await;
    found.expect("it comes in time").expect("the report channel is open").clone()
}
