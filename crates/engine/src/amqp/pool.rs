//! A pool of AMQP connections, each shared by the links of many replicas.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use dayfly_amqp::session::BrokerAddress;
use futures_util::{FutureExt, Stream, StreamExt};
use lapin::{Channel, Connection};
use tokio::sync::{Mutex, OnceCell};
use tokio::time::{Instant, sleep, timeout};

use super::LINKS_MAX;
use super::endpoint::Endpoint;
use super::greeting::Greeting;
use crate::broker::{BoxFuture, BrokerError};

/// How long a connection has to show that it is alive.
const PROBE_MAX: Duration = Duration::from_secs(2);

/// A set of broker connections that are all used for publishing or all for consuming.
pub(super) struct Pool {
    endpoint: Arc<Endpoint>,
    /// Locked while connecting, so that concurrent callers share one new connection.
    connections: Mutex<PoolState>,
}

#[derive(Default)]
struct PoolState {
    live: Vec<Arc<PooledConnection>>,
    /// The time and error of the last failed connection attempt. Callers that were waiting for that
    /// attempt get the same error.
    failed: Option<(Instant, BrokerError)>,
}

struct PooledConnection {
    connection: Connection,
    endpoint: Arc<Endpoint>,
    /// The index of the connection's node in `endpoint`.
    node: usize,
    /// Whether a request on this connection has timed out.
    timed_out: AtomicBool,
    alarm: std::sync::Mutex<BlockedMonitor>,
    /// It is cached per connection, because the broker may be upgraded between two connections.
    greeting: OnceCell<Greeting>,
}

/// Tracks why the broker is blocking a connection, such as for a memory or disk alarm.
pub(super) struct BlockedMonitor {
    events: Pin<Box<dyn Stream<Item = lapin::Event> + Send>>,
    reason: String,
}

impl BlockedMonitor {
    pub(super) fn of(connection: &Connection) -> Self {
        Self { events: Box::pin(connection.events_listener()), reason: String::new() }
    }

    /// Returns the broker's reason for blocking the connection, or `None` if it is not blocked.
    pub(super) fn reason(&mut self, connection: &Connection) -> Option<String> {
        if !connection.status().blocked() {
            return None;
        }
        while let Some(Some(event)) = self.events.next().now_or_never() {
            if let lapin::Event::ConnectionBlocked(reason) = event {
                self.reason = reason;
            }
        }
        Some(self.reason.clone())
    }
}

/// A handle to a pooled connection. It counts towards the number of users that the connection may
/// have.
pub(super) struct ConnectionHandle {
    shared: Arc<PooledConnection>,
    /// The channel that has proved the connection to be alive. Using it saves a round trip.
    probed: Option<Channel>,
}

/// Polling interval for a connection's blocked or closed status.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Polls `reason` until it reports that the broker is blocking the connection, and returns that
/// reason.
pub(super) async fn until_blocked(mut reason: impl FnMut() -> Option<String>) -> String {
    loop {
        if let Some(reason) = reason() {
            return reason;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A replica uses one channel per connection, and a second one while it reads the broker log.
const CHANNELS_PER_LINK: usize = 2;

impl Pool {
    pub(super) fn new(endpoint: Arc<Endpoint>) -> Self {
        Self { endpoint, connections: Mutex::default() }
    }

    /// Returns a handle to a live connection. An existing connection may have died during a freeze,
    /// so it is probed first and replaced if it does not respond.
    pub(super) async fn take(&self) -> Result<ConnectionHandle, BrokerError> {
        loop {
            let (shared, is_new) = self.take_any().await?;
            let probed = if is_new { None } else { timeout(PROBE_MAX, shared.probe()).await.ok().flatten() };
            let handle = ConnectionHandle { shared, probed };
            if is_new || handle.probed.is_some() {
                return Ok(handle);
            }
            if handle.blocked().is_none() {
                handle.mark_dead();
            }
        }
    }

    /// Returns a connection, and whether it is new. Blocked connections are skipped, because the
    /// broker reads no requests from them.
    async fn take_any(&self) -> Result<(Arc<PooledConnection>, bool), BrokerError> {
        let requested_at = Instant::now();
        let mut connections = self.connections.lock().await;
        // Drop dead connections, and blocked ones that no replica uses. Otherwise every connection
        // attempt during a broker resource alarm would leak a connection.
        let is_used = |shared: &Arc<PooledConnection>| Arc::strong_count(shared) > 1;
        connections.live.retain(|shared| shared.is_usable() && (shared.blocked().is_none() || is_used(shared)));
        // The reference count is the number of handles, plus one for this list.
        let has_room = |shared: &&Arc<PooledConnection>| {
            shared.blocked().is_none() && Arc::strong_count(shared) <= links_max(&shared.connection)
        };
        if let Some(shared) = connections.live.iter().find(has_room) {
            return Ok((Arc::clone(shared), false));
        }
        if let Some((at, error)) = &connections.failed
            && *at > requested_at
        {
            return Err(error.clone());
        }
        match self.endpoint.on_any_node(|node| self.endpoint.connect_to(node)).await {
            Ok((connection, node)) => {
                let (alarm, (timed_out, greeting)) = (BlockedMonitor::of(&connection).into(), Default::default());
                let endpoint = Arc::clone(&self.endpoint);
                let shared = Arc::new(PooledConnection { connection, endpoint, node, timed_out, alarm, greeting });
                connections.live.push(Arc::clone(&shared));
                connections.failed = None;
                Ok((shared, true))
            }
            Err(error) => {
                connections.failed = Some((Instant::now(), error.clone()));
                Err(error)
            }
        }
    }
}

fn links_max(connection: &Connection) -> usize {
    // A `channel_max` of 0 means unlimited.
    match usize::from(connection.configuration().channel_max()) {
        0 => LINKS_MAX,
        channels => (channels.saturating_sub(2) / CHANNELS_PER_LINK).clamp(1, LINKS_MAX),
    }
}

impl PooledConnection {
    fn is_usable(&self) -> bool {
        let is_alive = self.connection.status().connected() && !self.timed_out.load(Ordering::Relaxed);
        is_alive && self.node == self.endpoint.current()
    }

    fn blocked(&self) -> Option<String> {
        self.alarm.lock().unwrap_or_else(PoisonError::into_inner).reason(&self.connection)
    }

    /// Opens a channel while watching the connection's status, because a request made while lapin
    /// closes a broken connection may never complete.
    async fn probe(&self) -> Option<Channel> {
        let closed = async {
            while self.connection.status().connected() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            channel = self.connection.create_channel() => channel.ok(),
            () = closed => None,
        }
    }
}

impl ConnectionHandle {
    pub(super) fn channel(&mut self) -> BoxFuture<'static, Result<Channel, lapin::Error>> {
        let shared = Arc::clone(&self.shared);
        match self.probed.take() {
            Some(channel) => Box::pin(std::future::ready(Ok(channel))),
            None => Box::pin(async move { shared.connection.create_channel().await }),
        }
    }

    /// Returns the broker's product and version. The first call opens a second socket to read them,
    /// since lapin does not expose them.
    pub(super) async fn greeting(&self) -> Result<Greeting, BrokerError> {
        self.shared.greeting.get_or_try_init(|| self.shared.endpoint.greeting()).await.cloned()
    }

    /// Returns the broker's reason if it is blocking this connection. A blocked connection cannot
    /// be probed, so only heartbeats detect its failure.
    pub(super) fn blocked(&self) -> Option<String> {
        self.shared.blocked()
    }

    /// Marks the connection as dead, so that the pool no longer hands it out.
    pub(super) fn mark_dead(&self) {
        self.shared.timed_out.store(true, Ordering::Relaxed);
        self.leave_node();
    }

    /// Makes later links use another broker node than this connection's, if there is one.
    pub(super) fn leave_node(&self) {
        self.shared.endpoint.leave_node(self.shared.node);
    }

    pub(super) fn address(&self) -> BrokerAddress {
        self.shared.endpoint.nodes[self.shared.node].describe()
    }
}
