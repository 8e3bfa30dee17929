//! A bus that has moods, the replicas on it, and how they are asked.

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

/// Long enough for anything that is awaited, on a machine that does other things too.
pub const PATIENCE: Duration = Duration::from_secs(30);
pub const VISITS: &str = "/v1/data/pncounter/visits";

pub fn runtime() -> Runtime {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    let limits = Limits { instances: 100, ..Limits::default() };
    RUNTIME.get_or_init(|| Runtime::new(&guest::replica_component(), limits).expect("it compiles")).clone()
}

/// What ails a broker.
#[derive(Default)]
pub struct Mood {
    /// It cannot be reached.
    pub away: AtomicBool,
    /// It takes everything and never says so.
    pub mute: AtomicBool,
    /// A link that is asked for a sign of life gives none.
    pub lifeless: AtomicBool,
    /// How often it was asked for one.
    pub probes: AtomicUsize,
    /// How often its log was opened.
    pub opened: AtomicUsize,
}

impl Mood {
    pub fn set(flag: &AtomicBool, value: bool) {
        flag.store(value, Ordering::SeqCst);
    }
}

/// A bus that has moods.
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
    BrokerError::Unreachable("it is moody".to_owned())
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

    /// The first two times something goes wrong: at once, and after the first messages.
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

/// A log of which only the first batch can be read.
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

/// A bus with moods, and the options of the replicas on it.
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

    /// A replica whose broker has moods.
    pub async fn start(&self, name: &str) -> Replica {
        self.start_on(Arc::new(self.broker.clone()), name).await
    }

    /// A replica on the same bus that nothing ails.
    pub async fn start_well(&self, name: &str) -> Replica {
        self.start_on(Arc::new(self.broker.bus.clone()), name).await
    }

    pub async fn start_on(&self, broker: Arc<dyn Broker>, name: &str) -> Replica {
        let mut options = self.options.clone();
        options.config.name = Some(name.to_owned());
        // The first is the founder.
        options.config.bootstrap_ms = if name == "a" { 0 } else { 1_000 };
        Replica::start(&runtime(), broker, SystemWorld, options).await.expect("it starts")
    }

    /// A connection of nobody, to publish by hand.
    pub fn stranger(&self) -> BusLink {
        self.broker.bus.connect(&Attachment { name: "stranger".to_owned(), retention_ms: 60_000 })
    }

    /// Breaks a replica's link, and lets it make no other.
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
    answer.expect("it answers in time").expect("it answers")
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
    found.expect("it comes in time").expect("the replica tells").clone()
}
