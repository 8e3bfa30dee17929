//! Limits the time that a replica spends on polls of `/v1/watch`.
//!
//! Every client of a busy key polls again at once, so polls that were served in turn with other
//! requests would crowd out the writes. They run in rounds with pauses in between. No write runs
//! during a round, so its polls share the responses that the component has cached.

use std::collections::VecDeque;
use std::ops::{Add, Sub};
use std::time::Duration;

/// How long a round continues after its first poll, which fills the cache.
const ROUND: Duration = Duration::from_millis(10);
/// The length of a pause, as a multiple of the round before it.
const PAUSE_FACTOR: u32 = 2;
/// A round may appear long only because the process was stopped during it.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Returns whether a request for this path must wait for a round.
pub fn is_poll(path: &str) -> bool {
    path == "/v1/watch"
}

/// Polls that wait for their round, oldest first. `I` is a reading of a monotonic clock.
pub struct PollQueue<T, I> {
    /// The polls. Add new ones at the back.
    pub waiting: VecDeque<T>,
    paused_until: I,
    round_began: Option<I>,
    round_ends: Option<I>,
}

impl<T, I: Copy + Ord + Add<Duration, Output = I> + Sub<Output = Duration>> PollQueue<T, I> {
    /// Creates an empty queue.
    pub fn new(now: I) -> Self {
        Self { waiting: VecDeque::new(), paused_until: now, round_began: None, round_ends: None }
    }

    /// Returns the start of the next round, if any poll waits.
    pub fn due(&self) -> Option<I> {
        (!self.waiting.is_empty()).then_some(self.paused_until)
    }

    /// Returns the next poll to run now. Call it until it returns `None`, which ends the round.
    pub fn pop(&mut self, now: I) -> Option<T> {
        if self.round_began.is_none() {
            self.due().filter(|due| *due <= now)?;
            self.round_began = Some(now);
            return self.waiting.pop_front();
        }
        if now < *self.round_ends.get_or_insert(now + ROUND) && !self.waiting.is_empty() {
            return self.waiting.pop_front();
        }
        self.end_round(now);
        None
    }

    /// Ends the current round, and starts the pause after it.
    pub fn end_round(&mut self, now: I) {
        let spent = now - self.round_began.take().unwrap_or(now);
        (self.paused_until, self.round_ends) = (now + (spent * PAUSE_FACTOR).min(PAUSE_MAX), None);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn clients_that_never_rest_share_a_third_of_the_time() {
        let (mut queue, mut counts) = (PollQueue::new(Instant::now()), [0; 100]);
        let end = queue.paused_until + Duration::from_secs(36);
        queue.waiting.extend(0..counts.len());
        while let Some(mut now) = queue.due().filter(|due| *due < end) {
            while let Some(client) = queue.pop(now) {
                now += Duration::from_millis(2);
                counts[client] += 1;
                queue.waiting.push_back(client);
            }
            assert_eq!(queue.pop(now), None, "a pause follows each round");
        }
        assert_eq!(counts, [60; 100]);
    }

    #[test]
    fn a_slow_first_poll_neither_ends_its_round_nor_causes_a_long_pause() {
        let mut queue = PollQueue::new(Instant::now());
        let (now, later) = (queue.paused_until, queue.paused_until + Duration::from_secs(60));
        queue.waiting.extend([1, 2]);
        assert_eq!([queue.pop(now), queue.pop(later), queue.pop(later)], [Some(1), Some(2), None]);
        queue.waiting.push_back(3);
        assert_eq!(queue.due(), Some(later + PAUSE_MAX));
    }
}
