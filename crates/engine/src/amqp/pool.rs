//! Connections, each shared by many links.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use dayfly_amqp::DeliveryLimit;
use futures_util::{FutureExt, Stream, StreamExt};
use lapin::{Channel, Connection};
use tokio::sync::{Mutex, OnceCell};
use tokio::time::{Instant, sleep, timeout};

use super::endpoint::Endpoint;
use super::refusal::Refused;
use super::{LINKS_MAX, greeting};
use crate::broker::{BrokerError, PROBE_MAX};

/// Connections to a broker that are used alike.
pub(super) struct Pool {
    endpoint: Arc<Endpoint>,
    /// Held while a connection is made, so that those who need one at once share it.
    connections: Mutex<Connections>,
}

#[derive(Default)]
struct Connections {
    live: Vec<Arc<Shared>>,
    /// The last attempt that failed. Who was waiting for it has the same answer.
    failed: Option<(Instant, BrokerError)>,
}

struct Shared {
    connection: Connection,
    /// What the cluster shares has been declared over it, and has not been seen to be missing since.
    declared: AtomicBool,
    /// It did not answer when it should have.
    distrusted: AtomicBool,
    alarm: std::sync::Mutex<Alarm>,
    /// Cached per connection, because the broker may be upgraded between two connections.
    unlimited: OnceCell<DeliveryLimit>,
}

/// Why the broker takes no messages over a connection, while it does not.
pub(super) struct Alarm {
    events: Pin<Box<dyn Stream<Item = lapin::Event> + Send>>,
    reason: String,
}

impl Alarm {
    pub(super) fn of(connection: &Connection) -> Self {
        Self { events: Box::pin(connection.events_listener()), reason: String::new() }
    }

    /// The broker's reason; none while it takes messages.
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

/// A link's place on a connection.
#[derive(Clone)]
pub(super) struct Seat {
    shared: Arc<Shared>,
}

/// How often it is looked whether the broker has begun to take no messages.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Waits until there is a reason why the broker takes no messages.
pub(super) async fn until_blocked(mut reason: impl FnMut() -> Option<String>) -> String {
    loop {
        if let Some(reason) = reason() {
            return reason;
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Each link has one channel on a connection; a second one is there for a moment while the connection is probed.
const CHANNELS_PER_LINK: usize = 2;

impl Pool {
    pub(super) fn new(endpoint: Arc<Endpoint>) -> Self {
        Self { endpoint, connections: Mutex::default() }
    }

    /// Why the broker takes no messages over one of the connections, if it does not.
    pub(super) async fn blocked(&self) -> Option<String> {
        self.connections.lock().await.live.iter().find_map(|shared| shared.blocked())
    }

    /// A place on a connection that has just shown that it lives. One that was made earlier may have died unnoticed, in a
    /// freeze; then a new one takes its place.
    pub(super) async fn take(&self) -> Result<Seat, BrokerError> {
        loop {
            let (seat, fresh) = self.take_any().await?;
            if fresh || matches!(timeout(PROBE_MAX, seat.probe()).await, Ok(Ok(()))) {
                return Ok(seat);
            }
            if seat.blocked().is_none() {
                seat.distrust();
            }
        }
    }

    /// A place on a connection, and whether that was made just now. While the broker takes no messages over a connection
    /// nothing at all can be asked over it, so that has no room.
    async fn take_any(&self) -> Result<(Seat, bool), BrokerError> {
        let asked = Instant::now();
        let mut connections = self.connections.lock().await;
        // One that is blocked and that nobody uses closes once it can: else each attempt would leave another.
        let is_used = |shared: &Arc<Shared>| Arc::strong_count(shared) > 1;
        connections.live.retain(|shared| shared.is_trusted() && (shared.blocked().is_none() || is_used(shared)));
        // Each seat holds its connection once, and this list does.
        let has_room = |shared: &&Arc<Shared>| {
            shared.blocked().is_none() && Arc::strong_count(shared) <= links_max(&shared.connection)
        };
        if let Some(shared) = connections.live.iter().find(has_room) {
            return Ok((Seat { shared: Arc::clone(shared) }, false));
        }
        if let Some((at, error)) = &connections.failed
            && *at > asked
        {
            return Err(error.clone());
        }
        match self.endpoint.connect().await {
            Ok(connection) => {
                let (declared, distrusted) = (AtomicBool::new(false), AtomicBool::new(false));
                let (alarm, unlimited) = (Alarm::of(&connection).into(), OnceCell::new());
                let shared = Arc::new(Shared { connection, declared, distrusted, alarm, unlimited });
                connections.live.push(Arc::clone(&shared));
                connections.failed = None;
                Ok((Seat { shared }, true))
            }
            Err(error) => {
                connections.failed = Some((Instant::now(), error.clone()));
                Err(error)
            }
        }
    }
}

fn links_max(connection: &Connection) -> usize {
    // 0: the broker sets no bound.
    match usize::from(connection.configuration().channel_max()) {
        0 => LINKS_MAX,
        channels => (channels.saturating_sub(2) / CHANNELS_PER_LINK).clamp(1, LINKS_MAX),
    }
}

impl Shared {
    fn is_trusted(&self) -> bool {
        self.connection.status().connected() && !self.distrusted.load(Ordering::Relaxed)
    }

    fn blocked(&self) -> Option<String> {
        self.alarm.lock().unwrap_or_else(PoisonError::into_inner).reason(&self.connection)
    }
}

impl Seat {
    pub(super) async fn channel(&self) -> Result<Channel, BrokerError> {
        self.shared.connection.create_channel().await.refused(|| "opening a channel".to_owned())
    }

    /// Returns the delivery limit that means "unlimited" on this broker. The first call opens a
    /// second socket to read the broker's version, which lapin does not expose.
    pub(super) async fn unlimited(&self, endpoint: &Endpoint) -> Result<DeliveryLimit, BrokerError> {
        let read = async || greeting::read(endpoint).await.map(|greeting| greeting.unlimited());
        self.shared.unlimited.get_or_try_init(read).await.copied()
    }

    /// Makes the broker answer.
    pub(super) async fn probe(&self) -> Result<(), BrokerError> {
        let round_trip = async {
            let channel = self.channel().await?;
            let _ = channel.close(lapin::protocol::constants::REPLY_SUCCESS, "done".into()).await;
            Ok(())
        };
        // A request that is made while lapin closes a broken connection may never complete.
        let closed = async {
            while self.shared.connection.status().connected() {
                sleep(LOOK_EVERY).await;
            }
            Err(BrokerError::Unreachable("the connection was closed".to_owned()))
        };
        tokio::select! {
            biased;
            outcome = round_trip => outcome,
            error = closed => error,
        }
    }

    /// Why the broker takes no messages over the connection, if it does not. Nothing can be asked over it meanwhile, not even
    /// a sign of life, which is for the heartbeats to miss.
    pub(super) fn blocked(&self) -> Option<String> {
        self.shared.blocked()
    }

    /// Waits until that is so.
    pub(super) async fn until_blocked(&self) -> String {
        until_blocked(|| self.blocked()).await
    }

    /// Takes the connection for dead: nobody is given a place on it from now on.
    pub(super) fn distrust(&self) {
        self.shared.distrusted.store(true, Ordering::Relaxed);
    }

    /// Whether what the cluster shares has still to be declared.
    pub(super) fn needs_declaring(&self) -> bool {
        !self.shared.declared.load(Ordering::Relaxed)
    }

    pub(super) fn note_declared(&self, declared: bool) {
        self.shared.declared.store(declared, Ordering::Relaxed);
    }
}
