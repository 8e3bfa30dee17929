//! Exponential backoff for reconnecting to the broker.

use std::time::Duration;

/// Initial and maximum delay between attempts to connect to the broker.
const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// Maximum reconnect delay for a replica that is about to freeze or leave and so has little time.
const URGENT_RETRY_MAX: Duration = Duration::from_secs(1);

/// Exponential backoff with jitter.
///
/// The delay doubles after each attempt, up to a maximum. It is then scaled by a random factor
/// between 0.5 and 1, so that replicas do not all reconnect at the same moment.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    pause: Duration,
    max: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { pause: RETRY.0, max: RETRY.1 }
    }
}

impl Backoff {
    pub(crate) fn urgent() -> Self {
        Self { max: URGENT_RETRY_MAX, ..Self::default() }
    }

    /// Returns the delay before the next attempt. `jitter` is a random number between 0 and 1.
    pub fn pause(&mut self, jitter: f64) -> Duration {
        let pause = self.pause.mul_f64(0.5 + jitter / 2.0);
        self.pause = (self.pause * 2).min(self.max);
        pause
    }

    /// Restores the initial delay after a successful attempt.
    pub fn reset(&mut self) {
        self.pause = RETRY.0;
    }
}
