//! Pauses between attempts.

use std::time::Duration;

/// Between two attempts to reach a broker that is away, at first and at most.
const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// The same at most for a replica that is about to freeze or to leave: it has little time.
const RETRY_MAX_IN_HASTE: Duration = Duration::from_secs(1);

/// Pauses between attempts: doubled each time, up to a bound, and shortened by chance to between half and the whole, so
/// that not all replicas come back to a broker at once.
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
    pub(crate) fn in_haste() -> Self {
        Self { max: RETRY_MAX_IN_HASTE, ..Self::default() }
    }

    /// How long to wait before the next attempt. `chance` is drawn from 0 to 1.
    pub fn pause(&mut self, chance: f64) -> Duration {
        let pause = self.pause.mul_f64(0.5 + chance / 2.0);
        self.pause = (self.pause * 2).min(self.max);
        pause
    }

    /// The last attempt has led to something.
    pub fn reset(&mut self) {
        self.pause = RETRY.0;
    }
}
