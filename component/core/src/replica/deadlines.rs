//! All timers of a replica, in one table.
//!
//! Deadlines are computed from the state that they depend on, so none can be forgotten or left over.

use super::triggers::ATTEMPTS_MAX;
use super::{Replica, repair};
use crate::spread::overlay::Overlay;
use crate::time::{Timestamp, Turn};
use crate::values::catalog::Catalog;
use crate::views::TURN_ROWS;
use crate::wire::frame::Body;

#[derive(Clone, Copy, Debug)]
pub enum Deadline {
    /// As combiner: publish the shares of the interval.
    Combined,
    /// Send the burst of own writes.
    Burst,
    /// Send failed frames again.
    Resend,
    /// The combiner was silent for too long after a share: publish without it.
    CombinerSilent,
    /// Send or repeat requests for repair; or end the search of a newcomer.
    Repair,
    /// Send lease and root again.
    Beat,
    /// Send to neighbours in the overlay, or notice silent ones.
    Overlay,
    /// Request or continue a snapshot for the log.
    Snapshot,
    /// Read a log that may lack the state of this replica.
    LogCheck,
    /// Remove expired idempotency records and token dependencies.
    Records,
    /// Hide an item whose TTL runs out, and report that to views and watches.
    Expire,
    /// Begin a garbage collection of expired items, or give one up.
    Collect,
    /// Make corrections.
    Correct,
    /// Look whether folding has anything to do.
    Fold,
    /// Work on views that are behind.
    Views,
    /// Ask for the attempt of a trigger, or give up one that was handed to this replica.
    Trigger,
    /// Time out a claim for rights or a held rejection, or ask another peer for its root.
    Claim,
    /// Send a probe again that has not come back.
    Probe,
    /// Only to be called: so an idle replica does not mistake the pause for a freeze.
    Alive,
}

impl Deadline {
    const OF_REPLICATION: [Self; 13] = [
        Self::Combined,
        Self::Burst,
        Self::Resend,
        Self::CombinerSilent,
        Self::Repair,
        Self::Beat,
        Self::Overlay,
        Self::Snapshot,
        Self::LogCheck,
        Self::Records,
        Self::Correct,
        Self::Fold,
        Self::Alive,
    ];
    const OF_PROGRAMS: [Self; 6] = [Self::Views, Self::Trigger, Self::Claim, Self::Probe, Self::Expire, Self::Collect];
}

impl Replica {
    /// Does what is due.
    pub(super) fn work(&mut self, turn: &mut Turn<'_>) {
        self.node.members.expire(turn.now);
        self.node.follow_ledger();
        self.node.note_versions(turn.now);
        self.collector.advance_time(&mut self.node, turn.now);
        if self.is_due(Deadline::Combined, turn.now) {
            self.combiner.send_gathered(&mut self.node, turn);
        }
        if self.is_due(Deadline::Burst, turn.now) {
            self.node.flush(turn);
        }
        if self.is_due(Deadline::Resend, turn.now) {
            self.node.send_again(turn.now, turn);
        }
        if self.is_due(Deadline::CombinerSilent, turn.now) {
            self.node.go_around_combiner(turn);
        }
        if self.node.is_awake {
            repair::tick(&mut self.node, turn);
            if self.node.repair.is_complete() {
                self.recall_asleep();
            }
            if self.node.is_whole() {
                self.redo(turn);
                self.claims.give_back_orphans(&mut self.node, turn);
            }
        }
        if self.anti_entropy.announce(&mut self.node, turn) {
            // Responses no longer carry `dayfly-complete: false`.
            self.watches.invalidate(&mut self.node.store);
        }
        self.folding.rescue.rewrite(&mut self.node, turn);
        if self.is_due(Deadline::Fold, turn.now) {
            self.folding.tick(&mut self.node, turn);
        }
        if self.is_due(Deadline::Beat, turn.now) {
            self.node.broadcast.beat_at = None;
            self.node.announce(Body::Beat, turn);
        }
        if self.node.is_awake {
            self.node.tend_overlay(turn);
        }
        if self.node.is_awake && self.node.repair.is_complete() {
            self.tend_log(turn);
        }
    }

    /// Does what views, triggers and leases have due. It comes last in a call, since it follows from all that the call has changed.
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
                // The same trigger may have been requested under a second id.
                self.follow_changes(0, turn);
            }
            self.follow_changes(TURN_ROWS, turn);
        }
        // Before the triggers, since nothing asks for another call when the check ends.
        if self.node.inbox_check.is_pending() {
            self.node.check_inbox(turn);
        }
        if self.triggers.conditions().has_work() {
            self.triggers.ask_to_fire(&mut self.node, &self.views, &self.corrections, false, turn);
        }
        if !self.claims.is_empty() {
            self.claims.end_claims(&mut self.node, false, turn);
        }
        self.idempotency.expire(turn.now);
        if self.needs_inbox_check() {
            self.node.check_inbox(turn);
        }
        self.collector.collect_expired(&mut self.node, turn);
        if self.needs_barrier() {
            self.node.tend_barrier(turn);
        }
    }

    fn needs_inbox_check(&self) -> bool {
        !self.claims.is_empty()
            || self.idempotency.holds_requests()
            || self.collector.is_waiting()
            || self.node.inbox_check.is_pending()
    }

    fn needs_barrier(&self) -> bool {
        self.needs_inbox_check() || !self.triggers.is_idle()
    }

    /// `None`: nothing is due at any time.
    // Every call asks for each deadline twice; inlined, the `match` costs nothing.
    #[inline(always)]
    fn due_at(&self, deadline: Deadline, now: Timestamp) -> Option<Timestamp> {
        match deadline {
            Deadline::Combined => self.combiner.due(),
            Deadline::Burst => self.node.burst_due(now),
            Deadline::Resend => self.node.outbox.resend_due(),
            Deadline::CombinerSilent => self.node.broadcast.share_watch.due(self.node.config.combine_ms),
            Deadline::Repair => self.node.repair.due().filter(|_| self.node.is_awake),
            Deadline::Beat => self.node.broadcast.beat_at,
            Deadline::Overlay => self.node.overlay.as_ref().filter(|_| self.node.is_awake).and_then(Overlay::due),
            Deadline::Snapshot => self.node.log.due().filter(|_| self.node.is_awake && self.node.repair.is_complete()),
            Deadline::LogCheck => {
                let due = self.log_check.due(self.node.log.mark().snapshot)?;
                (self.node.is_awake && self.node.repair.is_complete() && !self.node.log.wants_replay()).then_some(due)
            }
            Deadline::Records => self.collector.records_due(&self.node),
            Deadline::Expire => self.collector.expiry_due(&self.node),
            Deadline::Collect => self.collector.collection_due(&self.node, now),
            Deadline::Correct => self.corrections.due(&self.node),
            Deadline::Fold => self.folding.due(&self.node, now),
            Deadline::Views => (self.node.is_awake && self.views.are_behind()).then_some(now),
            Deadline::Trigger => self.triggers.due(&self.node, now),
            Deadline::Claim if self.node.is_awake && self.needs_inbox_check() => {
                [self.claims.due(), self.idempotency.due(), self.node.inbox_check.due()].into_iter().flatten().min()
            }
            Deadline::Probe if self.node.is_awake && self.needs_barrier() => self.node.barrier.due(),
            Deadline::Claim | Deadline::Probe => None,
            Deadline::Alive => self.node.is_awake.then(|| now.plus_ms(self.node.config.retention_ms / 4)),
        }
    }

    #[inline(always)]
    pub(super) fn is_due(&self, deadline: Deadline, now: Timestamp) -> bool {
        self.due_at(deadline, now).is_some_and(|at| at <= now)
    }

    /// The latest time for the next call.
    pub(super) fn next_tick(&self, now: Timestamp) -> Option<Timestamp> {
        // One list of all is too long for the compiler to unroll, and this runs in every call.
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

    /// Passes the changes of the store on to views and triggers. Views then work on about so many rows.
    #[inline]
    pub(super) fn follow_changes(&mut self, rows: usize, turn: &mut Turn<'_>) {
        if !self.node.store.feed.changes.is_empty() || self.views.has_news() {
            self.follow(rows, turn);
        }
    }

    fn follow(&mut self, rows: usize, turn: &mut Turn<'_>) {
        let mut are_views_redefined = false;
        for change in std::mem::take(&mut self.node.store.feed.changes) {
            match Catalog::of(&change.cell) {
                Some((Catalog::Views, _)) => are_views_redefined = true,
                Some((Catalog::Triggers | Catalog::Runs, name)) => {
                    self.triggers.reload(&self.node, name, turn);
                }
                Some((Catalog::Rights, _)) => {}
                None => {
                    self.views.note(&change);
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
