//! The platform's bookkeeping for one replica.

use std::time::{Duration, Instant};

use dayfly_engine::{Phase, Replica};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillReason {
    Killed,
    Reclaimed,
}

pub struct ReplicaSlot {
    pub replica: Replica,
    /// The index of the replica's region in the platform's settings.
    pub region: usize,
    /// The replica's rank in most-recently-used order. Higher is more recent, and negative means
    /// never used.
    pub used: i64,
    pub in_flight: usize,
    pub started_at: Instant,
    /// When the replica is due to be killed, or `None` for never.
    pub dies_at: Option<Instant>,
    /// When the replica was first observed to be frozen, or `None` while it is awake.
    pub frozen_since: Option<Instant>,
    /// Until when a `POST /v1/wake` request keeps this replica awake. Until then, other wake
    /// requests prefer a different replica.
    pub kept_until: Option<Instant>,
    /// Whether the replica has loaded the stored state and woken once, so that it can serve
    /// requests.
    pub is_ready: bool,
    /// Whether the replica had finished bootstrapping when it was last awake.
    pub complete: bool,
    /// Why the platform killed the replica. Once set, the replica gets no more requests.
    pub kill_reason: Option<KillReason>,
}

impl ReplicaSlot {
    pub fn new(replica: Replica, region: usize, used: i64) -> Self {
        Self {
            replica,
            region,
            used,
            in_flight: 0,
            started_at: Instant::now(),
            dies_at: None,
            frozen_since: None,
            kept_until: None,
            is_ready: false,
            complete: false,
            kill_reason: None,
        }
    }

    pub fn is_awake(&self) -> bool {
        matches!(self.replica.report().phase, Phase::Awake { .. })
    }

    /// Returns whether the replica has finished bootstrapping. For a frozen replica, this is the
    /// last known state.
    pub fn is_complete(&self) -> bool {
        let report = self.replica.report();
        match report.phase {
            Phase::Awake { .. } => report.complete,
            Phase::Frozen | Phase::Ended(_) => self.complete,
        }
    }

    /// Returns whether the replica has stopped. Its slot is removed shortly afterwards.
    pub fn has_ended(&self) -> bool {
        matches!(self.replica.report().phase, Phase::Ended(_))
    }

    pub fn update_frozen_since(&mut self, now: Instant) {
        self.frozen_since = match self.replica.report().phase {
            // A replica that is still loading also reports `Frozen`, but must not count as idle.
            Phase::Frozen if self.is_ready => self.frozen_since.or(Some(now)),
            Phase::Frozen | Phase::Awake { .. } | Phase::Ended(_) => None,
        };
    }

    pub fn set_lifetime(&mut self, lifetime: Option<Duration>) {
        self.dies_at = lifetime.map(|lifetime| Instant::now() + lifetime);
    }
}
