//! The state behind the in-process broker's lock: queues, and connections with their pending
//! events.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dayfly_common::memory_broker::{QueuedMessage, Route, Source};
use tokio::sync::Notify;

use super::{BusConfig, BusStats, Faults};
use crate::broker::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, BrokerError, Delivery, LinkEvent};
use crate::contract::{Frame, Receipt, Verdict};
use crate::world::Rng;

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

type BusClock = Box<dyn Fn() -> Duration + Send>;

pub(super) struct BusState {
    clock: BusClock,
    broker: Queues,
    faults: Faults,
    rng: Rng,
    links: BTreeMap<Name, BusConnection>,
    /// Errors of closed connections, kept until each has been reported to its replica.
    ended: BTreeMap<LinkId, BrokerError>,
    next_link: u64,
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
        }
    }

    fn now(&self) -> Duration {
        (self.clock)()
    }

    pub(super) fn stats(&self) -> BusStats {
        let counts = self.broker.counts();
        BusStats {
            dropped: counts.dropped,
            expired_inboxes: counts.expired_inboxes,
            log_messages: self.broker.log.span().len(),
            log_bytes: self.broker.log.body_bytes(),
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
        let mut receipts = frames.into_iter().map(|it| Receipt { id: it.id, verdict: self.publish_one(it) }).collect();
        if let Some(link) = self.links.get_mut(name) {
            link.receipts.append(&mut receipts);
            link.wake.notify_one();
        }
        self.wake_ready();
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
        let copies = |_: Option<&Name>| match self.rng.happens(self.faults.drop) {
            true => 0,
            false => 1 + usize::from(self.rng.happens(self.faults.duplicate)),
        };
        let outcome = self.broker.publish(&route, &message, now, copies);
        if fails { Verdict::Failed } else { outcome.into() }
    }

    /// Returns the next pending event of a connection, if any.
    pub(super) fn next_event(&mut self, id: LinkId, name: &Name) -> Option<LinkEvent> {
        if let Some(error) = self.ended.remove(&id) {
            return Some(LinkEvent::Broken(error));
        }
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
        (!deliveries.is_empty()).then_some(LinkEvent::Delivered(deliveries))
    }
}
