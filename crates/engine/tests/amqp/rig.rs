//! Shared helpers for the RabbitMQ tests: uniquely named clusters, connections that buffer their
//! events, and `rabbitmqctl`.

use std::path::Path;
use std::time::Duration;

use dayfly_engine::amqp::{self, AmqpBroker, AmqpConfig};
use dayfly_engine::contract::{Frame, Receipt, Route, Verdict};
use dayfly_engine::{Attachment, BrokerError, Delivery, LinkEvent, Source};
use tokio::sync::{RwLock, RwLockReadGuard};
use tokio::time::timeout;

use crate::amqp::link::{Attach, TestLink};

/// Timeout for expected events, generous enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait before concluding that no further event will arrive.
pub const QUIET_PERIOD: Duration = Duration::from_millis(400);
pub const RETENTION_MS: u64 = 60_000;

/// Tests that restart or block the broker take the write lock. All other tests take the read lock.
pub static BROKER: RwLock<()> = RwLock::const_new(());

/// Returns the value of an environment variable that `cargo xtask test` sets, and panics if it is
/// missing.
pub fn required_env(variable: &str) -> String {
    std::env::var(variable).unwrap_or_else(|_| {
        panic!("{variable} is not set: these tests need a dedicated RabbitMQ, which `cargo xtask test` starts")
    })
}

pub fn url() -> String {
    required_env("DAYFLY_TEST_BROKER")
}

/// Returns a cluster name with a random suffix, so that tests and earlier runs do not share queues.
pub fn cluster_name(test: &str) -> String {
    format!("{test}-{:08x}", getrandom::u32().expect("there is randomness"))
}

pub struct AmqpTestCluster {
    pub config: AmqpConfig,
    pub broker: AmqpBroker,
    _broker_guard: Option<RwLockReadGuard<'static, ()>>,
}

impl AmqpTestCluster {
    pub async fn new(test: &str) -> Self {
        Self::with(test, |_| {}).await
    }

    pub async fn with(test: &str, change: impl FnOnce(&mut AmqpConfig)) -> Self {
        Self { _broker_guard: Some(BROKER.read().await), ..Self::without_lock(test, change) }
    }

    /// Creates a cluster without locking `BROKER`, for tests that already hold the lock.
    pub fn without_lock(test: &str, change: impl FnOnce(&mut AmqpConfig)) -> Self {
        let mut config = AmqpConfig::new(url(), cluster_name(test));
        change(&mut config);
        let broker = AmqpBroker::new(config.clone()).expect("the configuration is valid");
        Self { config, broker, _broker_guard: None }
    }

    pub async fn attach(&self, name: &str) -> AmqpTestPeer {
        self.attach_with_retention(name, RETENTION_MS).await
    }

    pub async fn attach_with_retention(&self, name: &str, retention_ms: u64) -> AmqpTestPeer {
        AmqpTestPeer::new(self.try_attach(name, retention_ms).await.expect("it attaches"))
    }

    pub async fn try_attach(&self, name: &str, retention_ms: u64) -> Result<TestLink, BrokerError> {
        self.broker.attach(Attachment { name: name.to_owned(), retention_ms }).await
    }

    /// Deletes the cluster's shared queues and the named inboxes from the broker.
    pub async fn purge(self, inboxes: &[&str]) {
        let inboxes: Vec<String> = inboxes.iter().map(|name| (*name).to_owned()).collect();
        amqp::purge(&self.config, &inboxes).await.expect("it can be removed");
    }
}

/// A broker connection, with buffers for the events that the test has not consumed yet.
pub struct AmqpTestPeer {
    pub link: TestLink,
    settled: Vec<Receipt>,
    delivered: Vec<Delivery>,
    broken: Option<BrokerError>,
    next_id: u64,
}

impl AmqpTestPeer {
    pub fn new(link: TestLink) -> Self {
        Self { link, settled: Vec::new(), delivered: Vec::new(), broken: None, next_id: 1 }
    }

    /// Waits for the next event and buffers it. Returns `false` on timeout.
    async fn buffer_next_event(&mut self, within: Duration) -> bool {
        match timeout(within, self.link.next()).await {
            Err(_) => return false,
            Ok(LinkEvent::Settled(receipts)) => self.settled.extend(receipts),
            Ok(LinkEvent::Delivered(deliveries)) => self.delivered.extend(deliveries),
            Ok(LinkEvent::Broken(error)) => self.broken = Some(error),
        }
        true
    }

    /// Publishes `frames`, each a route, a body and a TTL in milliseconds, and returns their
    /// outcomes in order.
    pub async fn publish_all(&mut self, frames: Vec<(Route, Vec<u8>, Option<u32>)>) -> Vec<Verdict> {
        let first = self.next_id;
        let frames: Vec<Frame> = frames
            .into_iter()
            .map(|(route, body, ttl_ms)| {
                self.next_id += 1;
                Frame { id: self.next_id - 1, route, body, ttl_ms }
            })
            .collect();
        let count = frames.len();
        self.link.publish(frames);
        let receipts = self.receipts(count).await;
        let ids: Vec<u64> = receipts.iter().map(|receipt| receipt.id).collect();
        assert_eq!(ids, (first..self.next_id).collect::<Vec<_>>(), "each is settled once, in order");
        receipts.into_iter().map(|receipt| receipt.verdict).collect()
    }

    /// Waits until at least `count` frames are settled, and returns all buffered receipts.
    pub async fn receipts(&mut self, count: usize) -> Vec<Receipt> {
        while self.settled.len() < count {
            assert!(self.buffer_next_event(TIMEOUT).await, "{} of {count} are settled", self.settled.len());
            assert_eq!(self.broken, None);
        }
        std::mem::take(&mut self.settled)
    }

    pub async fn publish(&mut self, route: Route, body: &[u8]) -> Verdict {
        self.publish_with_ttl(route, body, None).await
    }

    pub async fn publish_with_ttl(&mut self, route: Route, body: &[u8], ttl_ms: Option<u32>) -> Verdict {
        self.publish_all(vec![(route, body.to_vec(), ttl_ms)]).await[0]
    }

    /// Waits for `count` messages and returns them without acknowledging them.
    pub async fn take(&mut self, count: usize) -> Vec<Delivery> {
        while self.delivered.len() < count {
            let received = self.buffer_next_event(TIMEOUT).await;
            let found = self.delivered.len();
            assert!(received && self.broken.is_none(), "{found} messages instead of {count}: {:?}", self.broken);
        }
        self.delivered.drain(..count).collect()
    }

    pub fn acknowledge(&mut self, deliveries: &[Delivery]) {
        self.link.acknowledge(&deliveries.iter().map(|delivery| delivery.tag).collect::<Vec<_>>());
    }

    /// Waits for `count` messages, acknowledges them and returns their bodies.
    pub async fn bodies(&mut self, count: usize) -> Vec<Vec<u8>> {
        let deliveries = self.take(count).await;
        self.acknowledge(&deliveries);
        deliveries.into_iter().map(|delivery| delivery.body.to_vec()).collect()
    }

    /// Returns all unconsumed deliveries, once no event has arrived for `QUIET_PERIOD`.
    pub async fn drain_deliveries(&mut self) -> Vec<Delivery> {
        while self.buffer_next_event(QUIET_PERIOD).await {}
        std::mem::take(&mut self.delivered)
    }

    pub async fn broken(&mut self) -> BrokerError {
        while self.broken.is_none() {
            assert!(self.buffer_next_event(TIMEOUT).await, "the connection did not break");
        }
        self.broken.take().expect("the loop ends only once it is set")
    }
}

pub fn one(name: &str) -> Route {
    Route::One(name.to_owned())
}

pub fn sources(deliveries: &[Delivery]) -> Vec<Source> {
    deliveries.iter().map(|delivery| delivery.source).collect()
}

/// Runs `rabbitmqctl` against the test broker, and panics if it fails.
pub async fn rabbitmqctl(arguments: &'static [&'static str]) {
    rabbitmqctl_at(Path::new(&required_env("DAYFLY_TEST_RABBITMQ")), arguments).await;
}

/// Runs the `rabbitmqctl` wrapper at `program`, which selects the broker node, and panics if it
/// fails.
pub async fn rabbitmqctl_at(program: &Path, arguments: &'static [&'static str]) {
    let program = program.to_owned();
    let run = move || std::process::Command::new(program).args(arguments).output();
    let output = tokio::task::spawn_blocking(run).await.expect("it ends").expect("it can be run");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "rabbitmqctl {arguments:?}: {stderr}");
}
