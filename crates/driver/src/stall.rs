//! Detects that the process was paused, for example by SIGSTOP, a container freeze or system sleep.

use std::time::Duration;

use crate::host::Now;

/// If a wait lasts this much longer than requested, the process is assumed to have been paused. The
/// value is longer than scheduling delays on a busy machine and shorter than any broker's heartbeat
/// timeout.
const GAP_MIN: Duration = Duration::from_secs(2);

/// A stall detector that holds the time by which the host's current wait should return.
///
/// It uses the wall clock, because the monotonic clock stops while the machine sleeps.
#[derive(Clone, Copy, Debug)]
pub struct Watch {
    due: Duration,
}

impl Watch {
    /// Creates a detector whose deadline is `now`.
    pub fn new(now: Now) -> Self {
        Self { due: now.wall }
    }

    /// Declares that the host may now block for up to `within` without this counting as a stall.
    pub fn expect(&mut self, within: Duration, now: Now) {
        self.due = now.wall.saturating_add(within);
    }

    /// Returns by how much the host overran its expected wait, if that is enough to indicate that
    /// the process was paused. The host should then check that its broker connection is still
    /// alive.
    pub fn gap(&self, now: Now) -> Option<Duration> {
        Some(now.wall.saturating_sub(self.due)).filter(|late| *late > GAP_MIN)
    }
}
