//! Computes when the driver next needs to run if no event arrives.

use std::time::Duration;

use super::{CatchUp, ConnectionPhase, Driver, DriverPhase};
use crate::host::{Host, Now};
use crate::policy::Lease;

impl<H: Host> Driver<H> {
    /// Returns the time on the monotonic clock at which the host must call `next` again, or `None`
    /// if only an event can create more work.
    pub fn due(&self, now: Now) -> Option<Duration> {
        if self.has_immediate_work(now) {
            return Some(now.steady);
        }
        let retry = match self.link {
            ConnectionPhase::Down(retry_at) => Some(retry_at),
            ConnectionPhase::Connecting | ConnectionPhase::Up => None,
        };
        match &self.phase {
            DriverPhase::Frozen | DriverPhase::Gone => None,
            DriverPhase::Waking { timeout, .. } => earliest([Some(*timeout), retry]),
            DriverPhase::Draining(drain) => {
                earliest([drain.deadline(), retry, self.tick_at(now), self.responses_due(now)])
            }
            DriverPhase::Awake if self.reload_deadline.is_some() => earliest([self.reload_deadline, retry]),
            DriverPhase::Awake => earliest([
                self.catch_up.as_ref().map(|catch_up| self.caught_up_at(catch_up)),
                retry,
                self.tick_at(now),
                self.responses_due(now),
                self.parked.next().map(|at| at.max(now.steady)),
                self.group_commit.expects_until(now.steady).filter(|_| self.policy.prompt && self.responses.len() > 0),
                self.saves.next().filter(|_| self.handover.is_none()),
                self.handover_deadline().or_else(|| self.period_end(now)),
                self.short_due(now),
                self.renew_at.map(|at| now.steady + at.saturating_sub(now.wall)),
                self.poll_deadline(),
                self.recount_due(),
            ]),
        }
    }

    /// Returns whether any work can be done immediately.
    fn has_immediate_work(&self, now: Now) -> bool {
        let has_input = !self.receipts.is_empty()
            || !self.passive_requests.is_empty()
            || (self.is_linked() && self.frames.has_stale());
        match &self.phase {
            DriverPhase::Frozen | DriverPhase::Gone => {
                self.is_attached || !self.requests.is_empty() || !self.passive_requests.is_empty()
            }
            DriverPhase::Waking { .. } => self.is_linked(),
            DriverPhase::Draining(drain) => {
                let is_over = drain.is_over(self.is_linked(), self.frames.are_settled(), now.steady);
                has_input || !drain.is_notified || drain.stuck_since.is_none() || is_over
            }
            DriverPhase::Awake if self.has_restarted => true,
            DriverPhase::Awake if self.reload_deadline.is_some() => self.is_linked(),
            DriverPhase::Awake => {
                has_input
                    || self.messages.have_arrived()
                    || self.log.has_batches()
                    || self.extend_until.is_some()
                    || (self.has_caught_up(now) && self.next_request(now).is_some())
            }
        }
    }

    fn caught_up_at(&self, catch_up: &CatchUp) -> Duration {
        catch_up.until.min(catch_up.idle_deadline)
    }

    pub(super) fn has_caught_up(&self, now: Now) -> bool {
        let is_over = |catch_up| self.caught_up_at(catch_up) <= now.steady;
        self.catch_up.as_ref().is_none_or(|it| (it.remaining == 0 && !it.awaits_outcome) || is_over(it))
            && !self.awaits_backlog(now)
    }

    /// Returns the time of the next tick, or `None` if the component has not requested one.
    fn tick_at(&self, now: Now) -> Option<Duration> {
        Some((now.steady + self.next_tick?.saturating_sub(now.wall)).max(self.tick_after))
    }

    /// Returns the time at which the replica must either announce that it stays awake for longer,
    /// or start to suspend.
    pub(super) fn period_end(&self, now: Now) -> Option<Duration> {
        let until = self.awake_until?;
        let at = |wall: Duration| now.steady + wall.saturating_sub(now.wall);
        Some(match self.policy.lease {
            Lease::Standing { lease_ms } => at(until.saturating_sub(Duration::from_millis(lease_ms) / 2)),
            lease @ (Lease::Invoked { .. } | Lease::Granted { .. }) => {
                let end = at(until.saturating_sub(lease.freeze_margin()));
                self.idle_deadline(now).map_or(end, |idle_deadline| end.min(idle_deadline))
            }
        })
    }

    /// Returns the time at which the replica starts to suspend for being idle, or `None` if it is
    /// busy or has no idle timeout.
    fn idle_deadline(&self, now: Now) -> Option<Duration> {
        let quiet = match self.policy.lease {
            Lease::Standing { .. } => None,
            Lease::Invoked { quiet_ms, .. } => quiet_ms.map(Duration::from_millis),
            Lease::Granted { .. } => self.idle_timeout,
        };
        let at = self.idle_since + quiet?;
        let is_idle = self.is_quiet
            && self.unsettled() == 0
            && self.unanswered() == 0
            && self.requests.is_empty()
            && !self.is_calling
            && !self.is_compacting()
            && !self.wants_log;
        is_idle.then(|| at.max(now.steady + self.held_until.saturating_sub(now.wall)))
    }
}

fn earliest<const N: usize>(times: [Option<Duration>; N]) -> Option<Duration> {
    times.into_iter().flatten().min()
}
