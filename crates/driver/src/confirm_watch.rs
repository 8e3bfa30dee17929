//! Detects a broker that keeps a connection alive but confirms nothing, as RabbitMQ can after the
//! loss of a node.

use std::time::Duration;

/// The range of the time without a publish outcome after which the connection is given up. It
/// doubles after each expiry, so that a slow connection can still finish a frame.
const DEADLINE: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(120));
/// The most time that one check counts. Hosts check every 2 s, so any more was a pause.
const STEP_MAX: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct ConfirmWatch {
    checked_at: Duration,
    /// When the broker last reported a publish outcome.
    progress_at: Duration,
    /// For how long frames have been in flight since then, on any connection.
    waited: Duration,
    /// The part of `waited` that counts towards `deadline`.
    counted: Duration,
    deadline: Duration,
}

impl ConfirmWatch {
    /// Creates the state that follows a publish outcome at `now`.
    pub(crate) fn new(now: Duration) -> Self {
        Self {
            checked_at: now,
            progress_at: now,
            waited: Duration::ZERO,
            counted: Duration::ZERO,
            deadline: DEADLINE.0,
        }
    }

    /// Returns whether the deadline has expired. `oldest` is the publish time of the oldest frame
    /// in flight.
    pub(crate) fn check(&mut self, oldest: Option<Duration>, has_alarm: bool, now: Duration) -> bool {
        let since = std::mem::replace(&mut self.checked_at, now);
        let elapsed = oldest.map_or(Duration::ZERO, |oldest| now.saturating_sub(since.max(oldest)).min(STEP_MAX));
        self.waited += elapsed;
        // A new connection would be blocked too.
        self.counted = if has_alarm { Duration::ZERO } else { self.counted + elapsed };
        let has_expired = self.counted >= self.deadline;
        if has_expired {
            (self.counted, self.deadline) = (Duration::ZERO, (2 * self.deadline).min(DEADLINE.1));
        }
        has_expired
    }

    /// Leaves out the `busy` time before `now`, in which the host could not have read an outcome.
    pub(crate) fn skip(&mut self, oldest: Duration, busy: Duration, now: Duration) {
        self.progress_at = now.min(oldest.max(self.progress_at) + busy);
        self.checked_at = now.min(oldest.max(self.checked_at) + busy);
    }

    pub(crate) fn waited(&self) -> Duration {
        self.waited
    }

    /// Returns for how long a frame that was published at `oldest` has seen no outcome of any
    /// frame.
    pub(crate) fn silence(&self, oldest: Duration, now: Duration) -> Duration {
        now.saturating_sub(oldest.max(self.progress_at)).max(self.waited)
    }
}
