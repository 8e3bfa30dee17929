//! Schedules periodic checkpoint saves, with backoff after failures.

use std::time::Duration;

/// Initial and maximum delay before retrying a failed save. If the save interval is longer than the
/// delay, the retry waits for the interval instead.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(15));

/// The schedule of periodic checkpoint saves.
#[derive(Debug)]
pub(crate) struct Saves {
    /// Interval between saves. Zero disables periodic saves.
    interval: Duration,
    /// Current retry delay, or zero if the last save succeeded.
    retry_delay: Duration,
    /// Time at which the last save began or failed.
    last: Duration,
    in_progress: bool,
}

impl Saves {
    pub(crate) fn new(interval: Duration, now: Duration) -> Self {
        Self { interval, retry_delay: Duration::ZERO, last: now, in_progress: false }
    }

    /// Returns the time of the next save, or `None` if one is in progress or saves are disabled.
    pub(crate) fn next(&self) -> Option<Duration> {
        (!self.interval.is_zero() && !self.in_progress).then_some(self.last + self.interval.max(self.retry_delay))
    }

    pub(crate) fn is_running(&self) -> bool {
        self.in_progress
    }

    pub(crate) fn begin(&mut self, now: Duration) {
        (self.last, self.in_progress) = (now, true);
    }

    pub(crate) fn end(&mut self, is_stored: bool, now: Duration) {
        self.in_progress = false;
        if is_stored {
            self.retry_delay = Duration::ZERO;
        } else {
            self.retry_delay = (self.retry_delay * 2).clamp(RETRY.0, RETRY.1);
            self.last = now;
        }
    }
}
