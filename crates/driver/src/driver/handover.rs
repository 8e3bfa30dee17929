//! Keeps a replica that is about to leave running while peers bootstrap from it, or triggers fire.
//!
//! The replica first sends a heartbeat. Once the broker has confirmed it, the inbox has delivered
//! the announcement of every peer that started earlier.

use std::time::Duration;

use super::Driver;
use crate::host::{Host, Now};

/// What `/v1/status` reports about the peers, and about other sources of the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// The running peers that do not have the whole database yet.
    pub bootstrapping: u64,
    /// The running peers that have it.
    pub complete: u64,
    /// The number of repair requests that this replica has served.
    pub served: u64,
    /// Whether the broker log has this replica's data.
    pub is_logged: bool,
}

impl PeerStatus {
    /// Reads the status through two functions that return the value at a JSON pointer.
    pub fn from_fields(number: impl Fn(&str) -> Option<u64>, flag: impl Fn(&str) -> Option<bool>) -> Self {
        let number = |pointer| number(pointer).unwrap_or(0);
        Self {
            bootstrapping: number("/repair/bootstrapping_peers"),
            complete: number("/repair/complete_peers"),
            served: number("/repair/answered"),
            is_logged: number("/log/bound_bytes") > 0 && flag("/log/checking") == Some(false),
        }
    }

    /// Returns how many peers can get the database only from this replica.
    fn dependent(self) -> u64 {
        if self.complete > 0 || self.is_logged { 0 } else { self.bootstrapping }
    }
}

#[derive(Debug)]
pub(super) struct Handover {
    /// The end of the time for both the handover and the flush that follows it.
    until: Duration,
    /// When the handover began, or last served a request.
    progress_at: Duration,
    peers: Option<PeerStatus>,
    has_due_triggers: bool,
    is_heartbeat_confirmed: bool,
    /// Whether `peers` is up to date for the current turn.
    pub(super) is_counted: bool,
}

impl<H: Host> Driver<H> {
    /// Like [`Driver::leave`], but first serves the peers that are bootstrapping, within the same
    /// `timeout`. The host must call [`Driver::peers`] for each [`crate::Task::CountUnsent`].
    pub fn hand_over(&mut self, timeout: Duration, now: Now) {
        // A platform that grants the running time leaves none for this.
        if !(self.is_awake() && self.is_linked() && self.serves_anyone) || self.policy.lease.span().is_none() {
            return self.leave(timeout, now);
        }
        self.extend_until = self.awake_until.max(Some(now.wall + timeout));
        self.handover = Some(Handover {
            until: now.steady + timeout,
            progress_at: now.steady,
            peers: None,
            has_due_triggers: false,
            is_heartbeat_confirmed: false,
            is_counted: false,
        });
    }

    /// Reports the state of the peers.
    pub fn peers(&mut self, peers: PeerStatus, now: Now) {
        if let Some(handover) = &mut self.handover
            && handover.peers.replace(peers).is_some_and(|before| before.served != peers.served)
        {
            handover.progress_at = now.steady;
        }
    }

    /// Reports whether triggers are due, which a replica fires before it leaves. Call this with
    /// [`Driver::peers`].
    pub fn due_triggers(&mut self, has_due_triggers: bool) {
        self.handover.iter_mut().for_each(|handover| handover.has_due_triggers = has_due_triggers);
    }

    fn is_firing(&self) -> bool {
        !self.is_quiet && self.handover.as_ref().is_some_and(|handover| handover.has_due_triggers)
    }

    /// Returns how many peers were still bootstrapping when this replica left, if neither another
    /// running replica nor the broker log had the whole database.
    pub fn stranded_peers(&self) -> u64 {
        self.stranded_peers
    }

    /// Returns when the handover ends even if peers are still bootstrapping. A silent peer may be
    /// busy or dead, so it gets the whole timeout only if it has no other source.
    pub(super) fn handover_deadline(&self) -> Option<Duration> {
        let Handover { until, progress_at, peers, .. } = self.handover.as_ref()?;
        let is_only_source = peers.is_some_and(|it| it.dependent() > 0);
        Some(if is_only_source || self.is_firing() { *until } else { (*progress_at + self.policy.settle).min(*until) })
    }

    /// Begins to leave if the handover is over, and returns whether it is.
    pub(super) fn finish_handover(&mut self, now: Now) -> bool {
        let is_settled = self.extend_until.is_none() && self.unsettled() == 0;
        let is_abandoned = !self.is_linked() || self.handover_deadline().is_none_or(|at| at <= now.steady);
        let is_firing = self.is_firing();
        let Some(handover) = &mut self.handover else { return false };
        let peers = handover.peers.unwrap_or_default();
        handover.is_heartbeat_confirmed |= is_settled;
        handover.is_counted = false;
        if !is_abandoned && (!handover.is_heartbeat_confirmed || peers.bootstrapping > 0 || is_firing) {
            return false;
        }
        let timeout = handover.until.saturating_sub(now.steady);
        self.stranded_peers = peers.dependent();
        self.leave(if peers.bootstrapping > 0 || is_firing { timeout.max(self.policy.settle) } else { timeout }, now);
        true
    }
}
