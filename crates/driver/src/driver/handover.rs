//! Keeps a replica that is about to leave running while peers bootstrap from it.
//!
//! The replica first sends a heartbeat. Once the broker has confirmed it, the inbox has delivered
//! the announcement of every peer that started earlier.

use std::time::Duration;

use super::Driver;
use crate::host::{Host, Now};

/// What `/v1/status` reports about the peers, under `repair`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// The running peers that do not have the whole database yet.
    pub bootstrapping: u64,
    /// The running peers that have it.
    pub complete: u64,
    /// The number of repair requests that this replica has served.
    pub served: u64,
}

impl PeerStatus {
    /// Reads the status through `field`, which returns the named number in the object `repair`.
    pub fn from_fields(field: impl Fn(&str) -> u64) -> Self {
        Self {
            bootstrapping: field("bootstrapping_peers"),
            complete: field("complete_peers"),
            served: field("answered"),
        }
    }
}

#[derive(Debug)]
pub(super) struct Handover {
    /// The end of the time for both the handover and the flush that follows it.
    until: Duration,
    /// When the handover began, or last served a request.
    progress_at: Duration,
    peers: Option<PeerStatus>,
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

    /// Returns how many peers were still bootstrapping when this replica left, if no other running
    /// replica had the whole database.
    pub fn stranded_peers(&self) -> u64 {
        self.stranded_peers
    }

    /// Returns when the handover ends even if peers are still bootstrapping. A silent peer may be
    /// busy or dead, so it gets the whole timeout only if no other replica can serve it.
    pub(super) fn handover_deadline(&self) -> Option<Duration> {
        let Handover { until, progress_at, peers, .. } = self.handover.as_ref()?;
        let is_only_source = peers.is_some_and(|it| it.bootstrapping > 0 && it.complete == 0);
        Some(if is_only_source { *until } else { (*progress_at + self.policy.settle).min(*until) })
    }

    /// Begins to leave if the handover is over, and returns whether it is.
    pub(super) fn finish_handover(&mut self, now: Now) -> bool {
        let is_settled = self.extend_until.is_none() && self.unsettled() == 0;
        let is_abandoned = !self.is_linked() || self.handover_deadline().is_none_or(|at| at <= now.steady);
        let Some(handover) = &mut self.handover else { return false };
        let peers = handover.peers.unwrap_or_default();
        handover.is_heartbeat_confirmed |= is_settled;
        handover.is_counted = false;
        if !is_abandoned && (!handover.is_heartbeat_confirmed || peers.bootstrapping > 0) {
            return false;
        }
        let timeout = handover.until.saturating_sub(now.steady);
        self.stranded_peers = if peers.complete == 0 { peers.bootstrapping } else { 0 };
        self.leave(if peers.bootstrapping > 0 { timeout.max(self.policy.settle) } else { timeout }, now);
        true
    }
}
