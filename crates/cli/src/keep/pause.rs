//! Per-target exponential backoff with jitter, applied after failed wake requests.

use std::time::Duration;

use dayfly_host::Rng;

/// Maximum delay after the first failure. It doubles with each further failure.
const FIRST: Duration = Duration::from_millis(500);
/// Upper limit of the backoff delay. Kept short so that a retry can still succeed before the
/// current awake period ends.
const LONGEST: Duration = Duration::from_secs(10);
/// Upper limit for a delay that the target requests with `retry-after`.
const ASKED_MAX: Duration = Duration::from_secs(60);

/// The backoff state of one target. Times are relative to the keeper's start.
#[derive(Clone, Debug, Default)]
pub struct Pause {
    failures: u32,
    /// Earliest time at which the next request may be sent.
    until: Duration,
    /// When the current delay began. Failures of requests sent before this do not increase it.
    set: Duration,
}

impl Pause {
    /// Records the failure of a request sent at `begun`.
    ///
    /// The delay doubles and is jittered to 50–100 %, so that keepers do not retry in lockstep. It
    /// is at least `retry_after`. Requests that were already in flight when the current delay began
    /// do not count as further failures.
    pub fn failed(&mut self, now: Duration, begun: Duration, asked: Option<Duration>, chance: &mut Rng) {
        let asked = asked.unwrap_or_default().min(ASKED_MAX);
        self.until = self.until.max(now + asked);
        if self.failures > 0 && begun < self.set {
            return;
        }
        self.failures = self.failures.saturating_add(1);
        self.set = now;
        self.until = self.until.max(now + self.step().mul_f64(0.5 + chance.next_f64() / 2.0));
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
    fn pauses_double_within_their_bounds_and_end_with_a_success() {
        let (mut pause, mut chance) = (Pause::default(), Rng::new(1));
        assert_eq!(pause.until(), ms(0));
        let mut now = ms(1_000);
        for most in [500, 1_000, 2_000, 4_000, 8_000, 10_000, 10_000] {
            pause.begun(now);
            pause.failed(now, now, None, &mut chance);
            let length = pause.until() - now;
            assert!((ms(most / 2)..=ms(most)).contains(&length), "{most}: {length:?}");
            now = pause.until();
        }
        pause.succeeded();
        assert_eq!(pause.until(), ms(0));
    }

    #[test]
    fn what_the_target_asks_for_is_heeded_within_a_minute() {
        let (mut pause, mut chance) = (Pause::default(), Rng::new(1));
        pause.failed(ms(0), ms(0), Some(ms(7_000)), &mut chance);
        assert_eq!(pause.until(), ms(7_000));
        pause.succeeded();
        pause.failed(ms(0), ms(0), Some(ms(3_600_000)), &mut chance);
        assert_eq!(pause.until(), ms(60_000));
    }

    #[test]
    fn a_burst_that_fails_counts_once() {
        let (mut pause, mut chance) = (Pause::default(), Rng::new(1));
        for at in 10..20 {
            pause.failed(ms(at), ms(1), None, &mut chance);
        }
        assert!(pause.until() <= ms(519), "{:?}", pause.until());
        // While the target is failing, sending one request blocks the others for a full interval.
        let now = pause.until();
        pause.begun(now);
        assert_eq!(pause.until(), now + ms(500));
    }
}
