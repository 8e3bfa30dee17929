//! When to store what has changed.

use std::time::Duration;

/// Between two attempts to store what could not be stored, at first and at most, unless saves are further apart anyway.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(15));

/// The times of saves.
#[derive(Debug)]
pub(crate) struct Saves {
    /// Zero: never by themselves.
    every: Duration,
    /// How long after a failure the next attempt comes.
    pause: Duration,
    /// When the last one began, or failed.
    last: Duration,
    is_under_way: bool,
}

impl Saves {
    pub(crate) fn new(every: Duration, now: Duration) -> Self {
        Self { every, pause: Duration::ZERO, last: now, is_under_way: false }
    }

    /// When the next one begins; none while one is under way.
    pub(crate) fn next(&self) -> Option<Duration> {
        (!self.every.is_zero() && !self.is_under_way).then_some(self.last + self.every.max(self.pause))
    }

    pub(crate) fn begin(&mut self, now: Duration) {
        (self.last, self.is_under_way) = (now, true);
    }

    pub(crate) fn end(&mut self, is_stored: bool, now: Duration) {
        self.is_under_way = false;
        if is_stored {
            self.pause = Duration::ZERO;
        } else {
            self.pause = (self.pause * 2).clamp(RETRY.0, RETRY.1);
            self.last = now;
        }
    }
}
