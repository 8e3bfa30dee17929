//! All timers of a replica, in one table.
//!
//! Each deadline is computed from the state that it depends on, so a timer can be neither forgotten
//! nor left running.

use super::triggers::ATTEMPTS_MAX;
use super::{Replica, repair};
use crate::dissemination::overlay::OverlayState;
use crate::time::{Timestamp, Turn};
use crate::values::catalog::SystemCatalog;
use crate::views::TURN_ROWS;
use crate::wire::frame::FrameBody;

#[derive(Clone, Copy, Debug)]
pub enum Deadline {
    /// Broadcast the peers' deltas that this replica has collected for merging.
    Combined,
    /// Send the batch of local writes.
    WriteBatch,
    /// Resend the frames whose publish failed.
    Resend,
    /// Send the writes that were unconfirmed during a long freeze or a long outage.
    Unsent,
    /// Broadcast directly, because the combiner has been silent for too long.
    CombinerSilent,
    /// Send or retry repair requests, or stop waiting for a peer to bootstrap from.
    Repair,
    /// Send a heartbeat with the state digest and the time until which this replica will run.
    Heartbeat,
    /// Send pending frames to the neighbours in the spanning tree, or detect neighbours that have
    /// stopped sending.
    Overlay,
    /// Request or continue writing a full copy of the state to the broker log.
    Snapshot,
    /// Replay the broker log to check that it contains this replica's state.
    LogCheck,
    /// Remove the expired internal records for idempotency keys and session tokens.
    Records,
    /// Hide an item whose TTL runs out, and report that to views and watches.
    Expire,
    /// Start removing expired items, or time out a removal that is waiting for the inbox backlog.
    Collect,
    /// Remove the next slice of a large deletion.
    Delete,
    /// Make the writes that correct the result of a race, such as an increment applied by two
    /// replicas.
    Correct,
    /// Check whether a folding step is due.
    Fold,
    /// Continue evaluating views that lag behind the store.
    Views,
    /// Request that a trigger's action be run, or time out a run that was assigned to this replica.
    Trigger,
    /// Time out a client request that is on hold (for a bounded-counter reservation, for a fresh
    /// read, or because its rejection is delayed), or retry the check for missed frames.
    Claim,
    /// Resend a probe.
    Probe,
    /// Have the host call the replica although there is no work. Otherwise an idle replica would
    /// mistake the long gap between calls for a freeze.
    KeepAlive,
}

impl Deadline {
    const OF_REPLICATION: [Self; 14] = [
        Self::Combined,
        Self::WriteBatch,
        Self::Resend,
        Self::Unsent,
        Self::CombinerSilent,
        Self::Repair,
        Self::Heartbeat,
        Self::Overlay,
        Self::Snapshot,
        Self::LogCheck,
        Self::Records,
        Self::Correct,
        Self::Fold,
        Self::KeepAlive,
    ];
    const OF_PROGRAMS: [Self; 7] =
        [Self::Views, Self::Trigger, Self::Claim, Self::Probe, Self::Expire, Self::Collect, Self::Delete];
}

impl Replica {
    /// Once the replica has bootstrapped, checks its checkpoint, and joins and sends the writes
    /// from before a long freeze or outage.
    fn restore_earlier_writes(&mut self, turn: &mut Turn<'_>) {
        if self.node.is_awake && self.node.repair.is_complete() {
            self.node.check_checkpoint(turn);
        }
        if self.node.is_awake && self.node.repair.is_complete() {
            self.unsent.restore_pre_freeze_state(&mut self.node);
        }
        if self.is_due(Deadline::Unsent, turn.now) {
            self.unsent.resend(&mut self.node, &mut self.folding.lost_writes, turn);
        }
    }

    /// Runs the replication work whose deadlines have passed.
    pub(super) fn work(&mut self, turn: &mut Turn<'_>) {
        self.node.members.expire(turn.now);
        self.node.apply_folds();
        self.collector.advance_time(&mut self.node, turn.now);
        if self.is_due(Deadline::Combined, turn.now) {
            self.combiner.send_combined(&mut self.node, turn);
        }
        if self.is_due(Deadline::WriteBatch, turn.now) {
            self.node.flush(turn);
        }
        if self.is_due(Deadline::Resend, turn.now) {
            self.node.resend_failed(turn.now, turn);
        }
        if self.is_due(Deadline::CombinerSilent, turn.now) {
            self.node.bypass_combiner(turn);
        }
        if self.node.loading.pre_freeze_store.is_some() {
            // A repair that is due would otherwise postpone the writes from before the freeze.
            self.restore_earlier_writes(turn);
        }
        if self.node.is_awake {
            repair::tick(&mut self.node, turn);
        }
        self.restore_earlier_writes(turn);
        if self.node.is_awake && self.node.is_consistent() && self.unsent.is_empty() {
            self.claims.release_orphans(&mut self.node, turn);
        }
        if self.anti_entropy.announce(&mut self.node, turn) {
            // Bootstrap has finished, so responses no longer carry `dayfly-complete: false`.
            // Watched responses have therefore changed.
            self.watches.invalidate(&mut self.node.store);
        }
        self.folding.lost_writes.rewrite(&mut self.node, turn);
        if self.is_due(Deadline::Fold, turn.now) {
            self.folding.tick(&mut self.node, turn);
        }
        if self.is_due(Deadline::Heartbeat, turn.now) {
            self.node.broadcast.heartbeat_at = None;
            self.node.announce(FrameBody::Heartbeat, turn);
        }
        if self.node.is_awake {
            self.node.tick_overlay(turn);
        }
        if self.node.is_awake && self.node.repair.is_complete() {
            self.tick_log(turn);
        }
    }

    /// Runs the due work of views, triggers, counter leases and expiry. This comes last in a call
    /// because it depends on all of the call's changes.
    pub(super) fn run_programs(&mut self, turn: &mut Turn<'_>) {
        self.follow_changes(TURN_ROWS, turn);
        if !self.node.is_awake {
            return;
        }
        if !self.triggers.is_idle() {
            self.triggers.drop_overdue(turn.now);
            for _ in 0..ATTEMPTS_MAX {
                if !self.triggers.fire_next(&mut self.node, turn) {
                    break;
                }
                // Firing a trigger writes a record of the run. Process that record before firing
                // the next one, since the same trigger may also be queued under another id.
                self.follow_changes(0, turn);
            }
            self.follow_changes(TURN_ROWS, turn);
        }
        // Advance the check for missed frames first. Triggers wait for that check, and no timer
        // would wake them if it finished later in this call.
        if self.node.inbox_check.is_pending() {
            self.node.check_inbox(turn);
        }
        if self.trigger_awaits_log(turn.now) {
            self.node.refresh_from_bucket(0, turn.now);
        }
        if self.triggers.conditions().has_work() {
            self.triggers.request_due_triggers(&mut self.node, &self.views, &self.corrections, false, turn);
        }
        if !self.claims.is_empty() {
            self.claims.end_claims(&mut self.node, false, turn);
        }
        self.idempotency.expire(turn.now);
        self.retry_barrier.expire(turn.now);
        if self.needs_inbox_check() {
            self.node.check_inbox(turn);
        }
        self.collector.collect_expired(&mut self.node, turn);
        if self.fresh_reads.is_waiting() {
            self.fresh_reads.advance(&mut self.node, turn);
        }
        if self.needs_barrier() {
            self.node.send_probe_if_due(turn);
        }
    }

    fn needs_inbox_check(&self) -> bool {
        !self.claims.is_empty()
            || self.idempotency.holds_requests()
            || self.fresh_reads.is_waiting()
            || self.collector.is_waiting()
            || self.node.inbox_check.is_pending()
    }

    fn needs_barrier(&self) -> bool {
        self.needs_inbox_check() || !self.triggers.is_idle() || self.triggers.conditions().has_unchecked()
    }

    /// Returns when `deadline` is due, or `None` if it is not scheduled.
    // Every call from the host evaluates each deadline twice. Inlining eliminates the `match`.
    #[inline(always)]
    fn due_at(&self, deadline: Deadline, now: Timestamp) -> Option<Timestamp> {
        match deadline {
            Deadline::Combined => self.combiner.due(),
            Deadline::WriteBatch => self.node.batch_due(now),
            Deadline::Resend => self.node.outbox.resend_due(),
            Deadline::Unsent => self.unsent.due(&self.node),
            Deadline::CombinerSilent => self.node.broadcast.share_watch.due(self.node.config.combine_ms),
            Deadline::Repair if self.node.is_awake => {
                self.node.repair.due().into_iter().chain(self.node.sharing.due()).min()
            }
            Deadline::Heartbeat => self.node.broadcast.heartbeat_at,
            Deadline::Overlay => self.node.overlay.as_ref().filter(|_| self.node.is_awake).and_then(OverlayState::due),
            Deadline::Snapshot => self.node.log.due().filter(|_| self.node.is_awake && self.node.repair.is_complete()),
            Deadline::LogCheck => {
                let due = self.log_check.due(self.node.log.mark().snapshot)?;
                (self.node.is_awake && self.node.repair.is_complete() && !self.node.log.wants_replay()).then_some(due)
            }
            Deadline::Records => self.collector.records_due(&self.node),
            Deadline::Expire => self.collector.expiry_due(&self.node),
            Deadline::Collect => self.collector.collection_due(&self.node, now),
            Deadline::Delete => (!self.deletions.is_empty()).then_some(now),
            Deadline::Correct => self.corrections.due(&self.node),
            Deadline::Fold => self.folding.due(&self.node, now),
            Deadline::Views => (self.node.is_awake && self.views.are_behind()).then_some(now),
            Deadline::Trigger => self.triggers.due(&self.node, now),
            Deadline::Claim if self.node.is_awake && self.needs_inbox_check() => {
                let requests =
                    [self.claims.due(), self.idempotency.due(), self.retry_barrier.due(), self.fresh_reads.due()];
                requests.into_iter().flatten().chain(self.node.inbox_check.due()).min()
            }
            Deadline::Probe if self.node.is_awake && self.needs_barrier() => self.node.barrier.due(),
            Deadline::Repair | Deadline::Claim | Deadline::Probe => None,
            Deadline::KeepAlive => self.node.is_awake.then(|| now.plus_ms(self.node.config.retention_ms / 4)),
        }
    }

    #[inline(always)]
    pub(super) fn is_due(&self, deadline: Deadline, now: Timestamp) -> bool {
        self.due_at(deadline, now).is_some_and(|at| at <= now)
    }

    /// Returns the earliest of all deadlines, by which the host must call again.
    pub(super) fn next_tick(&self, now: Timestamp) -> Option<Timestamp> {
        // This runs in every call from the host. The deadlines are split into two lists so that
        // each loop is short enough for the compiler to unroll.
        let both = [self.earliest(Deadline::OF_REPLICATION, now), self.earliest(Deadline::OF_PROGRAMS, now)];
        both.into_iter().flatten().min()
    }

    #[inline(always)]
    fn earliest<const N: usize>(&self, deadlines: [Deadline; N], now: Timestamp) -> Option<Timestamp> {
        let mut next = None;
        for deadline in deadlines {
            if let Some(at) = self.due_at(deadline, now) {
                next = Some(at.min(next.unwrap_or(at)));
            }
        }
        next
    }

    /// Passes the store's changes to views and triggers, then lets the views process about `rows`
    /// rows.
    #[inline]
    pub(super) fn follow_changes(&mut self, rows: usize, turn: &mut Turn<'_>) {
        self.node.store.review_expiring_keys();
        if !self.node.store.feed.changes.is_empty() || self.views.has_pending_work() {
            self.follow(rows, turn);
        }
    }

    fn follow(&mut self, rows: usize, turn: &mut Turn<'_>) {
        let mut are_views_redefined = false;
        for change in std::mem::take(&mut self.node.store.feed.changes) {
            match SystemCatalog::of(&change.cell) {
                Some((SystemCatalog::Views, _)) => are_views_redefined = true,
                Some((SystemCatalog::Triggers | SystemCatalog::Runs, name)) => {
                    self.triggers.reload(&self.node, name, turn);
                }
                Some((SystemCatalog::Rights, _)) => {}
                None => {
                    self.views.mark_changed(&change);
                    self.triggers.note(&change.cell.name);
                }
            }
        }
        if are_views_redefined {
            self.views.redefine(&self.node.store);
        }
        self.views.advance(&self.node.store, rows, turn.now);
        for name in std::mem::take(&mut self.views.changed) {
            self.triggers.note(&name);
            self.watches.note_view(&name);
        }
        self.node.store.feed.has_keys = !self.views.is_empty() || self.triggers.conditions().has_waiting();
    }
}
