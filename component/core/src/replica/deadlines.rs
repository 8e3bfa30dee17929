//! All timers of a replica, in one table.
//!
//! Deadlines are computed from the state that they depend on, so none can be forgotten or left over.

use super::Replica;
use crate::fold::WRITER_MAX_MS;
use crate::spread::overlay::Overlay;
use crate::time::{Timestamp, Turn};
use crate::views::TURN_ROWS;
use crate::wire::frame::Body;

/// How long after its last frame of writes a replica sends its root once more, so that a peer that missed the frame notices.
pub(super) const CLOSING_BEAT_MS: u64 = 500;

#[derive(Clone, Copy, Debug)]
pub(super) enum Deadline {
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
        self.members.expire(turn.now);
        self.follow_ledger();
        self.advance_time(turn.now);
        if self.is_due(Deadline::Combined, turn.now) {
            self.send_gathered(turn);
        }
        if self.is_due(Deadline::Burst, turn.now) {
            self.flush(turn);
        }
        if self.is_due(Deadline::Resend, turn.now) {
            self.send_again(turn.now, turn);
        }
        if self.is_due(Deadline::CombinerSilent, turn.now) {
            self.go_around_combiner(turn);
        }
        if self.is_awake {
            self.tend_repair(turn);
        }
        self.end_repair(turn);
        if !self.store.late.dropped.is_empty() && self.can_decide() && self.repair.is_idle() {
            self.rescue(turn);
        }
        if self.is_due(Deadline::Fold, turn.now) {
            self.look_at_folding(turn);
        }
        if self.is_due(Deadline::Beat, turn.now) {
            self.beat_at = None;
            self.announce(Body::Beat, turn);
        }
        if self.is_awake {
            self.tend_overlay(turn);
        }
        if self.is_awake && self.repair.is_complete() {
            self.tend_log(turn);
        }
    }

    /// Does what views, triggers and leases have due. It comes last in a call, since it follows from all that the call has changed.
    pub(super) fn run_programs(&mut self, turn: &mut Turn<'_>) {
        self.follow_changes(TURN_ROWS, turn);
        if !self.is_awake {
            return;
        }
        if !self.firing.is_idle() {
            self.fire(turn);
            self.follow_changes(TURN_ROWS, turn);
        }
        // Before the triggers, since nothing asks for another call when the check ends.
        if self.inbox_check.is_pending() {
            self.check_inbox(turn);
        }
        if self.triggers.has_work() {
            self.ask_to_fire(false, turn);
        }
        if !self.claims.is_empty() {
            self.end_claims(false, turn);
        }
        self.rejections.expire(turn.now);
        if self.needs_inbox_check() {
            self.check_inbox(turn);
        }
        if self.store.has_ttls() || self.store.sequenced_key_bytes() > 0 || self.collector.is_waiting() {
            self.collect_expired(turn);
        }
        if self.needs_barrier() {
            self.tend_barrier(turn);
        }
    }

    fn needs_inbox_check(&self) -> bool {
        !self.claims.is_empty()
            || !self.rejections.is_empty()
            || self.collector.is_waiting()
            || self.inbox_check.is_pending()
    }

    fn needs_barrier(&self) -> bool {
        self.needs_inbox_check() || !self.firing.is_idle()
    }

    /// `None`: nothing is due at any time.
    // Every call asks for each deadline twice; inlined, the `match` costs nothing.
    #[inline(always)]
    fn due_at(&self, deadline: Deadline, now: Timestamp) -> Option<Timestamp> {
        let is_whole = || self.repair.is_complete() && !self.repair.is_partial();
        match deadline {
            Deadline::Combined => self.gathering.due(),
            Deadline::Burst => match &self.overlay {
                Some(overlay) => self.outbox.burst_dots().and(overlay.turn_at()),
                None => self.outbox.burst_due(self.config.burst_ms, now),
            },
            Deadline::Resend => self.outbox.resend_due(),
            Deadline::CombinerSilent => self.share_watch.due(self.config.combine_ms),
            Deadline::Repair => self.repair.due().filter(|_| self.is_awake),
            Deadline::Beat => self.beat_at,
            Deadline::Overlay => self.overlay.as_ref().filter(|_| self.is_awake).and_then(Overlay::due),
            Deadline::Snapshot => self.log.due().filter(|_| self.is_awake && self.repair.is_complete()),
            Deadline::LogCheck => {
                let due = self.log_check.due(self.log.mark().snapshot)?;
                (self.is_awake && self.repair.is_complete() && !self.log.wants_replay()).then_some(due)
            }
            Deadline::Records => self.store.next_record_deadline().filter(|_| is_whole()).map(|at| self.local_time(at)),
            Deadline::Expire => self.store.next_deadline().filter(|_| self.is_awake).map(|at| self.local_time(at)),
            Deadline::Collect => self.collection_due(now),
            Deadline::Correct => {
                let due = self.corrections.due.filter(|_| is_whole())?;
                Some(due).max(self.caught_up_at())
            }
            Deadline::Fold => {
                // A clock that jumps back must not put it off.
                let is_far = self.folding.look_at.since_ms(now) > self.config.retention_ms + WRITER_MAX_MS;
                self.can_decide().then_some(if is_far { now } else { self.folding.look_at })
            }
            Deadline::Views => (self.is_awake && self.views.are_behind()).then_some(now),
            Deadline::Trigger if self.is_awake && (self.triggers.has_work() || !self.firing.is_idle()) => {
                let at_once = self.next_to_fire().map(|_| now);
                [at_once, self.triggers.next_ask(), self.firing.due()].into_iter().flatten().min()
            }
            Deadline::Claim if self.is_awake && self.needs_inbox_check() => {
                [self.claims.due(), self.rejections.due(), self.inbox_check.due()].into_iter().flatten().min()
            }
            Deadline::Probe if self.is_awake && self.needs_barrier() => self.barrier.due(),
            Deadline::Trigger | Deadline::Claim | Deadline::Probe => None,
            Deadline::Alive => self.is_awake.then(|| now.plus_ms(self.config.retention_ms / 4)),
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
}
