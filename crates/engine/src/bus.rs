//! The default, in-process broker: `memory_broker` behind a mutex, with async connections and
//! optional fault injection.
//!
//! Every operation completes synchronously under one lock and queues its events for [`Link::next`].
//! With a virtual clock and a fixed fault seed, the bus is deterministic.

mod state;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::Notify;

use crate::broker::{
    Attachment, BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, BoxFuture, Broker, BrokerError, Link, LinkEvent, LogReader, Source,
};
use crate::contract::Frame;

pub use dayfly_common::memory_broker::MemoryBrokerLimits as BusConfig;
use state::{BusState, LinkId, Queues};

/// Fault injection settings for the in-process broker. Probabilities range from 0 to 1 and default
/// to 0.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Faults {
    /// Seed of the RNG. The same seed and the same calls produce the same faults.
    pub seed: u64,
    /// Probability that a copy of a confirmed frame is lost, as when an inbox overflows.
    pub drop: f64,
    /// Probability that a copy of a frame is delivered twice.
    pub duplicate: f64,
    /// Probability that a publish is reported as failed. Half of those frames are delivered anyway.
    pub fail: f64,
}

/// Statistics of the in-process broker since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BusStats {
    /// Number of messages dropped from full inboxes.
    pub dropped: u64,
    /// Number of inboxes deleted after being unused for the retention period.
    pub expired_inboxes: u64,
    /// Current number of messages in the broker log.
    pub log_messages: usize,
    /// Current size of the message bodies in the broker log, in bytes.
    pub log_bytes: usize,
}

/// The in-process broker of one cluster. Clones share the same state.
#[derive(Clone)]
pub struct Bus {
    state: Arc<Mutex<BusState>>,
}

fn lock(state: &Mutex<BusState>) -> MutexGuard<'_, BusState> {
    // Ignoring poisoning is safe, because no method can panic while the state is partly updated.
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Bus {
    /// Creates a bus with the given queue limits that uses the real clock.
    pub fn new(config: BusConfig) -> Self {
        // The time is monotonic, so that a wall clock jump cannot expire inboxes.
        let created = Instant::now();
        Self::with_clock(config, move || created.elapsed())
    }

    /// Creates a bus that reads the time from `clock`. Each call applies TTLs and inbox expiry.
    pub fn with_clock(config: BusConfig, clock: impl Fn() -> Duration + Send + 'static) -> Self {
        Self { state: Arc::new(Mutex::new(BusState::new(Box::new(clock), config))) }
    }

    /// Connects a replica, as a synchronous [`Broker::attach`].
    pub fn connect(&self, attachment: &Attachment) -> BusLink {
        let (name, wake) = (Arc::from(attachment.name.as_str()), Arc::new(Notify::new()));
        let retention = Duration::from_millis(attachment.retention_ms);
        let (id, backlog) = lock(&self.state).connect(&name, retention, Arc::clone(&wake));
        BusLink { state: Arc::clone(&self.state), id, wake, backlog, name }
    }

    /// Breaks the named replica's connection to simulate a network failure. Returns whether it was
    /// connected.
    pub fn cut(&self, name: &str) -> bool {
        lock(&self.state).end(name, BrokerError::Unreachable("the broker connection was cut".to_owned()))
    }

    /// Replaces the fault settings and reseeds the RNG.
    pub fn set_faults(&self, faults: Faults) {
        lock(&self.state).set_faults(faults);
    }

    /// Returns the current statistics.
    pub fn stats(&self) -> BusStats {
        lock(&self.state).stats()
    }

    /// Returns the number of messages and bytes queued in an inbox, or `None` if it does not exist.
    pub fn inbox_load(&self, name: &str) -> Option<(usize, usize)> {
        lock(&self.state).inbox_load(name)
    }
}

impl Broker for Bus {
    fn attach(&self, attachment: Attachment) -> BoxFuture<'_, Result<Box<dyn Link>, BrokerError>> {
        Box::pin(async move { Ok(Box::new(self.connect(&attachment)) as Box<dyn Link>) })
    }

    fn servers(&self) -> u32 {
        lock(&self.state).servers() as u32
    }

    fn read_log(&self) -> BoxFuture<'_, Result<Box<dyn LogReader>, BrokerError>> {
        Box::pin(async move {
            let read = lock(&self.state).read_log();
            match read {
                Some(rest) => Ok(Box::new(BusLogReader { rest: rest.into() }) as Box<dyn LogReader>),
                None => Err(BrokerError::Refused("the in-process broker has no broker log".to_owned())),
            }
        })
    }
}

/// Reads a snapshot of the log taken when the reader was opened. Message bodies are shared, not
/// copied.
struct BusLogReader {
    rest: VecDeque<Bytes>,
}

impl LogReader for BusLogReader {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Vec<Bytes>>, BrokerError>> {
        Box::pin(async move {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while let Some(body) = self.rest.front() {
                bytes += body.len();
                let full = batch.len() == BATCH_MESSAGES_MAX || bytes > BATCH_BYTES_MAX;
                if full && !batch.is_empty() {
                    break;
                }
                batch.extend(self.rest.pop_front());
            }
            Ok((!batch.is_empty()).then_some(batch))
        })
    }
}

/// A replica's connection to a [`Bus`].
pub struct BusLink {
    state: Arc<Mutex<BusState>>,
    id: LinkId,
    wake: Arc<Notify>,
    backlog: usize,
    name: Arc<str>,
}

impl BusLink {
    /// Returns the next event if one is ready, as a non-blocking [`Link::next`].
    pub fn try_next(&mut self) -> Option<LinkEvent> {
        lock(&self.state).next_event(self.id, &self.name)
    }
}

impl Link for BusLink {
    fn publish(&mut self, frames: Vec<Frame>) {
        lock(&self.state).publish(self.id, &self.name, frames);
    }

    fn serve_anyone(&mut self, serve: bool) {
        let serve_anyone = |broker: &mut Queues, now| broker.serve(&self.name, Source::Anyone, serve, now);
        lock(&self.state).act(self.id, &self.name, serve_anyone);
    }

    fn next(&mut self) -> BoxFuture<'_, LinkEvent> {
        Box::pin(async move {
            loop {
                if let Some(event) = self.try_next() {
                    return event;
                }
                // `notify_one` stores a permit, so an event that arrives between the check above
                // and the wait below is not missed.
                self.wake.notified().await;
            }
        })
    }

    fn backlog(&self) -> usize {
        self.backlog
    }

    fn acknowledge(&mut self, tags: &[u64]) {
        let acknowledge = |broker: &mut Queues, now| broker.acknowledge(&self.name, tags, now);
        lock(&self.state).act(self.id, &self.name, acknowledge);
    }

    fn detach(self: Box<Self>) -> BoxFuture<'static, ()> {
        // Publishing is synchronous, so there is nothing to flush before dropping the link.
        Box::pin(async move { drop(self) })
    }

    fn retire(self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            lock(&self.state).act(self.id, &self.name, |broker, now| broker.delete(&self.name, now));
        })
    }
}

impl Drop for BusLink {
    fn drop(&mut self) {
        lock(&self.state).disconnect(self.id, &self.name);
    }
}
