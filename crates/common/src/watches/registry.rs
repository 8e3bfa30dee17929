//! Tracks which reads are watched, by how many clients, and which of them must run again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Sub;
use std::time::Duration;

use super::schedule::WatchSchedule;
use super::{ClockReading, PollQueue, ReadId, is_poll};

/// How often an idle component is checked for changes. The member list can change without any
/// event, merely because time passes.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Minimum time between two responses of a watched read, per subscriber: with `n` subscribers,
/// responses are at least `n` times this far apart. This bounds the cost of sending.
const PACE: Duration = Duration::from_micros(30);

/// The watched reads of one replica. Clients whose requests have the same key `K` share a read.
/// `T` is the host's own data for a read, such as the request and its recipients.
pub struct SharedReadRegistry<K, T, I> {
    reads: BTreeMap<ReadId, RegisteredRead<K, T, I>>,
    last_id: ReadId,
    by_key: BTreeMap<K, ReadId>,
    by_watch: BTreeMap<u64, ReadId>,
    schedule: WatchSchedule<I>,
    /// The stale polls of `/v1/watch`. `schedule` cannot predict their cost, since a poll is cheap
    /// until it has a change to report.
    polls: PollQueue<ReadId, I>,
    /// Watch ids of removed reads, still to be unregistered from the component.
    unused: BTreeSet<u64>,
    checked_at: I,
    /// When the current pass over `schedule` began. Reads that become due later wait for the next.
    pass_began: Option<I>,
}

struct RegisteredRead<K, T, I> {
    data: T,
    key: K,
    /// The component's watch id.
    watch: u64,
    is_poll: bool,
    subscribers: u32,
    /// Whether the result may have changed since the last evaluation.
    is_stale: bool,
    is_queued: bool,
    is_held: bool,
    not_before: I,
    /// The duration of the last evaluation.
    cost: Duration,
}

impl<K: Clone + Ord, T, I: ClockReading + Sub<Output = Duration>> SharedReadRegistry<K, T, I> {
    /// Creates an empty registry.
    pub fn new(now: I) -> Self {
        Self {
            reads: BTreeMap::new(),
            last_id: ReadId(0),
            by_key: BTreeMap::new(),
            by_watch: BTreeMap::new(),
            schedule: WatchSchedule::default(),
            polls: PollQueue::new(now),
            unused: BTreeSet::new(),
            checked_at: now,
            pass_began: None,
        }
    }

    /// Returns whether no read is watched.
    pub fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// Returns the read with this key.
    pub fn find(&self, key: &K) -> Option<ReadId> {
        self.by_key.get(key).copied()
    }

    /// Returns the host's data for a read, unless the read was removed.
    pub fn data(&mut self, id: ReadId) -> Option<&mut T> {
        self.reads.get_mut(&id).map(|read| &mut read.data)
    }

    /// Adds a read of `path` without subscribers. The host does its first evaluation.
    pub fn insert(&mut self, key: K, path: &str, watch: u64, data: T, now: I) -> ReadId {
        self.last_id.0 += 1;
        self.by_key.insert(key.clone(), self.last_id);
        self.by_watch.insert(watch, self.last_id);
        let read = RegisteredRead {
            data,
            key,
            watch,
            is_poll: is_poll(path),
            subscribers: 0,
            is_stale: true,
            is_queued: false,
            is_held: false,
            not_before: now,
            cost: Duration::ZERO,
        };
        self.reads.insert(self.last_id, read);
        self.last_id
    }

    /// Counts one more subscriber. Returns whether the last evaluation may be outdated.
    pub fn subscribe(&mut self, id: ReadId) -> bool {
        let Some(read) = self.reads.get_mut(&id) else { return true };
        read.subscribers += 1;
        read.is_stale
    }

    /// Counts one subscriber less, and removes the read with its last subscriber.
    pub fn unsubscribe(&mut self, id: ReadId) {
        match self.reads.get_mut(&id) {
            Some(read) if read.subscribers > 1 => read.subscribers -= 1,
            _ => self.remove(id),
        }
    }

    /// Removes a read, whatever its number of subscribers.
    pub fn remove(&mut self, id: ReadId) {
        let Some(read) = self.reads.remove(&id) else { return };
        self.by_key.remove(&read.key);
        self.schedule.remove(id);
        self.by_watch.remove(&read.watch);
        self.unused.insert(read.watch);
        if self.reads.is_empty() {
            self.polls.waiting.clear();
        }
    }

    /// Returns a watch id that the host must pass to `changes.unwatch`.
    pub fn pop_unused(&mut self) -> Option<u64> {
        self.unused.pop_first()
    }

    /// Registers all reads with a new component instance, and schedules them.
    pub fn renew(&mut self, mut watch: impl FnMut(&T) -> u64, now: I) {
        self.unused.clear();
        self.by_watch.clear();
        for (id, read) in &mut self.reads {
            read.watch = watch(&read.data);
            self.by_watch.insert(read.watch, *id);
        }
        Vec::from_iter(self.reads.keys().copied()).into_iter().for_each(|id| self.invalidate(id));
        self.checked_at = now;
    }

    /// Schedules the reads whose watch ids `changes.changed` has returned.
    pub fn note_changes(&mut self, watches: &[u64], now: I) {
        for watch in watches {
            if let Some(id) = self.by_watch.get(watch) {
                self.invalidate(*id);
            }
        }
        self.checked_at = now;
    }

    /// Schedules one read. A [held](Self::hold) read is scheduled when it is released.
    pub fn invalidate(&mut self, id: ReadId) {
        let Some(read) = self.reads.get_mut(&id) else { return };
        read.is_stale = true;
        if read.is_held || std::mem::replace(&mut read.is_queued, true) {
            return;
        }
        if read.is_poll {
            self.polls.waiting.push_back(id);
        } else {
            self.schedule.insert(id, read.not_before, read.cost);
        }
    }

    /// Stops scheduling a read that was just evaluated, while its response waits for a save.
    pub fn hold(&mut self, id: ReadId) {
        self.reads.entry(id).and_modify(|read| read.is_held = true);
    }

    /// Ends a [hold](Self::hold). With `retry_at`, the read runs again even if it has not changed.
    pub fn release(&mut self, id: ReadId, retry_at: Option<I>) {
        let Some(read) = self.reads.get_mut(&id) else { return };
        (read.is_held, read.not_before) = (false, retry_at.unwrap_or(read.not_before));
        if read.is_stale || retry_at.is_some() {
            self.invalidate(id);
        }
    }

    /// Returns when the host must next check for changes and call [`Self::pop_due`].
    pub fn due(&self) -> Option<I> {
        let check = (!self.reads.is_empty()).then_some(self.checked_at + CHECK_EVERY);
        self.schedule.due().into_iter().chain(self.polls.due()).chain(check).min()
    }

    /// Returns the next read to evaluate. Call it until it returns `None`, which it does once the
    /// time budget is used up, and report each evaluation with [`Self::note_evaluated`].
    pub fn pop_due(&mut self, now: I) -> Option<ReadId> {
        while self.pass_began.is_none() {
            match self.polls.pop(now) {
                Some(id) if self.reads.contains_key(&id) => return Some(id),
                Some(_) => {}
                None => self.pass_began = Some(now),
            }
        }
        let next = self.schedule.pop(self.pass_began?);
        self.pass_began.take_if(|_| next.is_none());
        next
    }

    /// Records an evaluation that took `cost`, and whether its response is sent to the subscribers.
    pub fn note_evaluated(&mut self, id: ReadId, began: I, cost: Duration, is_sent: bool) {
        let Some(read) = self.reads.get_mut(&id) else { return };
        if std::mem::take(&mut read.is_queued) && !read.is_poll {
            self.schedule.charge(began, cost);
        }
        let recipients = if is_sent { read.subscribers } else { 0 };
        (read.is_stale, read.cost, read.not_before) = (false, cost, began + PACE * recipients);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(10);
    const PATHS: [&str; 2] = ["/v1/data/gcounter/n", "/v1/watch"];
    const WATCH: u64 = 7;

    /// Returns a registry with one evaluated read that has two subscribers.
    fn watched(path: &'static str) -> (SharedReadRegistry<&'static str, (), Duration>, ReadId) {
        let mut registry = SharedReadRegistry::new(NOW);
        let id = registry.insert(path, path, WATCH, (), NOW);
        assert!(registry.subscribe(id));
        registry.note_evaluated(id, NOW, Duration::ZERO, false);
        assert!(!registry.subscribe(id));
        (registry, id)
    }

    #[test]
    fn changes_during_a_hold_cause_one_evaluation_after_it() {
        for (mut registry, id) in PATHS.map(watched) {
            registry.hold(id);
            registry.note_changes(&[WATCH, WATCH + 1], NOW);
            assert_eq!(registry.pop_due(NOW), None);
            registry.release(id, None);
            assert_eq!(registry.due(), Some(NOW));
            registry.note_changes(&[WATCH], NOW);
            assert_eq!([registry.pop_due(NOW), registry.pop_due(NOW)], [Some(id), None]);
        }
    }

    #[test]
    fn the_last_subscriber_frees_the_read_and_its_timer() {
        for (mut registry, id) in PATHS.map(watched) {
            registry.invalidate(id);
            registry.unsubscribe(id);
            assert_eq!(registry.pop_unused(), None);
            registry.unsubscribe(id);
            assert_eq!((registry.pop_unused(), registry.due(), registry.pop_due(NOW)), (Some(WATCH), None, None));
        }
    }

    #[test]
    fn responses_are_paced_by_the_number_of_subscribers() {
        let (mut registry, id) = watched(PATHS[0]);
        registry.note_evaluated(id, NOW, Duration::ZERO, true);
        registry.invalidate(id);
        assert_eq!(registry.due(), Some(NOW + 2 * PACE));
    }
}
