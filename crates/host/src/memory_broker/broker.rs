//! Queues, who consumes them, and which message is where.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeBounds;
use std::time::Duration;

use dayfly_amqp::{Route, Source, Verdict};

use crate::memory_broker::queue::Queue;
use crate::memory_broker::{Bounds, Log, Message};

/// A message that was taken.
#[derive(Clone, Debug)]
pub struct Delivery<B> {
    /// By which it is acknowledged; never used twice.
    pub tag: u64,
    /// Which queue it came from.
    pub source: Source,
    /// What was published.
    pub message: Message<B>,
}

/// What became of messages. Each copy that came into a queue is there, or taken, or has ended in one of four ways.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Copies that came into a queue.
    pub copies: u64,
    /// How often one was taken.
    pub delivered: u64,
    /// Copies that a replica acknowledged.
    pub acknowledged: u64,
    /// Copies that outlived their time.
    pub expired: u64,
    /// Copies that full inboxes dropped.
    pub dropped: u64,
    /// Copies that were in an inbox when it vanished.
    pub vanished: u64,
    /// Inboxes that vanished because nobody consumed them for the retention.
    pub expired_inboxes: u64,
}

/// The queues that a replica consumes, each at its number.
const SOURCES: [Source; 3] = [Source::Inbox, Source::Anyone, Source::Combiner];

/// What a replica has of one of its queues.
struct Share<B> {
    /// Messages of a queue with several consumers that are for this one, and that it has not taken.
    assigned: Queue<B>,
    /// What it has taken and not acknowledged, by tag.
    taken: BTreeMap<u64, Message<B>>,
    /// Whether it is among the consumers of a queue that has several.
    serves: bool,
}

impl<B> Default for Share<B> {
    fn default() -> Self {
        Self { assigned: Queue::default(), taken: BTreeMap::new(), serves: false }
    }
}

struct Inbox<B> {
    queue: Queue<B>,
    retention: Duration,
    /// What its replica has of each of [`SOURCES`], while it is attached.
    consumer: Option<[Share<B>; 3]>,
    /// Since when nobody is; it means nothing while somebody is.
    unused_since: Duration,
}

impl<B> Inbox<B> {
    /// When it vanishes if nobody comes; none while it is consumed.
    fn expires(&self) -> Option<Duration> {
        self.consumer.is_none().then(|| self.unused_since.saturating_add(self.retention))
    }
}

/// A queue that several replicas consume.
struct Shared<N, B> {
    queue: Queue<B>,
    /// The first gets the next message.
    consumers: VecDeque<N>,
}

/// The broker of one cluster. The time is that since any fixed point; it only goes on.
pub struct Broker<N, B> {
    /// May be changed at any time, and holds for what comes then.
    pub bounds: Bounds,
    /// What was sent to everyone and to the log, if there is one.
    pub log: Log<B>,
    inboxes: BTreeMap<N, Inbox<B>>,
    /// `anyone` and `combiner`.
    shared: BTreeMap<Source, Shared<N, B>>,
    /// Before this time no inbox vanishes.
    next_expiry: Duration,
    ready: Vec<N>,
    counts: Counts,
}

impl<N: Clone + Ord, B: AsRef<[u8]> + Clone> Broker<N, B> {
    /// A broker without inboxes.
    pub fn new(bounds: Bounds) -> Self {
        let shared = || Shared { queue: Queue::default(), consumers: VecDeque::new() };
        Self {
            bounds,
            log: Log::default(),
            inboxes: BTreeMap::new(),
            shared: BTreeMap::from([(Source::Anyone, shared()), (Source::Combiner, shared())]),
            next_expiry: Duration::MAX,
            ready: Vec::new(),
            counts: Counts::default(),
        }
    }

    // Replicas.

    /// Declares an inbox, unless it is there, and begins to consume it. Gives how many messages wait in it. A link that takes an
    /// inbox from another has to [detach](Self::detach) that one first.
    pub fn attach(&mut self, name: &N, retention: Duration, now: Duration) -> usize {
        self.expire(now);
        let inbox = self.inboxes.entry(name.clone()).or_insert_with(|| Inbox {
            queue: Queue::default(),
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

    /// Ends the link of a replica, if there is one: what it has not acknowledged goes back to where it was, to be delivered again.
    pub fn detach(&mut self, name: &N, now: Duration) {
        let Some(inbox) = self.inboxes.get_mut(name) else { return };
        let Some(consumer) = inbox.consumer.take() else { return };
        inbox.unused_since = now;
        self.next_expiry = self.next_expiry.min(now.saturating_add(inbox.retention));
        for (source, share) in SOURCES.into_iter().zip(consumer) {
            let queue = match self.shared.get_mut(&source) {
                None => &mut inbox.queue,
                Some(shared) => {
                    shared.consumers.retain(|other| other != name);
                    &mut shared.queue
                }
            };
            let taken = share.taken.into_values().map(|message| Message { redelivered: true, ..message });
            taken.chain(share.assigned.into_messages()).for_each(|message| queue.put(message));
        }
        self.counts.dropped += inbox.queue.trim(self.bounds.inbox_bytes);
        self.assign(Source::Anyone, now);
        self.assign(Source::Combiner, now);
    }

    /// Ends the link of a replica and deletes its inbox.
    pub fn delete(&mut self, name: &N, now: Duration) {
        self.detach(name, now);
        let inbox = self.inboxes.remove(name);
        self.counts.vanished += inbox.map_or(0, |inbox| inbox.queue.len() as u64);
    }

    /// An attached replica begins or ends to consume `anyone` or `combiner`. What it has taken stays with it.
    pub fn serve(&mut self, name: &N, source: Source, serves: bool, now: Duration) {
        let consumer = self.inboxes.get_mut(name).and_then(|inbox| inbox.consumer.as_mut());
        let (Some(consumer), Some(shared)) = (consumer, self.shared.get_mut(&source)) else { return };
        let share = &mut consumer[source as usize];
        if std::mem::replace(&mut share.serves, serves) == serves {
            return;
        }
        if serves {
            shared.consumers.push_back(name.clone());
        } else {
            shared.consumers.retain(|other| other != name);
            let assigned = std::mem::take(&mut share.assigned);
            assigned.into_messages().for_each(|message| shared.queue.put(message));
        }
        self.assign(source, now);
    }

    /// Lets the inboxes vanish whose time has come. Whatever needs to know does so by itself.
    pub fn expire(&mut self, now: Duration) {
        if now < self.next_expiry {
            return;
        }
        for (_, inbox) in self.inboxes.extract_if(.., |_, inbox| inbox.expires().is_some_and(|at| at <= now)) {
            self.counts.vanished += inbox.queue.len() as u64;
            self.counts.expired_inboxes += 1;
        }
        self.next_expiry = self.inboxes.values().filter_map(Inbox::expires).min().unwrap_or(Duration::MAX);
    }

    // Messages.

    /// Publishes a message. `copies` is asked how many copies arrive now where there should be one: in an inbox, whose name it is
    /// given, or in the one queue of the route. One that is to be late is published later, to that inbox or queue alone.
    pub fn publish(
        &mut self,
        route: &Route<N>,
        message: &Message<B>,
        now: Duration,
        mut copies: impl FnMut(Option<&N>) -> usize,
    ) -> Verdict {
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
            Route::One(_) | Route::Log => return Verdict::Unroutable,
        }
        Verdict::Confirmed
    }

    /// Puts copies into the inboxes of these names.
    fn fan_out(
        &mut self,
        names: impl RangeBounds<N>,
        message: &Message<B>,
        now: Duration,
        mut copies: impl FnMut(Option<&N>) -> usize,
    ) {
        for (name, inbox) in self.inboxes.range_mut::<N, _>(names) {
            self.counts.expired += inbox.queue.expire(now);
            for _ in 0..copies(Some(name)) {
                self.counts.copies += 1;
                inbox.queue.put(Message { number: self.counts.copies, ..message.clone() });
            }
            self.counts.dropped += inbox.queue.trim(self.bounds.inbox_bytes);
            if inbox.consumer.is_some() {
                self.ready.push(name.clone());
            }
        }
    }

    /// Puts copies into a queue that refuses what does not fit.
    fn enqueue(&mut self, source: Source, message: &Message<B>, now: Duration, copies: usize) -> Verdict {
        let is_for_anyone = source == Source::Anyone;
        let bound_bytes = if is_for_anyone { self.bounds.anyone_bytes } else { self.bounds.combiner_bytes };
        let Some(Shared { queue, consumers }) = self.shared.get_mut(&source) else { return Verdict::Unroutable };
        let mut verdict = Verdict::Confirmed;
        self.counts.expired += queue.expire(now);
        for _ in 0..copies {
            if queue.bytes() + message.size() > bound_bytes {
                let is_served = !is_for_anyone || !consumers.is_empty();
                verdict = if is_served { Verdict::Failed } else { Verdict::Unroutable };
                break;
            }
            self.counts.copies += 1;
            queue.put(Message { number: self.counts.copies, ..message.clone() });
        }
        self.assign(source, now);
        verdict
    }

    /// Gives out what waits in `anyone` or `combiner` to consumers that hold less than the prefetch.
    fn assign(&mut self, source: Source, now: Duration) {
        let Some(Shared { queue, consumers }) = self.shared.get_mut(&source) else { return };
        let (prefetch, active) = match source {
            Source::Anyone => (self.bounds.anyone_prefetch, consumers.len()),
            Source::Inbox | Source::Combiner => (self.bounds.prefetch, consumers.len().min(1)),
        };
        let mut passed_over = 0;
        self.counts.expired += queue.expire(now);
        while passed_over < active && queue.len() > 0 {
            let consumer = self.inboxes.get_mut(&consumers[0]).and_then(|inbox| inbox.consumer.as_mut());
            let share = &mut consumer.expect("whoever consumes is attached")[source as usize];
            if share.assigned.len() + share.taken.len() >= prefetch {
                passed_over += 1;
            } else if let Some(message) = queue.take(usize::MAX) {
                share.assigned.put(message);
                self.ready.push(consumers[0].clone());
                self.counts.expired += queue.expire(now);
                passed_over = 0;
            }
            if active > 1 {
                consumers.rotate_left(1);
            }
        }
    }

    /// Those for whom there may be something to take that was not when this was called last. Some are named twice.
    pub fn ready(&mut self) -> Vec<N> {
        std::mem::take(&mut self.ready)
    }

    /// Takes the next message for a replica, if its body has at most so many bytes, and unless the replica holds too many. What is
    /// from `anyone` and `combiner` does not wait behind the inbox.
    pub fn take(&mut self, name: &N, bytes_max: usize, now: Duration) -> Option<Delivery<B>> {
        loop {
            let inbox = self.inboxes.get_mut(name)?;
            let consumer = inbox.consumer.as_mut()?;
            let assigned = SOURCES.into_iter().find(|source| consumer[*source as usize].assigned.len() > 0);
            let source = assigned.unwrap_or(Source::Inbox);
            let share = &mut consumer[source as usize];
            let queue = if assigned.is_some() { &mut share.assigned } else { &mut inbox.queue };
            let expired = queue.expire(now);
            self.counts.expired += expired;
            if assigned.is_some() && expired > 0 {
                // There is room for others now.
                self.assign(source, now);
                continue;
            }
            if assigned.is_none() && share.taken.len() >= self.bounds.prefetch {
                return None;
            }
            let message = queue.take(bytes_max)?;
            self.counts.delivered += 1;
            let tag = self.counts.delivered;
            share.taken.insert(tag, message.clone());
            return Some(Delivery { tag, source, message });
        }
    }

    /// Forgets what a replica took under these tags. Those of others, or of an earlier link, are ignored.
    pub fn acknowledge(&mut self, name: &N, tags: &[u64], now: Duration) {
        let Some(inbox) = self.inboxes.get_mut(name) else { return };
        for tag in tags {
            let is_known = inbox.consumer.iter_mut().flatten().any(|share| share.taken.remove(tag).is_some());
            self.counts.acknowledged += u64::from(is_known);
        }
        if inbox.queue.len() > 0 {
            self.ready.push(name.clone());
        }
        self.assign(Source::Anyone, now);
        self.assign(Source::Combiner, now);
    }

    // What there is.

    /// What became of messages.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// How many inboxes there are.
    pub fn inboxes(&self) -> usize {
        self.inboxes.len()
    }

    /// How many replicas consume `anyone` or `combiner`.
    pub fn consumers(&self, source: Source) -> usize {
        self.shared.get(&source).map_or(0, |shared| shared.consumers.len())
    }

    /// What waits in an inbox; none: there is no such inbox.
    pub fn inbox(&self, name: &N) -> Option<impl Iterator<Item = &Message<B>>> {
        self.inboxes.get(name).map(|inbox| inbox.queue.iter())
    }

    /// What nobody has taken: of `anyone`, of `combiner`, or of all inboxes.
    pub fn waiting(&self, source: Source) -> impl Iterator<Item = &Message<B>> {
        let inboxes = self.inboxes.values().filter(move |_| source == Source::Inbox).map(|inbox| &inbox.queue);
        let shared = self.shared.get(&source).map(|shared| &shared.queue);
        let assigned = self.shares(source).map(|share| &share.assigned);
        inboxes.chain(shared).chain(assigned).flat_map(Queue::iter)
    }

    /// What replicas have taken and not acknowledged, likewise.
    pub fn taken(&self, source: Source) -> impl Iterator<Item = &Message<B>> {
        self.shares(source).flat_map(|share| share.taken.values())
    }

    fn shares(&self, source: Source) -> impl Iterator<Item = &Share<B>> {
        self.inboxes.values().filter_map(|inbox| inbox.consumer.as_ref()).map(move |shares| &shares[source as usize])
    }
}

#[cfg(test)]
mod tests;
