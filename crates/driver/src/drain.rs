//! Flushes accepted writes to the broker before a replica freezes or leaves.
//!
//! The component resends a frame of writes until it is confirmed, even after it is suspended. While
//! unconfirmed writes remain and the broker makes progress, the host therefore keeps reconnecting,
//! reporting failed frames and ticking the component.

use std::time::Duration;

/// How long a connected replica may keep flushing its writes after it is asked to wake again. The
/// broker may be about to confirm writes that clients are waiting for.
const WAKE_GRACE_PERIOD: Duration = Duration::from_millis(500);

/// The progress of a drain: flushing unconfirmed writes to the broker before the replica freezes or
/// leaves the cluster.
#[derive(Debug)]
pub(crate) struct DrainProgress {
    /// Whether the replica leaves the cluster instead of freezing.
    pub(crate) leaves: bool,
    /// How long to keep flushing writes while the broker confirms none of them.
    pub(crate) timeout: Duration,
    /// How long to wait for the outcomes of frames that contain no writes.
    settle: Duration,
    /// Whether the component's `suspend` or `leave` function has been called since the last
    /// reconnection.
    pub(crate) is_notified: bool,
    /// Whether to wait for one connection attempt in order to send the leave message, even if there
    /// are no writes to flush.
    pub(crate) needs_leave_message: bool,
    /// Whether the replica had finished bootstrapping, and so held all the data, when it began
    /// flushing its writes. This is recorded up front because the replica stops serving peers
    /// during the flush.
    pub(crate) was_complete: bool,
    /// Whether `unsent` is up to date for the current iteration of the driver's loop.
    pub(crate) is_counted: bool,
    /// Number of writes that the broker has not confirmed, or `None` before the first count.
    pub(crate) unsent: Option<usize>,
    /// Time at which the broker last made progress, or at which waiting began.
    pub(crate) stuck_since: Option<Duration>,
    /// The time at which to stop flushing writes. Set if the replica is asked to wake again during
    /// the flush.
    pub(crate) wake_deadline: Option<Duration>,
    /// Whether an early checkpoint of the unconfirmed writes was saved, in case the process is
    /// killed before the broker recovers.
    pub(crate) has_early_checkpoint: bool,
    /// Whether the final checkpoint was saved.
    pub(crate) has_final_checkpoint: bool,
}

impl DrainProgress {
    pub(crate) fn new(leaves: bool, timeout: Duration, settle: Duration, is_linked: bool, was_complete: bool) -> Self {
        Self {
            leaves,
            timeout,
            settle,
            is_notified: false,
            needs_leave_message: leaves && !is_linked,
            was_complete,
            is_counted: false,
            unsent: None,
            stuck_since: None,
            wake_deadline: None,
            has_early_checkpoint: false,
            has_final_checkpoint: false,
        }
    }

    pub(crate) fn count(&mut self, unsent: usize, now: Duration) {
        if self.unsent.is_some_and(|before| unsent < before) {
            self.stuck_since = Some(now);
        }
        self.unsent = Some(unsent);
    }

    pub(crate) fn request_wake(&mut self, is_linked: bool, now: Duration) {
        let grace_period = if is_linked { WAKE_GRACE_PERIOD } else { Duration::ZERO };
        self.wake_deadline.get_or_insert(now + grace_period);
    }

    /// Returns the deadline at which the drain ends even if frames are still in flight.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let has_writes = self.unsent.is_some_and(|unsent| unsent > 0);
        let timeout = if has_writes { self.timeout } else { self.timeout.min(self.settle) };
        let end = self.stuck_since? + timeout;
        Some(self.wake_deadline.map_or(end, |wake_deadline| end.min(wake_deadline)))
    }

    /// Returns whether the drain has finished, because everything is flushed or the deadline has
    /// passed.
    pub(crate) fn is_over(&self, is_linked: bool, are_settled: bool, now: Duration) -> bool {
        let is_done = if is_linked { are_settled } else { !self.needs_leave_message };
        (is_done && self.unsent.is_none_or(|unsent| unsent == 0)) || self.deadline().is_some_and(|end| end <= now)
    }
}
