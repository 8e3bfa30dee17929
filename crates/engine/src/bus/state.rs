//! The state behind the in-process broker's lock: queues, connections with their pending events,
//! and delayed messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dayfly_common::memory_broker::{QueuedMessage, Route, Source};
use tokio::sync::Notify;

use super::{BusConfig, BusStats, Faults};
use crate::broker::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, BrokerError, Delivery, LinkEvent};
use crate::contract::{Frame, Receipt, Verdict};
use crate::world::{Rng, VirtualClock};

type Name = Arc<str>;
/// The in-memory broker's queues, keyed by replica name.
pub(super) type Queues = dayfly_common::memory_broker::MemoryBroker<Name, Bytes>;

/// Identifies a connection. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkId(u64);

/// The connection that currently owns an inbox.
struct BusConnection {
    id: LinkId,
    wake: Arc<Notify>,
    /// Publish outcomes not yet returned to the replica.
    receipts: Vec<Receipt>,
}

pub(super) enum BusClock {
    /// Monotonic time since the bus was created, so that a wall clock jump cannot expire inboxes.
    Monotonic(Instant),
    Virtual(VirtualClock),
}

pub(super) struct BusState {
    clock: BusClock,
    broker: Queues,
    faults: Faults,
    rng: Rng,
    links: BTreeMap<Name, BusConnection>,
    /// Errors of closed connections, kept until each has been reported to its replica.
    ended: BTreeMap<LinkId, BrokerError>,
    next_link: u64,
    /// Delayed messages, keyed by due time and then by publish order.
    delayed: BTreeMap<(Duration, u64), (Route<Name>, QueuedMessage<Bytes>)>,
    next_sequence: u64,
    stats: BusStats,
}

impl BusState {
    pub(super) fn new(clock: BusClock, config: BusConfig) -> Self {
        Self {
            clock,
            broker: Queues::new(config),
            faults: Faults::default(),
            rng: Rng::new(0),
            links: BTreeMap::new(),
            ended: BTreeMap::new(),
            next_link: 0,
            delayed: BTreeMap::new(),
            next_sequence: 0,
            stats: BusStats::default(),
        }
    }

    fn now(&self) -> Duration {
        match &self.clock {
            BusClock::Monotonic(since) => since.elapsed(),
            BusClock::Virtual(clock) => Duration::from_millis(clock.now_ms()),
        }
    }

    pub(super) fn stats(&self) -> BusStats {
        let counts = self.broker.counts();
        BusStats {
            inboxes: self.broker.inboxes(),
            delivered: counts.delivered,
            dropped: counts.dropped,
            expired_inboxes: counts.expired_inboxes,
            log_messages: self.broker.log.span().len(),
            log_bytes: self.broker.log.body_bytes(),
            ..self.stats
        }
    }

    /// Returns the number of consumers of the shared `anyone` queue, which holds requests that any
    /// replica may serve.
    pub(super) fn servers(&self) -> usize {
        self.broker.consumers(Source::Anyone)
    }

    /// Returns all messages in the broker log without copying their bodies, or `None` if there is
    /// no log.
    pub(super) fn read_log(&self) -> Option<Vec<Bytes>> {
        let log = &self.broker.log;
        (self.broker.bounds.log_bytes > 0).then(|| log.read(log.span()).cloned().collect())
    }

    pub(super) fn set_faults(&mut self, faults: Faults) {
        self.rng = Rng::new(faults.seed);
        self.faults = faults;
    }

    pub(super) fn inbox_load(&mut self, name: &str) -> Option<(usize, usize)> {
        self.broker.expire(self.now());
        let name = Name::from(name);
        let sizes = self.broker.inbox(&name)?.map(QueuedMessage::size);
        Some(sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size)))
    }

    // Connection management.

    pub(super) fn connect(&mut self, name: &Name, retention: Duration, wake: Arc<Notify>) -> (LinkId, usize) {
        self.end(name, BrokerError::TakenOver);
        let now = self.now();
        let backlog = self.broker.attach(name, retention, now);
        self.broker.serve(name, Source::Combiner, true, now);
        let id = LinkId(self.next_link);
        self.next_link += 1;
        self.links.insert(Arc::clone(name), BusConnection { id, wake, receipts: Vec::new() });
        (id, backlog)
    }

    /// Closes the connection that owns the named inbox. Returns whether there was one.
    pub(super) fn end(&mut self, name: &str, error: BrokerError) -> bool {
        let Some((name, link)) = self.links.remove_entry(name) else { return false };
        link.wake.notify_one();
        self.ended.insert(link.id, error);
        self.broker.detach(&name, self.now());
        self.wake_ready();
        true
    }

    fn has_inbox(&self, id: LinkId, name: &str) -> bool {
        self.links.get(name).is_some_and(|link| link.id == id)
    }

    /// Removes all state of a connection that was dropped.
    pub(super) fn disconnect(&mut self, id: LinkId, name: &str) {
        if self.has_inbox(id, name) {
            self.end(name, BrokerError::Unreachable("the broker connection was dropped".to_owned()));
        }
        self.ended.remove(&id);
    }

    /// Runs `act` on the queues, provided that this connection still owns its inbox.
    pub(super) fn act(&mut self, id: LinkId, name: &str, act: impl FnOnce(&mut Queues, Duration)) {
        if self.has_inbox(id, name) {
            let now = self.now();
            act(&mut self.broker, now);
            self.wake_ready();
        }
    }

    /// Wakes the connections that have messages to consume.
    fn wake_ready(&mut self) {
        for link in self.broker.ready().iter().filter_map(|name| self.links.get(name)) {
            link.wake.notify_one();
        }
    }

    // Publishing and delivery.

    pub(super) fn publish(&mut self, id: LinkId, name: &str, frames: Vec<Frame>) {
        // A broken connection reports no outcomes. Its replica treats frames in flight as failed.
        if !self.has_inbox(id, name) {
            return;
        }
        self.release_delayed();
        let mut receipts = Vec::with_capacity(frames.len());
        for frame in frames {
            self.stats.published += 1;
            self.stats.published_bytes += frame.body.len() as u64;
            let receipt = Receipt { id: frame.id, verdict: self.publish_one(frame) };
            self.stats.unroutable += u64::from(receipt.verdict == Verdict::Unroutable);
            self.stats.failed += u64::from(receipt.verdict == Verdict::Failed);
            receipts.push(receipt);
        }
        if let Some(link) = self.links.get_mut(name) {
            link.receipts.append(&mut receipts);
            link.wake.notify_one();
        }
        self.wake_ready();
        if !self.delayed.is_empty() {
            // Wake all connections so that they reset their timers for the delayed messages.
            self.links.values().for_each(|link| link.wake.notify_one());
        }
    }

    fn publish_one(&mut self, frame: Frame) -> Verdict {
        let fails = self.rng.happens(self.faults.fail);
        if fails && !self.rng.happens(0.5) {
            return Verdict::Failed;
        }
        let now = self.now();
        let route = Route::from(&frame.route).map(Name::from);
        let expires = frame.ttl_ms.map(|ttl_ms| now + Duration::from_millis(ttl_ms.into()));
        let message = QueuedMessage::new(Bytes::from(frame.body), expires);
        let outcome = self.broker.publish(&route, &message, now, |inbox| {
            let Faults { drop, duplicate, delay, delay_ms_max, .. } = self.faults;
            if self.rng.happens(drop) {
                return 0;
            }
            let copies = if self.rng.happens(duplicate) { 2 } else { 1 };
            if delay_ms_max == 0 || !self.rng.happens(delay) {
                return copies;
            }
            let due = now + Duration::from_millis(1 + self.rng.below(delay_ms_max));
            for _ in 0..copies {
                let to = inbox.map_or_else(|| route.clone(), |name| Route::One(Arc::clone(name)));
                self.delayed.insert((due, self.next_sequence), (to, message.clone()));
                self.next_sequence += 1;
            }
            0
        });
        if fails { Verdict::Failed } else { outcome.into() }
    }

    /// Returns the time at which the next delayed message is due.
    pub(super) fn next_due(&self) -> Option<Duration> {
        self.delayed.keys().next().map(|(due, _)| *due)
    }

    /// Returns the time until the next delayed message is due. Returns `None` if there is none, or
    /// if the clock is virtual and the caller polls explicitly.
    pub(super) fn until_due(&self) -> Option<Duration> {
        let due = self.next_due().filter(|_| matches!(self.clock, BusClock::Monotonic(_)));
        due.map(|due| due.saturating_sub(self.now()))
    }

    /// Enqueues the delayed messages that are due.
    pub(super) fn release_delayed(&mut self) {
        let now = self.now();
        while let Some(entry) = self.delayed.first_entry().filter(|entry| entry.key().0 <= now) {
            let (to, message) = entry.remove();
            // Ignore the outcome. The publisher already has its confirm for this delayed frame, so
            // a rejection by a full queue acts like any other simulated message loss.
            self.broker.publish(&to, &message, now, |_| 1);
        }
        self.wake_ready();
    }

    /// Returns the next pending event of a connection, if any.
    pub(super) fn next_event(&mut self, id: LinkId, name: &Name) -> Option<LinkEvent> {
        if let Some(error) = self.ended.remove(&id) {
            return Some(LinkEvent::Broken(error));
        }
        self.release_delayed();
        let now = self.now();
        let link = self.links.get_mut(name).filter(|link| link.id == id)?;
        if !link.receipts.is_empty() {
            return Some(LinkEvent::Settled(std::mem::take(&mut link.receipts)));
        }
        let mut deliveries = Vec::new();
        let mut bytes = 0;
        while deliveries.len() < BATCH_MESSAGES_MAX {
            // The first message of a batch is exempt from the size limit.
            let bytes_max = if deliveries.is_empty() { usize::MAX } else { BATCH_BYTES_MAX.saturating_sub(bytes) };
            let Some(delivery) = self.broker.take(name, bytes_max, now) else { break };
            let dayfly_common::memory_broker::MemoryDelivery { tag, source, message } = delivery;
            bytes += message.body.len();
            deliveries.push(Delivery { tag, source, body: message.body, redelivered: message.redelivered });
        }
        self.stats.delivered_bytes += bytes as u64;
        (!deliveries.is_empty()).then_some(LinkEvent::Delivered(deliveries))
    }
}
