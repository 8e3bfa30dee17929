//! Per-target exponential backoff with jitter, applied after failed wake requests.

use std::time::Duration;

use dayfly_common::Rng;

/// Maximum delay after the first failure. It doubles with each further failure.
const FIRST: Duration = Duration::from_millis(500);
/// Upper limit of the backoff delay. It is short so that, after a failure, a replacement replica
/// can still be woken before the current replica freezes.
const LONGEST: Duration = Duration::from_secs(10);
/// Upper limit for a delay that the target requests with `retry-after`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// The backoff state of one target (a function or URL to wake). Times are relative to the start of
/// `dayfly keep`.
#[derive(Clone, Debug, Default)]
pub struct WakeBackoff {
    failures: u32,
    /// Earliest time at which the next request may be sent.
    until: Duration,
    /// When the current delay began. A request that was sent before this time and fails later does
    /// not lengthen the delay.
    set: Duration,
}

impl WakeBackoff {
    /// Records the failure of a request sent at `begun`.
    ///
    /// The delay doubles and is scaled by a random 50–100%, so that several `dayfly keep` processes
    /// do not retry in lockstep. It is at least `retry_after`. Requests that were already in flight
    /// when the current delay began do not count as further failures.
    pub fn failed(&mut self, now: Duration, begun: Duration, retry_after: Option<Duration>, rng: &mut Rng) {
        let retry_after = retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
        self.until = self.until.max(now + retry_after);
        if self.failures > 0 && begun < self.set {
            return;
        }
        self.failures = self.failures.saturating_add(1);
        self.set = now;
        self.until = self.until.max(now + self.step().mul_f64(0.5 + rng.next_f64() / 2.0));
    }

    pub fn succeeded(&mut self) {
        *self = Self::default();
    }

    /// Records that a request was sent. While the target is failing, this limits it to one request
    /// per backoff interval.
    pub fn begun(&mut self, now: Duration) {
        if self.failures > 0 {
            self.set = now;
            self.until = now + self.step();
        }
    }

    /// Returns the earliest time for the next request, or zero if the target is healthy.
    pub fn until(&self) -> Duration {
        self.until
    }

    fn step(&self) -> Duration {
        FIRST.saturating_mul(1 << (self.failures.max(1) - 1).min(10)).min(LONGEST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn delay_doubles_up_to_limit_and_resets_on_success() {
        let (mut backoff, mut rng) = (WakeBackoff::default(), Rng::new(1));
        assert_eq!(backoff.until(), ms(0));
        let mut now = ms(1_000);
        for max_ms in [500, 1_000, 2_000, 4_000, 8_000, 10_000, 10_000] {
            backoff.begun(now);
            backoff.failed(now, now, None, &mut rng);
            let length = backoff.until() - now;
            assert!((ms(max_ms / 2)..=ms(max_ms)).contains(&length), "{max_ms}: {length:?}");
            now = backoff.until();
        }
        backoff.succeeded();
        assert_eq!(backoff.until(), ms(0));
    }

    #[test]
    fn retry_after_is_honored_up_to_one_minute() {
        let (mut backoff, mut rng) = (WakeBackoff::default(), Rng::new(1));
        backoff.failed(ms(0), ms(0), Some(ms(7_000)), &mut rng);
        assert_eq!(backoff.until(), ms(7_000));
        backoff.succeeded();
        backoff.failed(ms(0), ms(0), Some(ms(3_600_000)), &mut rng);
        assert_eq!(backoff.until(), ms(60_000));
    }

    #[test]
    fn concurrent_failures_count_once() {
        let (mut backoff, mut rng) = (WakeBackoff::default(), Rng::new(1));
        for at in 10..20 {
            backoff.failed(ms(at), ms(1), None, &mut rng);
        }
        assert!(backoff.until() <= ms(519), "{:?}", backoff.until());
        // After a failure, starting one request postpones the next by a full backoff interval (500
        // ms), so a failing target gets one request at a time.
        let now = backoff.until();
        backoff.begun(now);
        assert_eq!(backoff.until(), now + ms(500));
    }
}
