//! The in-process broker: `memory_broker` behind a lock, with links that wait and faults on demand. It is the default.
//!
//! Everything happens at once and under one lock; what a link has to hear is put where [`Link::next`] finds it. With a
//! virtual clock and a seed for the faults, what it does follows from the calls made.

mod state;

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::Notify;

use crate::broker::{
    Attachment, BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, BoxFuture, Broker, BrokerError, Link, LinkEvent, LogReader, Source,
};
use crate::contract::Frame;
use crate::world::VirtualClock;

pub use dayfly_host::memory_broker::Bounds as BusConfig;
use state::{Clock, LinkId, Queues, State};

/// What goes wrong on a bus, by chance. Probabilities, each from 0 to 1; all are 0 by default.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Faults {
    /// From which chance is drawn: the same seed and the same calls give the same faults.
    pub seed: u64,
    /// That a copy is lost after the broker confirmed the frame, as a full inbox loses it.
    pub drop: f64,
    /// That a copy is delivered twice.
    pub duplicate: f64,
    /// That a copy is delayed, and so overtaken by others.
    pub delay: f64,
    /// By how many milliseconds at most a delayed copy is.
    pub delay_ms_max: u64,
    /// That publishing a frame is reported failed; half of those arrive all the same.
    pub fail: f64,
}

/// What a bus has done since it was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BusStats {
    /// Inboxes that there are now.
    pub inboxes: usize,
    /// Frames that were published.
    pub published: u64,
    /// Bytes of them.
    pub published_bytes: u64,
    /// Messages that were delivered, repetitions included.
    pub delivered: u64,
    /// Bytes of them.
    pub delivered_bytes: u64,
    /// Messages that full inboxes dropped.
    pub dropped: u64,
    /// Inboxes that vanished because nobody used them for the retention.
    pub expired_inboxes: u64,
    /// Frames that were reported unroutable.
    pub unroutable: u64,
    /// Frames that were reported failed.
    pub failed: u64,
    /// Messages that the log holds now.
    pub log_messages: usize,
    /// Bytes of their bodies.
    pub log_bytes: usize,
}

/// The in-process broker of one cluster. Clones are the same bus.
#[derive(Clone)]
pub struct Bus {
    state: Arc<Mutex<State>>,
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    // No call leaves the state half changed where it could panic, so a poisoned lock guards a sound state.
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl fmt::Debug for Bus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bus").field("stats", &self.stats()).finish_non_exhaustive()
    }
}

impl Bus {
    /// A bus with these bounds, on the real clock.
    pub fn new(config: BusConfig) -> Self {
        Self::on(Clock::Monotonic(Instant::now()), config)
    }

    /// A bus on a virtual clock. After the clock has moved, [`Bus::poll`] lets delayed messages arrive; times to live
    /// and expiries are looked at by whatever call comes next.
    pub fn with_clock(config: BusConfig, clock: VirtualClock) -> Self {
        Self::on(Clock::Virtual(clock), config)
    }

    fn on(clock: Clock, config: BusConfig) -> Self {
        Self { state: Arc::new(Mutex::new(State::new(clock, config))) }
    }

    /// Connects a replica, as [`Broker::attach`] does, without waiting.
    pub fn connect(&self, attachment: &Attachment) -> BusLink {
        let (name, wake) = (Arc::from(attachment.name.as_str()), Arc::new(Notify::new()));
        let retention = Duration::from_millis(attachment.retention_ms);
        let (id, backlog) = lock(&self.state).connect(&name, retention, Arc::clone(&wake));
        BusLink { state: Arc::clone(&self.state), id, wake, backlog, name }
    }

    /// Lets everything arrive that is due. Needed with a virtual clock only.
    pub fn poll(&self) {
        lock(&self.state).release_delayed();
    }

    /// When the next delayed message is due, in the clock's milliseconds.
    pub fn next_due_ms(&self) -> Option<u64> {
        let due = lock(&self.state).next_due()?;
        u64::try_from(due.as_millis()).ok()
    }

    /// Breaks the link of the replica of this name, as a network does; whether there was one.
    pub fn cut(&self, name: &str) -> bool {
        lock(&self.state).end(name, BrokerError::Unreachable("the broker connection was cut".to_owned()))
    }

    /// Changes what goes wrong from now on; the seed begins anew.
    pub fn set_faults(&self, faults: Faults) {
        lock(&self.state).set_faults(faults);
    }

    /// What the bus has done.
    pub fn stats(&self) -> BusStats {
        lock(&self.state).stats()
    }

    /// How many messages and bytes wait in this inbox; `None` if there is no such inbox.
    pub fn inbox_load(&self, name: &str) -> Option<(usize, usize)> {
        lock(&self.state).inbox_load(name)
    }
}

impl Broker for Bus {
    fn attach(&self, attachment: Attachment) -> BoxFuture<'_, Result<Box<dyn Link>, BrokerError>> {
        Box::pin(async move { Ok(Box::new(self.connect(&attachment)) as Box<dyn Link>) })
    }

    fn servers(&self) -> BoxFuture<'_, Option<usize>> {
        Box::pin(std::future::ready(Some(lock(&self.state).servers())))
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

/// Reads the log as it stood when it was opened; bodies are shared with it.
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
    state: Arc<Mutex<State>>,
    id: LinkId,
    wake: Arc<Notify>,
    backlog: usize,
    name: Arc<str>,
}

impl fmt::Debug for BusLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BusLink").field("name", &self.name).finish_non_exhaustive()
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
                // Whoever has something for this link leaves a permit, so nothing is missed between the look and the
                // wait.
                let until_due = lock(&self.state).until_due();
                tokio::select! {
                    () = self.wake.notified() => {}
                    () = tokio::time::sleep(until_due.unwrap_or_default()), if until_due.is_some() => {}
                }
            }
        })
    }

    fn try_next(&mut self) -> Option<LinkEvent> {
        lock(&self.state).next_event(self.id, &self.name)
    }

    fn backlog(&self) -> usize {
        self.backlog
    }

    fn acknowledge(&mut self, tags: &[u64]) {
        let acknowledge = |broker: &mut Queues, now| broker.acknowledge(&self.name, tags, now);
        lock(&self.state).act(self.id, &self.name, acknowledge);
    }

    fn detach(self: Box<Self>) -> BoxFuture<'static, ()> {
        // What was published has arrived, and dropping the link does the rest.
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
