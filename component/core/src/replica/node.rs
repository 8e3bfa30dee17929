//! The state that every feature of a replica builds on: the store, the members, local writes and
//! outgoing frames. It does not depend on the features, which borrow it for the duration of a call.

pub mod barrier;
pub mod broadcast;
pub mod bucket;
mod deleted_totals;
pub mod found_values;
pub mod inbox_check;
mod join;
pub mod members;
mod old_checkpoint;
pub mod outage;
mod overlay;
mod quotas;
mod writer_id;
pub mod writes;

use crate::api::{DroppedView, TrafficView};
use crate::config::{Config, FRAME_SLACK_BYTES, FoldTiming};
use crate::dissemination::outbox::Outbox;
use crate::dissemination::overlay::OverlayState;
use crate::dissemination::share_watch::ShareWatch;
use crate::dissemination::snapshot::BrokerLog;
use crate::ids::dot::{Dot, WriterId};
use crate::ids::intervals::DotSet;
use crate::member::clocks::Clocks;
use crate::member::{Members, name_from};
use crate::repair::missing::MissingWrites;
use crate::repair::recent_roots::RecentRoots;
use crate::repair::sharing::Sharing;
use crate::repair::{Repair, RepairLimits};
use crate::store::Store;
use crate::time::{Timestamp, Turn};
use barrier::Barrier;
use broadcast::Broadcast;
use bucket::LogEnd;
use inbox_check::InboxCheck;
use old_checkpoint::LoadedCheckpoint;
use outage::BrokerOutage;
use writes::LocalWriter;

pub struct Node {
    pub config: Config,
    pub name: String,
    pub incarnation: u64,
    /// The time until which this replica has announced that it will keep running.
    pub awake_until: Timestamp,
    pub is_awake: bool,
    pub has_left: bool,
    /// Whether the host has disabled folding for the cluster.
    pub holds_folding: bool,
    pub store: Store,
    pub recent_roots: RecentRoots,
    /// Counts the changes to the set of folded writers.
    pub fold_generation: u64,
    pub loading: Loading,
    /// When a repair last changed the state. It can bring writes that the broker has not received.
    pub fetched_at: Option<Timestamp>,
    pub members: Members,
    pub clocks: Clocks,
    /// The repair sessions, which also track whether bootstrap is complete.
    pub repair: Repair,
    pub missing: MissingWrites,
    pub sharing: Sharing,
    /// Until when the replicas that share the host's store count as writing.
    pub siblings_busy_until: Timestamp,
    pub writer: LocalWriter,
    pub outbox: Outbox,
    pub broadcast: Broadcast,
    /// The state for relaying writes along a spanning tree instead of broadcasting them. `None`
    /// unless the host has set this replica's neighbours.
    pub overlay: Option<OverlayState>,
    pub log: BrokerLog,
    /// The latest read of the log, if a bucket takes the place of the broker.
    pub bucket: Option<LogEnd>,
    pub outage: BrokerOutage,
    pub barrier: Barrier,
    pub inbox_check: InboxCheck,
    pub counts: NodeCounters,
}

/// Tracks saved state that still has to be joined into the store.
#[derive(Default)]
pub struct Loading {
    /// The store from before a freeze that was long enough to force a new bootstrap. Kept until
    /// that bootstrap completes.
    pub pre_freeze_store: Option<Box<Store>>,
    /// When to next remind peers that this replica is loading a checkpoint. `None` if it is not
    /// loading one.
    pub announce_at: Option<Timestamp>,
    /// Whether a checkpoint part has been loaded since the replica last woke.
    pub has_loaded: bool,
    pub checkpoint: Option<LoadedCheckpoint>,
}

/// The counters that `/v1/status` reports.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeCounters {
    pub dropped: DroppedView,
    pub sent: TrafficView,
    pub received: TrafficView,
    pub repair_requests_served: u64,
    pub shares: u64,
    pub combined: u64,
    pub redone: u64,
    pub rescued: u64,
    pub inherited: u64,
    pub fired: u64,
    pub fire_failed: u64,
    pub leases_granted: u64,
    pub leases_rejected: u64,
}

impl Node {
    pub fn new(config: Config, turn: &mut Turn<'_>) -> Self {
        Self {
            name: config.name.clone().unwrap_or_else(|| name_from((turn.chance)())),
            incarnation: turn.now.0,
            awake_until: turn.now,
            is_awake: false,
            has_left: false,
            holds_folding: false,
            store: Store::new(),
            recent_roots: RecentRoots::default(),
            fold_generation: 0,
            loading: Loading::default(),
            fetched_at: None,
            members: Members::new(config.retention_ms, config.skew_ms),
            clocks: Clocks::default(),
            repair: Self::new_repair(&config),
            missing: MissingWrites::default(),
            sharing: Sharing::default(),
            siblings_busy_until: Timestamp(0),
            writer: LocalWriter::new(config.store_bytes),
            outbox: Outbox::default(),
            broadcast: Broadcast::default(),
            overlay: None,
            log: BrokerLog::new(config.log_bytes),
            bucket: None,
            outage: BrokerOutage::default(),
            barrier: Barrier::default(),
            inbox_check: InboxCheck::new(config.bootstrap_ms == 0),
            counts: NodeCounters::default(),
            config,
        }
    }

    pub fn bounds(config: &Config) -> RepairLimits {
        RepairLimits {
            repair_bytes: config.repair_bytes,
            bootstrap_ms: config.bootstrap_ms.into(),
            has_log: config.log_bytes > 0,
        }
    }

    fn new_repair(config: &Config) -> Repair {
        let bounds = Self::bounds(config);
        if config.bootstrap_ms == 0 { Repair::founder(bounds) } else { Repair::joiner(bounds) }
    }

    /// Begins a new incarnation with an empty store, after a freeze so long that the cluster
    /// dropped this member.
    pub fn reincarnate(&mut self, turn: &mut Turn<'_>) {
        self.incarnation = turn.now.0.max(self.incarnation + 1);
        // Use `Store::new()`: the first changes to a `Store::default()` would be missing from
        // checkpoints.
        let pre_freeze_store = std::mem::replace(&mut self.store, Store::new());
        match &mut self.loading.pre_freeze_store {
            Some(earlier) => earlier.join_store(&pre_freeze_store, &DotSet::default()),
            none => *none = Some(Box::new(pre_freeze_store)).filter(|store| !store.is_empty()),
        }
        self.recent_roots = RecentRoots::default();
        self.members = Members::new(self.config.retention_ms, self.config.skew_ms);
        self.writer.id = None;
        self.writer.former_ids.clear();
        self.inbox_check.invalidate();
        // The store is empty now, so force a bootstrap even if this replica originally created the
        // database (`bootstrap_ms` of 0).
        let bootstrap_ms = self.config.bootstrap_ms.max(1000);
        self.repair = Self::new_repair(&Config { bootstrap_ms, ..self.config.clone() });
        self.broadcast.share_watch = ShareWatch::default();
        self.broadcast.heartbeat_at = None;
        self.log.abandon();
        if let Some(overlay) = &mut self.overlay {
            overlay.reset(&self.name, turn.now);
        }
        if self.bucket.is_some() {
            self.use_bucket(false);
        }
        if self.is_awake {
            self.repair.wake(turn, &self.store);
        }
    }

    /// Returns whether bootstrap has completed and no repair response is only partly applied.
    pub fn is_consistent(&self) -> bool {
        self.repair.is_complete() && !self.repair.is_partial()
    }

    /// Returns whether there is evidence of a write that this replica lacks.
    ///
    /// The write may be lost for good, so the evidence lapses when the cluster would have dropped
    /// its holder. A gap is dated by its writer, since every new replica inherits it.
    pub fn lacks_writes(&self, now: Timestamp) -> bool {
        let since = self.evidence_since(now);
        let is_recent = |writer: WriterId| writer.created_at().plus_ms(self.fold_timing().writer_ms) >= since;
        let mut writers = self.store.context().filter(|(writer, _)| is_recent(*writer));
        writers.any(|(_, seen)| !seen.covers(1, seen.max())) || self.missing.has_any(&self.store, since)
    }

    /// Returns the time before which evidence of missing writes has lapsed.
    pub fn evidence_since(&self, now: Timestamp) -> Timestamp {
        Timestamp(now.0.saturating_sub(self.config.retention_ms))
    }

    /// Returns whether the local state is reliable enough to act on: the replica is running and
    /// bootstrapped, and no repair response or checkpoint is only partly applied.
    pub fn can_decide(&self) -> bool {
        self.is_awake && self.is_consistent() && !self.is_loading()
    }

    /// Returns whether a checkpoint or the state from before a long freeze still has to be joined.
    pub fn is_loading(&self) -> bool {
        self.loading.announce_at.is_some() || self.loading.pre_freeze_store.is_some()
    }

    pub fn fold_timing(&self) -> FoldTiming {
        FoldTiming::of(&self.config)
    }

    /// Removes from the store the writers that the cluster has newly folded. Does nothing while a
    /// repair response is only partly applied, since the rest may hold the replacements for those
    /// writers' entries.
    pub fn apply_folds(&mut self) {
        if !self.repair.is_partial() && self.store.apply_fold_state() {
            self.recent_roots.note(self.store.root());
            self.fold_generation += 1;
        }
    }

    /// Returns when this replica is assumed to have caught up after a long broker outage. Writes
    /// that correct the state must wait for that time.
    pub fn caught_up_at(&self) -> Option<Timestamp> {
        self.outage.caught_up_at(self.fold_timing())
    }

    /// Returns whether the dot's writer was folded before the dot reached the cluster, or `None` if
    /// that is no longer known.
    pub fn was_folded_without(&self, dot: Dot) -> Option<bool> {
        self.store.fold_state().tails.of(dot.writer).map(|last| last < dot.seq.0)
    }

    /// Returns the maximum size of a frame in bytes, excluding its header.
    pub fn frame_max_bytes(&self) -> usize {
        (self.config.frame_bytes + FRAME_SLACK_BYTES) as usize
    }
}
