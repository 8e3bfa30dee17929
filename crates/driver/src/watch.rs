//! Notices that the process was stopped: by SIGSTOP, in a frozen container, on a laptop that slept.

use std::time::Duration;

use crate::host::Now;

/// By how much a host may be late before its process counts as having been stopped: longer than a busy machine keeps a thread
/// waiting, shorter than any broker's patience.
const GAP_MIN: Duration = Duration::from_secs(2);

/// When the host has to be back from what it waits for. By the wall clock: others stop with the machine.
#[derive(Clone, Copy, Debug)]
pub struct Watch {
    due: Duration,
}

impl Watch {
    /// Something begins now.
    pub fn new(now: Now) -> Self {
        Self { due: now.wall }
    }

    /// Something takes so long from now on, and nothing is wrong with that.
    pub fn expect(&mut self, within: Duration, now: Now) {
        self.due = now.wall.saturating_add(within);
    }

    /// How late the host is, if that is too much. It makes sure then that its connection lives before it trusts it.
    pub fn gap(&self, now: Now) -> Option<Duration> {
        Some(now.wall.saturating_sub(self.due)).filter(|late| *late > GAP_MIN)
    }
}
