//! The replica state machine: each call takes an event and returns effects for the host.
//!
//! `node` holds the state that all features share. Each feature has a module that owns its state
//! and borrows the node: `repair`, `combiner`, `expiry`, `idempotency`, `corrections`, `folding`,
//! `views`, `triggers`, `leases`, `deletions`, `watches`, `tokens`, `sealing`, `resend`,
//! `fresh_reads` and `journal`.
//!
//! [`Replica`] only routes events to the features, in the right order. Its methods are grouped by
//! the kind of event: the lifecycle here, frames in `incoming`, timers in `deadlines`, HTTP in
//! `invocations`, `requests`, `client_writes`, `groups` and `status`, checkpoints and the log in
//! `stored`, a bucket's log in `bucket`, a shared store in `shared_store`, instance recycling in
//! `recycling`, and the remaining WIT interfaces in `interfaces`.

mod bucket;
mod client_writes;
mod combiner;
mod corrections;
mod deadlines;
mod deletions;
mod expiry;
mod folding;
mod fresh_reads;
mod groups;
mod idempotency;
mod import;
mod incoming;
mod interfaces;
mod invocations;
mod journal;
mod leases;
mod node;
mod recycling;
mod repair;
mod requests;
mod resend;
mod retry_barrier;
mod sealing;
mod shared_store;
mod shared_watch;
mod status;
mod stored;
mod tokens;
mod triggers;
mod views;
mod watches;

use crate::config::{Config, ConfigError};
use crate::dissemination::log_check::LogCheck;
use crate::effect::{Effects, PublishOutcome, Receipt};
pub use crate::effect::{Part, Saved};
use crate::member::AWAKE_PERIOD_MAX_MS;
use crate::store::Store;
use crate::time::{Timestamp, Turn};
use crate::views::{TICK_ROWS, ViewRegistry};
use crate::wire::frame::FrameBody;
pub use bucket::Slice;
use combiner::Combiner;
use corrections::Corrections;
use deadlines::Deadline;
use deletions::Deletions;
use expiry::Collector;
use folding::FoldScheduler;
use fresh_reads::FreshReads;
use idempotency::Idempotency;
use journal::DeltaJournal;
use leases::LeaseClaims;
use node::Node;
pub use node::bucket::LogEnd;
use node::outage::Recovery;
use repair::AntiEntropy;
use resend::UnsentWrites;
use retry_barrier::RetryBarrier;
pub use sealing::KeyState;
use sealing::Sealing;
pub use shared_store::Scanned;
use triggers::TriggerRunner;
use watches::WatchRegistry;

/// A gap between two host calls that is longer than this counts as a pause. After a pause, the
/// replica reads its inbox backlog before it retries any repair request.
const PAUSE_THRESHOLD_MS: u64 = 1_000;
/// The delay before a replica that has started or resumed broadcasts its state digest. It is long
/// enough to read the inbox backlog, and shorter than the delay before peers start a repair.
const WAKE_HEARTBEAT_MS: u64 = 250;
/// A running replica of the database.
///
/// A replica performs no I/O. The host calls a method for each event, passes the time and a source
/// of randomness, and carries out the effects that the method returns.
///
/// # Examples
///
/// ```
/// use dayfly_core::config::Config;
/// use dayfly_core::http::Request;
/// use dayfly_core::replica::Replica;
/// use dayfly_core::time::{Timestamp, Turn};
///
/// // A real host passes its wall clock and a secure RNG.
/// let mut turn = Turn { now: Timestamp(1_800_000_000_000), chance: &mut || 42 };
///
/// // With `bootstrap_ms: 0`, the replica founds a new database.
/// let config = Config { bootstrap_ms: 0, ..Config::with_defaults("example") };
/// let (mut replica, _effects) = Replica::start(config, &mut turn)?;
///
/// let request = Request {
///     method: "POST".into(),
///     path: "/v1/data/gcounter/visits".into(),
///     body: br#"{"increment":3}"#.to_vec(),
///     ..Request::default()
/// };
/// let response = replica.invoke(&request, &mut turn);
/// assert_eq!(response.body, br#"{"key":"visits","type":"gcounter","value":3}"#);
///
/// // The host publishes the frames, and responds once the broker has confirmed `after`.
/// assert!(response.effects.frames.iter().any(|frame| Some(frame.id) == response.after));
/// # Ok::<(), dayfly_core::config::ConfigError>(())
/// ```
pub struct Replica {
    node: Node,
    anti_entropy: AntiEntropy,
    combiner: Combiner,
    log_check: LogCheck,
    collector: Collector,
    idempotency: Idempotency,
    corrections: Corrections,
    folding: FoldScheduler,
    views: ViewRegistry,
    triggers: TriggerRunner,
    claims: LeaseClaims,
    fresh_reads: FreshReads,
    retry_barrier: RetryBarrier,
    deletions: Deletions,
    watches: WatchRegistry,
    sealing: Sealing,
    journal: DeltaJournal,
    unsent: UnsentWrites,
    calls: CallHistory,
}

/// Bookkeeping about the host's calls, used to detect freezes and to acknowledge messages.
#[derive(Default)]
struct CallHistory {
    last_at: Timestamp,
    /// When the replica was suspended, unless it has woken or reset itself since.
    suspended_at: Option<Timestamp>,
    /// The time by which the replica asked the host to call it again. `None` while it is suspended.
    wanted_at: Option<Timestamp>,
    /// Whether the replica reset itself during the current call, after a long freeze.
    has_restarted: bool,
    /// Whether the host has reconnected since it last reported publish outcomes.
    has_reconnected: bool,
    /// The number of messages received since the start.
    messages: u64,
}

impl Replica {
    /// Validates the configuration and starts a replica with an empty store.
    pub fn start(config: Config, turn: &mut Turn<'_>) -> Result<(Self, Effects), ConfigError> {
        config.check()?;
        let mut replica = Self {
            anti_entropy: AntiEntropy::new(config.bootstrap_ms == 0),
            combiner: Combiner::default(),
            log_check: LogCheck::default(),
            collector: Collector::default(),
            idempotency: Idempotency::default(),
            corrections: Corrections::default(),
            folding: FoldScheduler::default(),
            views: ViewRegistry::new(config.store_bytes),
            triggers: TriggerRunner::default(),
            claims: LeaseClaims::default(),
            fresh_reads: FreshReads::default(),
            retry_barrier: RetryBarrier::default(),
            deletions: Deletions::default(),
            watches: WatchRegistry::default(),
            sealing: Sealing::default(),
            journal: DeltaJournal::default(),
            unsent: UnsentWrites::default(),
            calls: CallHistory { last_at: turn.now, ..CallHistory::default() },
            node: Node::new(config, turn),
        };
        let effects = replica.effects(turn);
        Ok((replica, effects))
    }

    /// Returns the replica's name.
    pub fn name(&self) -> &str {
        &self.node.name
    }

    /// Returns the incarnation number, which exceeds that of any earlier replica with this name if
    /// clocks are correct.
    pub fn incarnation(&self) -> u64 {
        self.node.incarnation
    }

    /// Returns the store, for inspection by tests.
    pub fn store(&self) -> &Store {
        &self.node.store
    }

    /// Marks the replica as running until `awake_until`, and announces that to the cluster.
    pub fn wake(&mut self, awake_until: Timestamp, turn: &mut Turn<'_>) -> Effects {
        // A suspended replica may serve reads, but they must not hide how long it has received
        // nothing: folding relies on the reset after a pause that exceeds the retention.
        self.calls.last_at = self.calls.suspended_at.take().unwrap_or(self.calls.last_at);
        self.begin(turn);
        let was_awake = self.node.is_awake;
        self.node.is_awake = true;
        self.node.loading.announce_at = None;
        self.node.note_checkpoint();
        if std::mem::take(&mut self.node.has_left) {
            // This replica had announced that it left the cluster, so it rejoins as a new
            // incarnation.
            self.node.incarnation = turn.now.0.max(self.node.incarnation + 1);
            // The replica had no inbox after it left, so it may have missed frames.
            self.node.inbox_check.invalidate();
        }
        self.node.awake_until = awake_until.min(turn.now.plus_ms(AWAKE_PERIOD_MAX_MS)).max(turn.now);
        let own = self.node.record();
        self.node.members.observe(&own, turn.now);
        let is_new_period = !was_awake || self.calls.has_restarted;
        let body = if is_new_period { FrameBody::Wake } else { FrameBody::Heartbeat };
        self.node.announce(body, turn);
        if is_new_period {
            self.node.repair.wake(turn, &self.node.store);
            // Schedule a heartbeat with the state digest, late enough to read the inbox backlog
            // first. Skip it if writes are relayed instead of broadcast directly, since the
            // relaying replica's frames already carry a digest to compare with.
            self.node.broadcast.heartbeat_at =
                self.node.is_direct(turn.now).then(|| turn.now.plus_ms(WAKE_HEARTBEAT_MS));
        }
        self.work(turn);
        self.effects(turn)
    }

    /// Runs the timers that are due.
    pub fn tick(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        self.deletions.step(&mut self.node, turn);
        self.work(turn);
        self.corrections.make(&mut self.node, &mut self.idempotency, turn.now, turn);
        self.follow_changes(TICK_ROWS, turn);
        self.effects(turn)
    }

    /// Sends the current write batch without waiting for more writes.
    pub fn send_burst(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        if self.node.overlay.is_none() && !self.node.is_batch_blocked() {
            self.node.flush(turn);
        }
        self.work(turn);
        self.effects(turn)
    }

    /// Prepares for a freeze: marks the replica as no longer running and sends all pending frames.
    pub fn suspend(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.collector.note_suspended();
        self.begin(turn);
        self.calls.suspended_at.get_or_insert(turn.now);
        self.send_pending(turn);
        if self.node.broadcast.heartbeat_at.take().is_some() {
            self.node.announce(FrameBody::Heartbeat, turn);
        }
        self.pause_log(turn);
        self.node.is_awake = false;
        self.effects(turn)
    }

    /// Sends all pending work before a freeze or shutdown, since the replica may never run again.
    fn send_pending(&mut self, turn: &mut Turn<'_>) {
        self.deletions.finish(&mut self.node, turn);
        // Resend failed frames without waiting for their backoff.
        self.node.resend_failed(Timestamp(u64::MAX), turn);
        // If this replica is the combiner, broadcast the shares collected so far.
        self.combiner.send_combined(&mut self.node, turn);
        // Release the reservations on bounded counters, so that other replicas can decrement them.
        self.claims.end_claims(&mut self.node, true, turn);
        // Request a run of each trigger that is due, since this may be the only replica that has
        // seen its threshold reached.
        self.triggers.request_due_triggers(&mut self.node, &self.views, &self.corrections, true, turn);
        // Make the pending corrections and flush all local writes.
        self.corrections.make(&mut self.node, &mut self.idempotency, Timestamp(u64::MAX), turn);
        self.node.flush_all(turn);
        if !self.node.has_stale_writes(turn.now) {
            self.node.publish_unblocked(true);
        }
    }

    /// Shuts down gracefully: sends all pending frames, transfers this replica's writer ids to a
    /// peer, and announces that it leaves the cluster.
    pub fn leave(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        self.send_pending(turn);
        self.node.hand_over_writers(turn);
        self.pause_log(turn);
        self.node.log.abandon();
        self.node.is_awake = false;
        self.node.has_left = true;
        // Stale writes cannot wait any longer.
        if self.is_due(Deadline::Unsent, turn.now) {
            self.unsent.resend(&mut self.node, &mut self.folding.lost_writes, turn);
            self.node.flush_all(turn);
        }
        self.node.resend_failed(Timestamp(u64::MAX), turn);
        self.node.publish_unblocked(true);
        let own = self.node.record();
        self.node.members.observe(&own, turn.now);
        self.node.announce(FrameBody::Heartbeat, turn);
        self.effects(turn)
    }

    /// Handles encoded frames received from the broker.
    pub fn receive(&mut self, bodies: &[Vec<u8>], turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        self.node.send_found_values(turn);
        for body in bodies {
            self.calls.messages += 1;
            if let Some(plain) = self.sealing.unseal_received(&mut self.node, body, turn)
                && let Some((frame, writes)) = self.open(&plain, true)
            {
                self.handle_frame(frame, writes, body.len(), turn);
            }
        }
        self.work(turn);
        self.corrections.make(&mut self.node, &mut self.idempotency, turn.now, turn);
        self.effects(turn)
    }

    /// Handles the publish outcomes of frames that earlier calls returned.
    pub fn settle(&mut self, receipts: &[Receipt], turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        let (was_cut_off, mut has_returned) = (self.node.outage.is_active(), false);
        for receipt in receipts {
            has_returned |= receipt.verdict != PublishOutcome::Failed && self.node.has_stale_writes(turn.now);
            self.note_outcome(receipt.verdict, turn.now);
            if let Some(gone) = self.node.outbox.settle(*receipt, turn.now) {
                self.node.handle_lost_inbox(&gone, turn);
            }
            self.node.repair.settle(*receipt, turn.now);
            self.claims.settle(&mut self.node, *receipt, turn);
            if self.node.log.settle(*receipt, turn.now) {
                self.announce_snapshot(turn);
            }
        }
        let has_reconnected = std::mem::take(&mut self.calls.has_reconnected);
        if has_returned {
            self.unsent.withhold(&mut self.node, turn);
        } else if has_reconnected || (was_cut_off && !self.node.outage.is_active()) {
            // During the rest of their backoff, newer writes would overtake the failed ones.
            self.node.resend_failed(Timestamp(u64::MAX), turn);
        }
        self.node.publish_unblocked(false);
        self.work(turn);
        self.effects(turn)
    }

    /// Runs at the start of every call, to detect freezes and broker outages and to advance the TTL
    /// clock.
    fn begin(&mut self, turn: &mut Turn<'_>) {
        let pause_ms = turn.now.since_ms(self.calls.last_at);
        self.calls.last_at = turn.now;
        self.calls.has_restarted = pause_ms > self.node.config.retention_ms;
        if self.calls.has_restarted {
            self.calls.suspended_at = None;
            return self.restart(turn);
        }
        if let Some(since) = self.node.outage.silent_since(turn.now) {
            self.begin_outage(since);
        }
        if pause_ms > PAUSE_THRESHOLD_MS {
            self.node.repair.resume_after_pause(turn.now);
            if self.calls.wanted_at.is_none_or(|at| turn.now.since_ms(at) > PAUSE_THRESHOLD_MS) {
                self.node.clocks.resume(turn.now);
            }
        }
        if let Some(overlay) = &mut self.node.overlay {
            overlay.detect_pause(turn.now);
        }
        self.watches.expire_etags(&mut self.node.store, turn.now);
        self.collector.advance_time(&mut self.node, turn.now);
    }

    /// Resets the replica after it was frozen for so long that the cluster dropped it as a member
    /// and its inbox expired.
    fn restart(&mut self, turn: &mut Turn<'_>) {
        let unsettled = self.node.outbox.reset();
        self.claims.reset(&unsettled);
        self.unsent.keep(unsettled, &mut self.node.store);
        self.node.reincarnate(turn);
        self.node.clocks.resume(turn.now);
        self.collector = Collector::default();
        self.collector.advance_time(&mut self.node, turn.now);
        self.watches.invalidate(&mut self.node.store);
        self.journal = DeltaJournal::default();
        self.views = ViewRegistry::new(self.node.config.store_bytes);
        self.triggers.restart();
        self.fresh_reads.restart();
        self.deletions = Deletions::default();
        // Discard the peers' deltas that were collected for a merged broadcast. They were never
        // acknowledged, so the broker redelivers them to the next replica that does the merging.
        self.combiner = Combiner::default();
        self.anti_entropy.restart();
        if !self.log_check.is_done() {
            self.log_check.restart();
        }
    }

    /// Returns whether the replica has no unfinished work, either for itself or for its peers.
    fn has_no_pending_work(&self) -> bool {
        self.node.repair.is_complete()
            && self.node.repair.is_idle()
            && self.node.outbox.is_settled()
            && self.combiner.due().is_none()
            && !self.node.log.is_writing()
            && !self.log_check.is_urgent()
            && self.unsent.is_empty()
            && self.corrections.is_idle()
            && !self.collector.is_waiting()
            && self.claims.is_empty()
            && !self.fresh_reads.is_waiting()
            && self.deletions.is_empty()
            && !self.idempotency.holds_requests()
            && self.triggers.is_idle()
            && !self.node.inbox_check.is_pending()
            && self.folding.is_idle(&self.node)
    }

    /// Runs at the end of every call, and collects the effects for the host.
    fn effects(&mut self, turn: &mut Turn<'_>) -> Effects {
        if self.unsent.is_empty() && self.claims.has_revoked_spend(&self.node, turn.now) {
            self.discard_state(turn);
        }
        self.corrections.plan(&mut self.node, &mut self.idempotency, turn);
        self.run_programs(turn);
        self.combiner.respond_to_probes(&mut self.node, turn);
        if self.node.bucket.is_some() {
            self.log_local_removals(turn);
            self.node.broadcast.heartbeat_at = None;
        }
        if !self.node.broadcast.frames.is_empty() {
            self.node.outage.note_publish(turn.now);
        }
        let next_tick = self.next_tick(turn.now);
        self.calls.wanted_at = next_tick.filter(|_| self.node.is_awake);
        let open = [self.combiner.first_message(), self.node.outbox.first_message(), self.node.log.first_message()];
        let done_with = open.into_iter().flatten().min().map_or(self.calls.messages, |first| first - 1);
        Effects {
            frames: std::mem::take(&mut self.node.broadcast.frames)
                .into_iter()
                .map(|frame| self.sealing.seal_frame(&self.node, frame, turn))
                .collect(),
            next_tick,
            serve_anyone: self.node.is_awake && self.node.repair.is_complete(),
            quiet: !self.node.repair.has_divergent_peer()
                && !self.node.sharing.is_active()
                && self.node.broadcast.heartbeat_at.is_none()
                && self.has_no_pending_work()
                && !self.views.are_behind()
                && !self.trigger_awaits_log(turn.now)
                && !self.triggers.conditions().is_imminent(turn.now)
                && self.node.overlay.as_ref().is_none_or(|overlay| overlay.is_idle() && overlay.agrees()),
            started_anew: self.calls.has_restarted,
            replay: self.node.is_awake
                && self.node.bucket.is_none()
                && (self.node.repair.wants_replay() || self.node.log.wants_replay() || self.log_check.wants_replay()),
            done_with,
        }
    }

    fn note_outcome(&mut self, outcome: PublishOutcome, now: Timestamp) {
        self.node.outage.note_response();
        if outcome == PublishOutcome::Failed {
            return self.begin_outage(now);
        }
        if self.node.outage.is_active() {
            self.collector.postpone(now);
            self.node.clocks.resume(now);
        }
        match self.node.outage.recover(self.node.fold_timing(), now) {
            Recovery::AfterLongOutage => self.node.inbox_check.require(),
            Recovery::CatchingUp => {}
            // A bucket can serve reads while it rejects writes.
            Recovery::Complete if self.node.bucket.is_some() && self.node.outbox.has_failed_writes() => {}
            Recovery::Complete => self.folding.lost_writes.forget_unconfirmed(&mut self.node),
        }
    }

    fn begin_outage(&mut self, at: Timestamp) {
        if !self.node.outage.is_active() {
            self.node.outage.begin(at);
            self.folding.lost_writes.track_unconfirmed(&mut self.node);
        }
    }
}
