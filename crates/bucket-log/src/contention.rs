//! Decides when a writer may try to replace the head, so that none starves.
//!
//! Backoff alone favours the last winner, whose window is the smallest. So the window also shrinks
//! with the time that a writer has waited, and a winner pauses before its next commit.

use std::time::Duration;

use dayfly_common::Rng;
use dayfly_driver::Throttling;

/// The backoff window is the round-trip time, doubled up to this many times.
const LEVEL_MAX: u32 = 6;
/// While it remembers a conflict, a winner leaves others the time for a read and a write.
const LEVEL_MIN: u32 = 2;
/// The range of the round-trip time on which the delays are based.
const ROUND_TRIP: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));
/// The window shrinks to one round trip over this time.
const AGEING: Duration = Duration::from_secs(3);
/// A writer that has lost for this long reports an overload.
const OVERLOADED_AFTER: Duration = Duration::from_secs(2);
/// Conflicts are forgotten after this time.
const MEMORY: Duration = Duration::from_secs(5);
/// A writer that keeps winning sees no conflicts, so it pauses once in this time for the others.
const STREAK_MAX: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The mean delay after a rate limit. It doubles up to `THROTTLE_LEVEL_MAX` times.
const THROTTLE_DELAY: Duration = Duration::from_millis(400);
const THROTTLE_LEVEL_MAX: u32 = 4;
/// Rate limits are forgotten this long after the delay has passed.
const THROTTLE_MEMORY: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Contention {
    round_trip: Duration,
    level: u32,
    /// The first conflict since the last commit.
    losing_since: Option<Duration>,
    lost_at: Duration,
    /// The first and the last of the commits that followed each other without a pause.
    streak: Option<(Duration, Duration)>,
    throttle_level: u32,
    /// Set while the store rejects writes although no replica commits.
    pub throttling: Option<Throttling>,
    /// The earliest time of the next attempt.
    pub write_at: Duration,
    /// A head that was read before this time has probably been replaced.
    pub read_at: Duration,
    /// Until this time, the last conflict explains why a write is not confirmed yet.
    pub delays_until: Duration,
}

impl Contention {
    pub fn note_round_trip(&mut self, took: Duration) {
        let took = took.clamp(ROUND_TRIP.0, ROUND_TRIP.1);
        self.round_trip = if self.round_trip.is_zero() { took } else { (3 * self.round_trip + took) / 4 };
    }

    pub fn note_conflict(&mut self, now: Duration, rng: &mut Rng) {
        self.level = (self.level_at(now) + 1).min(LEVEL_MAX);
        (self.lost_at, self.streak, self.throttling) = (now, None, None);
        let left = AGEING.saturating_sub(now - *self.losing_since.get_or_insert(now));
        let window = self.window().mul_f64(left.div_duration_f64(AGEING)).max(self.round_trip);
        self.back_off(now + window.mul_f64(rng.next_f64()));
        self.delays_until = self.write_at + MEMORY;
    }

    pub fn note_throttled(&mut self, reason: String, retry_after: Duration, now: Duration, rng: &mut Rng) {
        if now > self.write_at + THROTTLE_MEMORY {
            self.throttle_level = 0;
        }
        let delay = THROTTLE_DELAY * (1 << self.throttle_level);
        self.back_off(now + retry_after.max(delay / 2) + delay.mul_f64(rng.next_f64()));
        self.throttle_level = (self.throttle_level + 1).min(THROTTLE_LEVEL_MAX);
        let since = self.throttling.as_ref().map_or(now, |it| it.since);
        self.throttling = Some(Throttling { since, reason });
    }

    /// Notes another replica's commit. If the store has throttled this one meanwhile, it limits the
    /// rate of each key, and the write has merely lost a race.
    pub fn note_other_commit(&mut self, now: Duration) {
        if self.throttling.take().is_some() {
            self.losing_since.get_or_insert(now);
            (self.throttle_level, self.lost_at, self.delays_until) = (1, now, self.write_at.max(now) + MEMORY);
        }
    }

    pub fn note_commit(&mut self, now: Duration, rng: &mut Rng) {
        (self.losing_since, self.throttling, self.throttle_level) = (None, None, 0);
        let pause = (4 * self.round_trip).max(PAUSE_MIN);
        let first = self.streak.filter(|(_, last)| now - *last < pause).map_or(now, |(first, _)| first);
        self.streak = Some((first, now));
        if self.level_at(now) > 0 {
            self.level = (self.level - 1).max(LEVEL_MIN);
            self.back_off(now + self.window().min(STREAK_MAX).mul_f64(rng.next_f64()));
        }
        if now - first >= STREAK_MAX {
            (self.write_at, self.streak) = (self.write_at.max(now + pause), None);
        }
    }

    /// Notes that nothing waits to be written.
    pub fn give_up(&mut self) {
        (self.losing_since, self.throttling) = (None, None);
    }

    pub fn is_overloaded(&self) -> bool {
        self.losing_since.is_some_and(|since| self.lost_at - since >= OVERLOADED_AFTER)
    }

    fn level_at(&self, now: Duration) -> u32 {
        if now - self.lost_at < MEMORY { self.level } else { 0 }
    }

    fn window(&self) -> Duration {
        self.round_trip * (1 << self.level)
    }

    fn back_off(&mut self, until: Duration) {
        (self.write_at, self.read_at) = (until, until);
    }
}
