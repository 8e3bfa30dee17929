//! What a bus has beside the broker's queues: links, what they are to be told, and copies that are late.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dayfly_host::memory_broker::{Message, Route, Source};
use tokio::sync::Notify;

use super::{BusConfig, BusStats, Faults};
use crate::broker::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, BrokerError, Delivery, LinkEvent};
use crate::contract::{Frame, Receipt, Verdict};
use crate::world::{Chance, VirtualClock};

type Name = Arc<str>;
/// What the lock is around.
pub(super) type Queues = dayfly_host::memory_broker::Broker<Name, Bytes>;

/// Names a link; never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkId(u64);

/// A link that has its inbox.
struct LinkState {
    id: LinkId,
    wake: Arc<Notify>,
    /// Outcomes that it has not heard of.
    receipts: Vec<Receipt>,
}

pub(super) enum Clock {
    /// The time since the bus was made: a wall clock that jumps must not expire inboxes.
    Monotonic(Instant),
    Virtual(VirtualClock),
}

pub(super) struct State {
    clock: Clock,
    broker: Queues,
    faults: Faults,
    chance: Chance,
    links: BTreeMap<Name, LinkState>,
    /// Why links have ended that have not heard so.
    ended: BTreeMap<LinkId, BrokerError>,
    next_link: u64,
    /// Copies under way, by the time of their arrival and the order of their departure.
    delayed: BTreeMap<(Duration, u64), (Route<Name>, Message<Bytes>)>,
    next_departure: u64,
    stats: BusStats,
}

impl State {
    pub(super) fn new(clock: Clock, config: BusConfig) -> Self {
        Self {
            clock,
            broker: Queues::new(config),
            faults: Faults::default(),
            chance: Chance::new(0),
            links: BTreeMap::new(),
            ended: BTreeMap::new(),
            next_link: 0,
            delayed: BTreeMap::new(),
            next_departure: 0,
            stats: BusStats::default(),
        }
    }

    fn now(&self) -> Duration {
        match &self.clock {
            Clock::Monotonic(since) => since.elapsed(),
            Clock::Virtual(clock) => Duration::from_millis(clock.now_ms()),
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

    /// How many links serve `anyone`.
    pub(super) fn servers(&self) -> usize {
        self.broker.consumers(Source::Anyone)
    }

    /// All that the log has; none: there is no log. The bodies are shared.
    pub(super) fn read_log(&self) -> Option<Vec<Bytes>> {
        let log = &self.broker.log;
        (self.broker.bounds.log_bytes > 0).then(|| log.read(log.span()).cloned().collect())
    }

    pub(super) fn set_faults(&mut self, faults: Faults) {
        self.chance = Chance::new(faults.seed);
        self.faults = faults;
    }

    pub(super) fn inbox_load(&mut self, name: &str) -> Option<(usize, usize)> {
        self.broker.expire(self.now());
        let name = Name::from(name);
        let sizes = self.broker.inbox(&name)?.map(Message::size);
        Some(sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size)))
    }

    // Links.

    pub(super) fn connect(&mut self, name: &Name, retention: Duration, wake: Arc<Notify>) -> (LinkId, usize) {
        self.end(name, BrokerError::TakenOver);
        let now = self.now();
        let backlog = self.broker.attach(name, retention, now);
        self.broker.serve(name, Source::Combiner, true, now);
        let id = LinkId(self.next_link);
        self.next_link += 1;
        self.links.insert(Arc::clone(name), LinkState { id, wake, receipts: Vec::new() });
        (id, backlog)
    }

    /// Ends the link that has this inbox; whether there was one.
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

    /// Forgets a link, as if it had been cut.
    pub(super) fn disconnect(&mut self, id: LinkId, name: &str) {
        if self.has_inbox(id, name) {
            self.end(name, BrokerError::Unreachable("the broker connection was dropped".to_owned()));
        }
        self.ended.remove(&id);
    }

    /// Does something at the broker for a link that has its inbox.
    pub(super) fn act(&mut self, id: LinkId, name: &str, act: impl FnOnce(&mut Queues, Duration)) {
        if self.has_inbox(id, name) {
            let now = self.now();
            act(&mut self.broker, now);
            self.wake_ready();
        }
    }

    /// Wakes the links for which there is something.
    fn wake_ready(&mut self) {
        for link in self.broker.ready().iter().filter_map(|name| self.links.get(name)) {
            link.wake.notify_one();
        }
    }

    // What links do.

    pub(super) fn publish(&mut self, id: LinkId, name: &str, frames: Vec<Frame>) {
        // A broken link reports nothing: its replica counts what was under way as failed.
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
            // Whoever waits has to know until when.
            self.links.values().for_each(|link| link.wake.notify_one());
        }
    }

    fn publish_one(&mut self, frame: Frame) -> Verdict {
        let fails = self.chance.happens(self.faults.fail);
        if fails && !self.chance.happens(0.5) {
            return Verdict::Failed;
        }
        let now = self.now();
        let route = Route::from(&frame.route).map(Name::from);
        let expires = frame.ttl_ms.map(|ttl_ms| now + Duration::from_millis(ttl_ms.into()));
        let message = Message::new(Bytes::from(frame.body), expires);
        let verdict = self.broker.publish(&route, &message, now, |inbox| {
            let Faults { drop, duplicate, delay, delay_ms_max, .. } = self.faults;
            if self.chance.happens(drop) {
                return 0;
            }
            let copies = if self.chance.happens(duplicate) { 2 } else { 1 };
            if delay_ms_max == 0 || !self.chance.happens(delay) {
                return copies;
            }
            let due = now + Duration::from_millis(1 + self.chance.below(delay_ms_max));
            for _ in 0..copies {
                let to = inbox.map_or_else(|| route.clone(), |name| Route::One(Arc::clone(name)));
                self.delayed.insert((due, self.next_departure), (to, message.clone()));
                self.next_departure += 1;
            }
            0
        });
        if fails { Verdict::Failed } else { verdict.into() }
    }

    /// When the next delayed copy arrives.
    pub(super) fn next_due(&self) -> Option<Duration> {
        self.delayed.keys().next().map(|(due, _)| *due)
    }

    /// For how long to wait for it; none: nothing is under way, or somebody moves the clock and tells of it.
    pub(super) fn until_due(&self) -> Option<Duration> {
        let due = self.next_due().filter(|_| matches!(self.clock, Clock::Monotonic(_)));
        due.map(|due| due.saturating_sub(self.now()))
    }

    /// Lets delayed copies arrive whose time has come.
    pub(super) fn release_delayed(&mut self) {
        let now = self.now();
        while let Some(entry) = self.delayed.first_entry().filter(|entry| entry.key().0 <= now) {
            let (to, message) = entry.remove();
            // Its frame was confirmed long ago; that a full queue refuses it now is one more way to lose it.
            self.broker.publish(&to, &message, now, |_| 1);
        }
        self.wake_ready();
    }

    /// What a link hears next.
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
            // The first may be of any size.
            let bytes_max = if deliveries.is_empty() { usize::MAX } else { BATCH_BYTES_MAX.saturating_sub(bytes) };
            let Some(delivery) = self.broker.take(name, bytes_max, now) else { break };
            let dayfly_host::memory_broker::Delivery { tag, source, message } = delivery;
            bytes += message.body.len();
            deliveries.push(Delivery { tag, source, body: message.body, redelivered: message.redelivered });
        }
        self.stats.delivered_bytes += bytes as u64;
        (!deliveries.is_empty()).then_some(LinkEvent::Delivered(deliveries))
    }
}
