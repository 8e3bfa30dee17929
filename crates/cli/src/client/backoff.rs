//! Exponential backoff with a deadline, for retrying HTTP requests.

use std::time::{Duration, Instant};

#[derive(Clone, Debug)]
pub struct ClientBackoff {
    next: Duration,
    longest: Duration,
    deadline: Instant,
}

impl ClientBackoff {
    /// Creates a backoff whose delay doubles from 10 ms to 1 s, and which expires at `deadline`.
    pub fn until(deadline: Instant) -> Self {
        Self { next: Duration::from_millis(10), longest: Duration::from_secs(1), deadline }
    }

    /// Extends the deadline, to exclude time that was not spent retrying.
    pub fn postpone(&mut self, by: Duration) {
        self.deadline += by;
    }

    /// Returns the next delay, clamped to the deadline, or `None` once the deadline has passed.
    ///
    /// `at_least` is the server's `retry-after` value. It is capped at the maximum delay, because
    /// another replica may be ready sooner.
    pub fn pause(&mut self, now: Instant, at_least: Option<Duration>) -> Option<Duration> {
        let left = self.deadline.checked_duration_since(now).filter(|left| !left.is_zero())?;
        let pause = self.next.max(at_least.unwrap_or_default()).min(self.longest).min(left);
        self.next = (self.next * 2).min(self.longest);
        Some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_one_second_until_deadline() {
        let start = Instant::now();
        let mut backoff = ClientBackoff::until(start + Duration::from_secs(60));
        let pauses: Vec<_> = (0..9).filter_map(|_| backoff.pause(start, None)).map(|p| p.as_millis()).collect();
        assert_eq!(pauses, [10, 20, 40, 80, 160, 320, 640, 1000, 1000]);
        let late = start + Duration::from_millis(59_990);
        assert_eq!(backoff.pause(late, None), Some(Duration::from_millis(10)));
        assert_eq!(backoff.pause(start + Duration::from_secs(60), None), None);
        assert_eq!(backoff.pause(start + Duration::from_secs(61), None), None);
        backoff.postpone(Duration::from_secs(2));
        assert_eq!(backoff.pause(start + Duration::from_secs(61), None), Some(Duration::from_secs(1)));
        assert_eq!(backoff.pause(start + Duration::from_secs(62), None), None);
    }

    #[test]
    fn retry_after_is_honored_up_to_max_delay() {
        let start = Instant::now();
        let mut backoff = ClientBackoff::until(start + Duration::from_secs(60));
        assert_eq!(backoff.pause(start, Some(Duration::from_millis(300))), Some(Duration::from_millis(300)));
        assert_eq!(backoff.pause(start, Some(Duration::from_secs(3600))), Some(Duration::from_secs(1)));
    }
}
