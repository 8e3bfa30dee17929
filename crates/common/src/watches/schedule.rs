//! Decides when stale watched reads are re-evaluated, so that they take a bounded share of a
//! replica's time.
//!
//! Cheap and costly reads have separate queues and budgets, so watching a large key does not delay
//! the events of small ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{ClockReading, ReadId};

/// Reads whose last evaluation took longer than this are queued separately, so that they do not
/// delay cheap reads.
const COSTLY: Duration = Duration::from_millis(2);

/// The watched reads whose results may have changed, and that are waiting to be run again.
pub struct WatchSchedule<I> {
    cheap: BudgetedQueue<I>,
    costly: BudgetedQueue<I>,
}

/// A queue of reads ordered by earliest evaluation time, rate-limited by a leaky bucket.
struct BudgetedQueue<I> {
    by_time: BTreeSet<(I, ReadId)>,
    by_read: BTreeMap<ReadId, I>,
    /// The queue may use `1 / parts` of the replica's time.
    parts: u32,
    /// How long evaluations may run back to back before the rate limit applies.
    allowance: Duration,
    paused_until: Option<I>,
}

impl<I: ClockReading> Default for WatchSchedule<I> {
    fn default() -> Self {
        Self { cheap: BudgetedQueue::new(3, COSTLY), costly: BudgetedQueue::new(5, Duration::ZERO) }
    }
}

impl<I: ClockReading> WatchSchedule<I> {
    /// Queues a read for `at` or later. `cost` is the duration of its last evaluation.
    pub fn insert(&mut self, read: ReadId, at: I, cost: Duration) {
        let queue = self.queue_for(cost);
        let at = *queue.by_read.entry(read).or_insert(at);
        queue.by_time.insert((at, read));
    }

    /// Removes a read, if it is queued.
    pub fn remove(&mut self, read: ReadId) {
        for queue in [&mut self.cheap, &mut self.costly] {
            if let Some(at) = queue.by_read.remove(&read) {
                queue.by_time.remove(&(at, read));
            }
        }
    }

    /// Returns the time at which the next read may be evaluated.
    pub fn due(&self) -> Option<I> {
        self.first().map(|(at, _)| at)
    }

    /// Removes and returns the next read that may be evaluated at `now`.
    pub fn pop(&mut self, now: I) -> Option<ReadId> {
        let (_, read) = self.first().filter(|(at, _)| *at <= now)?;
        self.remove(read);
        Some(read)
    }

    /// Deducts the duration of an evaluation from the time budget of the queue for reads of that
    /// cost.
    pub fn charge(&mut self, began: I, cost: Duration) {
        let queue = self.queue_for(cost);
        let with_full_budget = began - queue.allowance * queue.parts;
        let start = queue.paused_until.map_or(with_full_budget, |at| at.max(with_full_budget));
        queue.paused_until = Some(start + cost * queue.parts);
    }

    fn first(&self) -> Option<(I, ReadId)> {
        [&self.cheap, &self.costly].into_iter().filter_map(BudgetedQueue::first).min()
    }

    fn queue_for(&mut self, cost: Duration) -> &mut BudgetedQueue<I> {
        if cost > COSTLY { &mut self.costly } else { &mut self.cheap }
    }
}

impl<I: ClockReading> BudgetedQueue<I> {
    fn new(parts: u32, allowance: Duration) -> Self {
        Self { by_time: BTreeSet::new(), by_read: BTreeMap::new(), parts, allowance, paused_until: None }
    }

    fn first(&self) -> Option<(I, ReadId)> {
        let (at, read) = *self.by_time.first()?;
        Some((self.paused_until.map_or(at, |paused_until| paused_until.max(at)), read))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    const SMALL: Duration = Duration::from_micros(100);
    const LARGE: Duration = Duration::from_millis(100);

    /// Simulates one minute in which `reads` watched reads change constantly, and returns how often
    /// each was evaluated.
    fn evaluations(reads: u64, cost: Duration) -> Vec<u32> {
        let (mut schedule, mut now, mut counts) = (WatchSchedule::default(), Instant::now(), vec![0; reads as usize]);
        let end = now + Duration::from_secs(60);
        (0..reads).for_each(|read| schedule.insert(ReadId(read), now, cost));
        while let Some(due) = schedule.due().filter(|due| *due < end) {
            now = now.max(due);
            let read = schedule.pop(now).unwrap();
            schedule.charge(now, cost);
            now += cost;
            counts[read.0 as usize] += 1;
            schedule.insert(read, now, cost);
        }
        counts
    }

    #[test]
    fn reads_share_their_budget_evenly() {
        assert_eq!(evaluations(10, LARGE), [12; 10], "a fifth of the minute");
        assert!(evaluations(1_000, SMALL).iter().all(|count| (200..=201).contains(count)), "a third of the minute");
    }

    #[test]
    fn a_costly_read_does_not_pause_cheap_ones() {
        let (mut schedule, now) = (WatchSchedule::default(), Instant::now());
        schedule.charge(now, LARGE);
        schedule.insert(ReadId(1), now, LARGE);
        schedule.insert(ReadId(2), now, SMALL);
        assert_eq!([schedule.pop(now), schedule.pop(now)], [Some(ReadId(2)), None]);
        schedule.remove(ReadId(1));
        assert_eq!(schedule.due(), None);
    }
}
