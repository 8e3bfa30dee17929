//! Counts the peers that can serve a bootstrap again, while it lasts.
//!
//! A new replica waits long for a peer that the broker has reported. That peer may freeze or stop
//! before it responds, and the replica would then reject requests until its wait is over.

use std::time::Duration;

use super::Driver;
use crate::host::{Host, Now};

const RECOUNT_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Recount {
    /// `None` unless the replica is looking for a peer.
    at: Option<Duration>,
}

impl<H: Host> Driver<H> {
    /// Yields [`crate::Task::CountServers`] periodically during a bootstrap. The database must also
    /// be in a broker log or a shared store, because a peer may only be reconnecting.
    pub fn recount_servers(&mut self) {
        self.recount = Some(Recount { at: None });
    }

    pub(super) fn recount_due(&self) -> Option<Duration> {
        self.recount.as_ref()?.at
    }

    /// Returns whether a count is due, and schedules the next.
    pub(super) fn take_recount(&mut self, now: Now) -> bool {
        let is_searching = self.is_awake() && self.is_linked() && !self.is_complete() && !self.wants_log;
        let Some(Recount { at }) = &mut self.recount else { return false };
        let is_due = at.take_if(|at| *at <= now.steady).is_some();
        *at = is_searching.then(|| at.unwrap_or(now.steady + RECOUNT_EVERY));
        is_searching && is_due
    }
}
