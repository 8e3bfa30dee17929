//! A pool of AMQP connections, each shared by the links of many replicas.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use dayfly_amqp::DeliveryLimit;
use futures_util::{FutureExt, Stream, StreamExt};
use lapin::{Channel, Connection};
use tokio::sync::{Mutex, OnceCell};
use tokio::time::{Instant, sleep, timeout};

use super::LINKS_MAX;
use super::endpoint::Endpoint;
use super::error::BrokerContext;
use crate::broker::{BrokerError, PROBE_MAX};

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
    /// Whether the cluster's shared queues were declared on this connection and have not been found
    /// missing since.
    declared: AtomicBool,
    /// Whether a request on this connection has timed out.
    timed_out: AtomicBool,
    alarm: std::sync::Mutex<BlockedMonitor>,
    /// The queue delivery limit that means "unlimited", which depends on the RabbitMQ version. It
    /// is cached per connection, because the broker may be upgraded between two connections.
    unlimited: OnceCell<DeliveryLimit>,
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
#[derive(Clone)]
pub(super) struct ConnectionHandle {
    shared: Arc<PooledConnection>,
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

/// A replica uses one channel per connection, and briefly a second one to check that the connection
/// is alive.
const CHANNELS_PER_LINK: usize = 2;

impl Pool {
    pub(super) fn new(endpoint: Arc<Endpoint>) -> Self {
        Self { endpoint, connections: Mutex::default() }
    }

    /// Returns the broker's reason if any connection in the pool is blocked.
    pub(super) async fn blocked(&self) -> Option<String> {
        self.connections.lock().await.live.iter().find_map(|shared| shared.blocked())
    }

    /// Returns a handle to a live connection. An existing connection may have died during a freeze,
    /// so it is probed first and replaced if it does not respond.
    pub(super) async fn take(&self) -> Result<ConnectionHandle, BrokerError> {
        loop {
            let (handle, fresh) = self.take_any().await?;
            if fresh || matches!(timeout(PROBE_MAX, handle.probe()).await, Ok(Ok(()))) {
                return Ok(handle);
            }
            if handle.blocked().is_none() {
                handle.mark_dead();
            }
        }
    }

    /// Like [`Pool::take`], but also returns the channel that proved an existing connection to be
    /// alive. Using it saves two round trips each time a replica wakes.
    pub(super) async fn take_probed(&self) -> Result<(ConnectionHandle, Option<Channel>), BrokerError> {
        loop {
            let (handle, fresh) = self.take_any().await?;
            if fresh {
                return Ok((handle, None));
            }
            if let Ok(Ok(channel)) = timeout(PROBE_MAX, handle.unless_closed(handle.channel())).await {
                return Ok((handle, Some(channel)));
            }
            if handle.blocked().is_none() {
                handle.mark_dead();
            }
        }
    }

    /// Returns a handle to a connection, and whether the connection is new. Blocked connections are
    /// skipped, because the broker reads no requests from them.
    async fn take_any(&self) -> Result<(ConnectionHandle, bool), BrokerError> {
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
            return Ok((ConnectionHandle { shared: Arc::clone(shared) }, false));
        }
        if let Some((at, error)) = &connections.failed
            && *at > requested_at
        {
            return Err(error.clone());
        }
        match self.endpoint.on_any_node(|node| self.endpoint.connect_to(node)).await {
            Ok((connection, node)) => {
                let (declared, timed_out) = (AtomicBool::new(false), AtomicBool::new(false));
                let (alarm, unlimited) = (BlockedMonitor::of(&connection).into(), OnceCell::new());
                let endpoint = Arc::clone(&self.endpoint);
                let shared =
                    Arc::new(PooledConnection { connection, endpoint, node, declared, timed_out, alarm, unlimited });
                connections.live.push(Arc::clone(&shared));
                connections.failed = None;
                Ok((ConnectionHandle { shared }, true))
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
}

impl ConnectionHandle {
    pub(super) async fn channel(&self) -> Result<Channel, BrokerError> {
        self.shared.connection.create_channel().await.broker_context(|| "opening a channel".to_owned())
    }

    /// Returns the channel from [`Pool::take_probed`], or else a new one.
    pub(super) async fn channel_or(&self, probed: Option<Channel>) -> Result<Channel, BrokerError> {
        match probed {
            Some(channel) => Ok(channel),
            None => self.channel().await,
        }
    }

    /// Returns the delivery limit that means "unlimited" on this broker. The first call opens a
    /// second socket to read the broker's version, which lapin does not expose.
    pub(super) async fn unlimited(&self, endpoint: &Endpoint) -> Result<DeliveryLimit, BrokerError> {
        let read = async || endpoint.greeting().await.map(|greeting| greeting.unlimited());
        self.shared.unlimited.get_or_try_init(read).await.copied()
    }

    /// Checks that the connection is alive by opening and closing a channel.
    pub(super) async fn probe(&self) -> Result<(), BrokerError> {
        let round_trip = async {
            let channel = self.channel().await?;
            let _ = channel.close(lapin::protocol::constants::REPLY_SUCCESS, "done".into()).await;
            Ok(())
        };
        self.unless_closed(round_trip).await
    }

    /// Runs a request while watching the connection's status, because a request made while lapin
    /// closes a broken connection may never complete.
    async fn unless_closed<T>(
        &self,
        round_trip: impl Future<Output = Result<T, BrokerError>>,
    ) -> Result<T, BrokerError> {
        let closed = async {
            while self.shared.connection.status().connected() {
                sleep(POLL_INTERVAL).await;
            }
            Err(BrokerError::Unreachable("the connection was closed".to_owned()))
        };
        tokio::select! {
            biased;
            outcome = round_trip => outcome,
            error = closed => error,
        }
    }

    /// Returns the broker's reason if it is blocking this connection. A blocked connection cannot
    /// be probed, so only heartbeats detect its failure.
    pub(super) fn blocked(&self) -> Option<String> {
        self.shared.blocked()
    }

    /// Waits until the broker blocks this connection, and returns the reason.
    pub(super) async fn until_blocked(&self) -> String {
        until_blocked(|| self.blocked()).await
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

    /// Returns the `host:port` of the connection's node.
    pub(super) fn address(&self) -> &str {
        &self.shared.endpoint.nodes[self.shared.node].address
    }

    /// Returns whether the cluster's shared queues must still be declared on this connection.
    pub(super) fn needs_declaring(&self) -> bool {
        !self.shared.declared.load(Ordering::Relaxed)
    }

    pub(super) fn note_declared(&self, declared: bool) {
        self.shared.declared.store(declared, Ordering::Relaxed);
    }
}
