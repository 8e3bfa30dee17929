//! The in-memory broker's state machine: routing, consumers, acknowledgements and inbox expiry.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeBounds;
use std::time::Duration;

use dayfly_amqp::{BrokerOutcome, Route, Source};

use crate::memory_broker::queue::MemoryQueue;
use crate::memory_broker::{MemoryBrokerLimits, MemoryLog, QueuedMessage};

/// A message that the in-memory broker delivered to a replica.
#[derive(Clone, Debug)]
pub struct MemoryDelivery<B> {
    /// The unique tag with which the message is acknowledged.
    pub tag: u64,
    /// The queue that the message came from.
    pub source: Source,
    /// The published message.
    pub message: QueuedMessage<B>,
}

/// Message counters. A published message yields one copy per destination queue. Each copy is still
/// queued, is awaiting acknowledgement, or is counted in `acknowledged`, `expired`, `dropped` or
/// `vanished`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageCounts {
    /// Message copies that were enqueued.
    pub copies: u64,
    /// Deliveries, including redeliveries.
    pub delivered: u64,
    /// Copies that a replica acknowledged.
    pub acknowledged: u64,
    /// Copies that were discarded because their TTL passed.
    pub expired: u64,
    /// Message copies that were dropped because a replica's queue was full.
    pub dropped: u64,
    /// Copies that were in an inbox when it expired or was deleted.
    pub vanished: u64,
    /// Replica queues (inboxes) that were deleted because they had no consumer for longer than
    /// their expiry time.
    pub expired_inboxes: u64,
}

/// The three queues that a replica consumes, indexed by `Source as usize`: its own inbox, and two
/// queues that all replicas share.
const SOURCES: [Source; 3] = [Source::Inbox, Source::Anyone, Source::Combiner];

/// One replica's consumer state for one queue.
struct ConsumerState<B> {
    /// Messages of a shared queue that are assigned to this replica but not delivered yet.
    assigned: MemoryQueue<B>,
    /// Delivered but unacknowledged messages, by tag.
    taken: BTreeMap<u64, QueuedMessage<B>>,
    /// Whether the replica currently consumes this shared queue.
    serves: bool,
}

impl<B> Default for ConsumerState<B> {
    fn default() -> Self {
        Self { assigned: MemoryQueue::default(), taken: BTreeMap::new(), serves: false }
    }
}

struct MemoryInbox<B> {
    queue: MemoryQueue<B>,
    retention: Duration,
    /// The replica's consumer state for each of [`SOURCES`], or `None` while it is detached.
    consumer: Option<[ConsumerState<B>; 3]>,
    /// When the replica last detached. Only meaningful while `consumer` is `None`.
    unused_since: Duration,
}

impl<B> MemoryInbox<B> {
    /// Returns when the inbox expires, or `None` while it has a consumer.
    fn expires(&self) -> Option<Duration> {
        self.consumer.is_none().then(|| self.unused_since.saturating_add(self.retention))
    }
}

/// A queue that several replicas consume.
struct SharedQueue<N, B> {
    queue: MemoryQueue<B>,
    /// The consumers in round-robin order. The first receives the next message.
    consumers: VecDeque<N>,
}

/// The in-memory broker of one cluster. `N` is the replica name type and `B` the body type. The
/// `now` arguments must be monotonic, and may use any epoch.
pub struct MemoryBroker<N, B> {
    /// The limits. They may be changed at any time, and apply to later operations.
    pub bounds: MemoryBrokerLimits,
    /// The log that retains broadcasts for replay. It stays empty if it is disabled.
    pub log: MemoryLog<B>,
    inboxes: BTreeMap<N, MemoryInbox<B>>,
    /// The two queues that replicas share: `anyone`, which delivers round-robin, and `combiner`,
    /// which delivers only to its first consumer.
    shared: BTreeMap<Source, SharedQueue<N, B>>,
    /// A lower bound on the next inbox expiry, which avoids scanning all inboxes on each call.
    next_expiry: Duration,
    ready: Vec<N>,
    counts: MessageCounts,
}

impl<N: Clone + Ord, B: AsRef<[u8]> + Clone> MemoryBroker<N, B> {
    /// Creates a broker without inboxes.
    pub fn new(bounds: MemoryBrokerLimits) -> Self {
        let shared = || SharedQueue { queue: MemoryQueue::default(), consumers: VecDeque::new() };
        Self {
            bounds,
            log: MemoryLog::default(),
            inboxes: BTreeMap::new(),
            shared: BTreeMap::from([(Source::Anyone, shared()), (Source::Combiner, shared())]),
            next_expiry: Duration::MAX,
            ready: Vec::new(),
            counts: MessageCounts::default(),
        }
    }

    /// Declares a replica's inbox if necessary and starts consuming it. Returns the number of
    /// queued messages. To take over an inbox, first [detach](Self::detach) its previous consumer.
    pub fn attach(&mut self, name: &N, retention: Duration, now: Duration) -> usize {
        self.expire(now);
        let inbox = self.inboxes.entry(name.clone()).or_insert_with(|| MemoryInbox {
            queue: MemoryQueue::default(),
            retention,
            consumer: None,
            unused_since: now,
        });
        inbox.consumer.get_or_insert_default();
        self.counts.expired += inbox.queue.expire(now);
        if inbox.queue.len() > 0 {
            self.ready.push(name.clone());
        }
        inbox.queue.len()
    }

    /// Disconnects a replica, if it is attached, and requeues its unacknowledged messages at their
    /// original positions.
    pub fn detach(&mut self, name: &N, now: Duration) {
        let Some(inbox) = self.inboxes.get_mut(name) else { return };
        let Some(consumer) = inbox.consumer.take() else { return };
        inbox.unused_since = now;
        self.next_expiry = self.next_expiry.min(now.saturating_add(inbox.retention));
        for (source, state) in SOURCES.into_iter().zip(consumer) {
            let queue = match self.shared.get_mut(&source) {
                None => &mut inbox.queue,
                Some(shared) => {
                    shared.consumers.retain(|other| other != name);
                    &mut shared.queue
                }
            };
            let taken = state.taken.into_values().map(|message| QueuedMessage { redelivered: true, ..message });
            taken.chain(state.assigned.into_messages()).for_each(|message| queue.put(message));
        }
        self.counts.dropped += inbox.queue.trim(self.bounds.inbox_bytes);
        self.assign(Source::Anyone, now);
        self.assign(Source::Combiner, now);
    }

    /// Disconnects a replica and deletes its inbox.
    pub fn delete(&mut self, name: &N, now: Duration) {
        self.detach(name, now);
        let inbox = self.inboxes.remove(name);
        self.counts.vanished += inbox.map_or(0, |inbox| inbox.queue.len() as u64);
    }

    /// Subscribes a connected replica to the shared queue `source`, or unsubscribes it if `serves`
    /// is false. Messages already delivered to the replica stay unacknowledged.
    pub fn serve(&mut self, name: &N, source: Source, serves: bool, now: Duration) {
        let consumer = self.inboxes.get_mut(name).and_then(|inbox| inbox.consumer.as_mut());
        let (Some(consumer), Some(shared)) = (consumer, self.shared.get_mut(&source)) else { return };
        let state = &mut consumer[source as usize];
        if std::mem::replace(&mut state.serves, serves) == serves {
            return;
        }
        if serves {
            shared.consumers.push_back(name.clone());
        } else {
            shared.consumers.retain(|other| other != name);
            let assigned = std::mem::take(&mut state.assigned);
            assigned.into_messages().for_each(|message| shared.queue.put(message));
        }
        self.assign(source, now);
    }

    /// Deletes the expired inboxes. `attach` and `publish` call this automatically.
    pub fn expire(&mut self, now: Duration) {
        if now < self.next_expiry {
            return;
        }
        for (_, inbox) in self.inboxes.extract_if(.., |_, inbox| inbox.expires().is_some_and(|at| at <= now)) {
            self.counts.vanished += inbox.queue.len() as u64;
            self.counts.expired_inboxes += 1;
        }
        self.next_expiry = self.inboxes.values().filter_map(MemoryInbox::expires).min().unwrap_or(Duration::MAX);
    }

    /// Publishes a message and returns the outcome.
    ///
    /// `copies` injects faults: it returns how many copies to enqueue, normally 1. It is called
    /// with each destination inbox's name, or with `None` for a shared queue. To delay a copy,
    /// return 0 and publish it to that queue later.
    pub fn publish(
        &mut self,
        route: &Route<N>,
        message: &QueuedMessage<B>,
        now: Duration,
        mut copies: impl FnMut(Option<&N>) -> usize,
    ) -> BrokerOutcome {
        self.expire(now);
        let is_logged = self.bounds.log_bytes > 0;
        if is_logged && matches!(route, Route::Everyone | Route::Log) {
            self.log.push(message.body.clone(), self.bounds.log_bytes);
        }
        match route {
            Route::Everyone => self.fan_out(.., message, now, copies),
            Route::One(name) if self.inboxes.contains_key(name) => self.fan_out(name..=name, message, now, copies),
            Route::Anyone => return self.enqueue(Source::Anyone, message, now, copies(None)),
            Route::Combiner => return self.enqueue(Source::Combiner, message, now, copies(None)),
            Route::Log if is_logged => {}
            Route::One(_) | Route::Log => return BrokerOutcome::Unroutable,
        }
        BrokerOutcome::Confirmed
    }

    /// Enqueues copies of a message in the inbox of each replica whose name is within `names`.
    fn fan_out(
        &mut self,
        names: impl RangeBounds<N>,
        message: &QueuedMessage<B>,
        now: Duration,
        mut copies: impl FnMut(Option<&N>) -> usize,
    ) {
        for (name, inbox) in self.inboxes.range_mut::<N, _>(names) {
            self.counts.expired += inbox.queue.expire(now);
            for _ in 0..copies(Some(name)) {
                self.counts.copies += 1;
                inbox.queue.put(QueuedMessage { number: self.counts.copies, ..message.clone() });
            }
            self.counts.dropped += inbox.queue.trim(self.bounds.inbox_bytes);
            if inbox.consumer.is_some() {
                self.ready.push(name.clone());
            }
        }
    }

    /// Enqueues copies of a message in a shared queue, which rejects them when it is full.
    fn enqueue(&mut self, source: Source, message: &QueuedMessage<B>, now: Duration, copies: usize) -> BrokerOutcome {
        let is_for_anyone = source == Source::Anyone;
        let bound_bytes = if is_for_anyone { self.bounds.anyone_bytes } else { self.bounds.combiner_bytes };
        let Some(SharedQueue { queue, consumers }) = self.shared.get_mut(&source) else {
            return BrokerOutcome::Unroutable;
        };
        let mut outcome = BrokerOutcome::Confirmed;
        self.counts.expired += queue.expire(now);
        for _ in 0..copies {
            if queue.bytes() + message.size() > bound_bytes {
                let is_served = !is_for_anyone || !consumers.is_empty();
                outcome = if is_served { BrokerOutcome::Failed } else { BrokerOutcome::Unroutable };
                break;
            }
            self.counts.copies += 1;
            queue.put(QueuedMessage { number: self.counts.copies, ..message.clone() });
        }
        self.assign(source, now);
        outcome
    }

    /// Assigns the messages of the shared queue `source` to consumers with room in their prefetch
    /// window.
    fn assign(&mut self, source: Source, now: Duration) {
        let Some(SharedQueue { queue, consumers }) = self.shared.get_mut(&source) else { return };
        let (prefetch, active) = match source {
            Source::Anyone => (self.bounds.anyone_prefetch, consumers.len()),
            Source::Inbox | Source::Combiner => (self.bounds.prefetch, consumers.len().min(1)),
        };
        let mut skipped = 0;
        self.counts.expired += queue.expire(now);
        while skipped < active && queue.len() > 0 {
            let consumer = self.inboxes.get_mut(&consumers[0]).and_then(|inbox| inbox.consumer.as_mut());
            let state = &mut consumer.expect("every consumer is attached")[source as usize];
            if state.assigned.len() + state.taken.len() >= prefetch {
                skipped += 1;
            } else if let Some(message) = queue.take(usize::MAX) {
                state.assigned.put(message);
                self.ready.push(consumers[0].clone());
                self.counts.expired += queue.expire(now);
                skipped = 0;
            }
            if active > 1 {
                consumers.rotate_left(1);
            }
        }
    }

    /// Returns the replicas that may have new messages since the last call, possibly with
    /// duplicates.
    pub fn ready(&mut self) -> Vec<N> {
        std::mem::take(&mut self.ready)
    }

    /// Delivers a replica's next message, unless its body exceeds `bytes_max` or the prefetch
    /// window is full. The two queues that all replicas share take priority over the replica's own
    /// inbox.
    pub fn take(&mut self, name: &N, bytes_max: usize, now: Duration) -> Option<MemoryDelivery<B>> {
        loop {
            let inbox = self.inboxes.get_mut(name)?;
            let consumer = inbox.consumer.as_mut()?;
            let assigned = SOURCES.into_iter().find(|source| consumer[*source as usize].assigned.len() > 0);
            let source = assigned.unwrap_or(Source::Inbox);
            let state = &mut consumer[source as usize];
            let queue = if assigned.is_some() { &mut state.assigned } else { &mut inbox.queue };
            let expired = queue.expire(now);
            self.counts.expired += expired;
            if assigned.is_some() && expired > 0 {
                // Dropping the expired messages made room in the consumer's prefetch window, so
                // assign it more messages and retry.
                self.assign(source, now);
                continue;
            }
            if assigned.is_none() && state.taken.len() >= self.bounds.prefetch {
                return None;
            }
            let message = queue.take(bytes_max)?;
            self.counts.delivered += 1;
            let tag = self.counts.delivered;
            state.taken.insert(tag, message.clone());
            return Some(MemoryDelivery { tag, source, message });
        }
    }

    /// Acknowledges a replica's deliveries. Tags of other replicas or of an earlier connection are
    /// ignored.
    pub fn acknowledge(&mut self, name: &N, tags: &[u64], now: Duration) {
        let Some(inbox) = self.inboxes.get_mut(name) else { return };
        for tag in tags {
            let is_known = inbox.consumer.iter_mut().flatten().any(|state| state.taken.remove(tag).is_some());
            self.counts.acknowledged += u64::from(is_known);
        }
        if inbox.queue.len() > 0 {
            self.ready.push(name.clone());
        }
        self.assign(Source::Anyone, now);
        self.assign(Source::Combiner, now);
    }

    /// Returns the message counters.
    pub fn counts(&self) -> MessageCounts {
        self.counts
    }

    /// Returns the number of consumers on the shared queue `source`.
    pub fn consumers(&self, source: Source) -> usize {
        self.shared.get(&source).map_or(0, |shared| shared.consumers.len())
    }

    /// Returns the messages queued in an inbox, or `None` if the inbox does not exist.
    pub fn inbox(&self, name: &N) -> Option<impl Iterator<Item = &QueuedMessage<B>>> {
        self.inboxes.get(name).map(|inbox| inbox.queue.iter())
    }

    /// Returns the undelivered messages of the shared queue `source`, or of all inboxes for
    /// `Source::Inbox`.
    pub fn waiting(&self, source: Source) -> impl Iterator<Item = &QueuedMessage<B>> {
        let inboxes = self.inboxes.values().filter(move |_| source == Source::Inbox).map(|inbox| &inbox.queue);
        let shared = self.shared.get(&source).map(|shared| &shared.queue);
        let assigned = self.consumer_states(source).map(|state| &state.assigned);
        inboxes.chain(shared).chain(assigned).flat_map(MemoryQueue::iter)
    }

    /// Returns the delivered but unacknowledged messages of the shared queue `source`, or of all
    /// inboxes for `Source::Inbox`.
    pub fn taken(&self, source: Source) -> impl Iterator<Item = &QueuedMessage<B>> {
        self.consumer_states(source).flat_map(|state| state.taken.values())
    }

    fn consumer_states(&self, source: Source) -> impl Iterator<Item = &ConsumerState<B>> {
        self.inboxes
            .values()
            .filter_map(|inbox| inbox.consumer.as_ref())
            .map(move |consumer_states| &consumer_states[source as usize])
    }
}

#[cfg(test)]
mod tests;
