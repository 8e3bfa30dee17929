//! Schedules periodic checkpoint saves, with backoff after failures.

use std::time::Duration;

/// Initial and maximum delay before retrying a failed save. A longer save interval takes
/// precedence.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(15));

/// The schedule of periodic checkpoint saves.
#[derive(Debug)]
pub(crate) struct Saves {
    /// Interval between saves. Zero disables periodic saves.
    every: Duration,
    /// Current retry delay, or zero if the last save succeeded.
    pause: Duration,
    /// Time at which the last save began or failed.
    last: Duration,
    is_under_way: bool,
}

impl Saves {
    pub(crate) fn new(every: Duration, now: Duration) -> Self {
        Self { every, pause: Duration::ZERO, last: now, is_under_way: false }
    }

    /// Returns the time of the next save, or `None` if one is in progress or saves are disabled.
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
