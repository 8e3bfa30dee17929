//! Folding: when this replica may do what `replica/folding/round.rs` finds due, and the writes of it.

use super::Replica;
use super::barrier::PROBE_MS;
use crate::api::FoldingView;
use crate::effect::Route;
use crate::fold::{Pace, Round};
use crate::ids::digest::hash;
use crate::ids::dot::{Dot, WriterId, time_of_rank};
use crate::store::Write;
use crate::time::{Timestamp, Turn};
use crate::types::counter;
use crate::values::payload::fold::{self, Fold};

/// The most removals of one transaction, so that it fits the smallest frame.
const REMOVALS_MAX: usize = 64;

/// The most transactions of one call. The rest follows after the next probe, so clients are served in between.
const STEPS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Folding {
    /// Whether the host keeps the cluster from folding.
    pub is_held: bool,
    /// When to look next whether anything is due.
    pub look_at: Timestamp,
    /// The number of the probe that is under way, and when it was sent.
    pub probe: Option<(u64, Timestamp)>,
    has_lost_probe: bool,
    /// When this replica last withdrew proposals.
    withdrew_at: Option<Timestamp>,
    /// How often the ledger has changed.
    generation: u64,
}

impl Replica {
    /// Keeps the cluster from folding while this replica is a member.
    pub fn hold_folding(&mut self) {
        self.folding.is_held = true;
    }

    /// Changes whenever [`Self::is_part_retired`] may have another answer.
    pub fn folding_generation(&self) -> u64 {
        self.folding.generation
    }

    /// Whether the stored part with this key is of a writer that is forgotten.
    pub fn is_part_retired(&self, key: &str) -> bool {
        let writer = key.split('-').next().and_then(|id| u128::from_str_radix(id, 16).ok());
        writer.is_some_and(|writer| self.store.is_retired(WriterId(writer)))
    }

    pub(super) fn pace(&self) -> Pace {
        Pace::of(&self.config)
    }

    pub(super) fn round(&self, now: Timestamp) -> Round<'_> {
        Round { store: &self.store, pace: self.pace(), since: Timestamp(self.incarnation), now }
    }

    /// Applies changes of the ledger, unless a repair may still bring the replacements for what that removes.
    pub(super) fn follow_ledger(&mut self) {
        if !self.repair.is_partial() && self.store.apply_ledger() {
            self.recent_roots.note(self.store.root());
            self.folding.generation += 1;
            // A function may be frozen before its next look, and its objection would come too late.
            self.folding.look_at = Timestamp(0);
        }
    }

    /// Whether the state is fit to decide by: it is awake, and neither a repair nor stored state is half joined.
    pub(super) fn can_decide(&self) -> bool {
        self.is_awake && self.repair.is_complete() && !self.repair.is_partial() && !self.is_loading()
    }

    /// A member that keeps the cluster from folding, with the reason.
    fn holder(&self, now: Timestamp) -> Option<(&'static str, &str)> {
        let own = self.folding.is_held.then_some(&*self.name);
        let member = own.or_else(|| self.members.against_folding(now)).map(|name| ("member", name));
        member.or_else(|| self.clocks.lately_off(self.pace().wait_ms / 2, now).map(|name| ("clock", name)))
    }

    fn has_folding_to_do(&self, now: Timestamp) -> bool {
        // Two replicas that go on differing take turns.
        let pauses = self.folding.withdrew_at.is_some_and(|at| now.0.abs_diff(at.0) < self.pace().round_ms / 8);
        let round = self.round(now);
        let has_room = !self.outbox.is_busy() && !self.log.is_full();
        has_room && !pauses && if self.holder(now).is_some() { round.disagrees() } else { round.is_due() }
    }

    /// Sends a probe if anything is due. What waits in the inbox may withdraw a proposal, and a replica that is cut off must not fold.
    pub(super) fn look_at_folding(&mut self, turn: &mut Turn<'_>) {
        let Pace { round_ms, age_ms, .. } = self.pace();
        if let Some((_, sent)) = self.folding.probe
            && turn.now.0.abs_diff(sent.0) < PROBE_MS.into()
        {
            self.folding.look_at = sent.plus_ms(PROBE_MS.into());
            return;
        }
        // Replicas look at different times, so that mostly one of them writes.
        let pause_ms = if self.store.is_empty() { age_ms } else { round_ms / 8 };
        self.folding.look_at = turn.now.plus_ms(pause_ms + hash([self.name.as_bytes()]) % (round_ms / 8));
        if self.folding.probe.take().is_some() {
            self.folding.has_lost_probe = true;
        } else if self.has_folding_to_do(turn.now) {
            let number = self.send_probe(Route::One(self.name.clone()), turn);
            self.folding.probe = Some((number, turn.now));
            self.folding.look_at = turn.now.plus_ms(PROBE_MS.into());
        } else {
            self.folding.has_lost_probe = false;
        }
    }

    pub(super) fn fold_after_probe(&mut self, turn: &mut Turn<'_>) {
        self.folding.has_lost_probe = false;
        self.follow_ledger();
        // After an outage the inbox may have expired, with writes that the others have folded.
        let is_current = !self.outage.is_on() && !self.inbox_check.is_pending();
        if is_current && self.can_decide() && self.has_folding_to_do(turn.now) {
            self.fold(turn);
            self.flush_all(turn);
            self.folding.look_at = turn.now;
        }
    }

    fn fold(&mut self, turn: &mut Turn<'_>) {
        let (writer, now, wait_ms) = (self.fresh_writer(turn).for_folding(), turn.now, self.pace().wait_ms);
        let disagrees = self.round(now).disagrees();
        let done = self.round(now).proposed_for(if disagrees { 0 } else { wait_ms });
        let mut done: Vec<Dot> = done.map(|(dot, _)| dot).collect();
        if disagrees {
            self.folding.withdrew_at = Some(now);
        } else if !done.is_empty() {
            if !self.sum_counters(writer, turn) {
                return;
            }
            done.extend(&self.store.ledger().results);
            self.add_to_ledger(writer, self.round(now).results(), turn);
        }
        self.drop_entries(writer, &done, turn);
        self.follow_ledger();
        if self.holder(now).is_none() && self.round(now).is_proposal_due() {
            self.add_to_ledger(writer, self.round(now).proposal(), turn);
            self.follow_ledger();
        }
    }

    /// Gives whether all are summed.
    fn sum_counters(&mut self, writer: WriterId, turn: &mut Turn<'_>) -> bool {
        let until = self.round(turn.now).until(self.pace().wait_ms);
        let counters = self.store.counters_to_sum(until, STEPS_MAX);
        // Each step begins with the anchor of the one before.
        let steps = counters.iter().flat_map(|(cell, all)| {
            (0..all.len() - 1)
                .step_by(REMOVALS_MAX)
                .map(move |at| (cell, &all[at..all.len().min(at + REMOVALS_MAX + 1)]))
        });
        let steps: Vec<_> = steps.take(STEPS_MAX).collect();
        for (cell, writers) in &steps {
            self.write_as(writer, |write| counter::sum_up(write, cell, writers), turn);
        }
        if steps.len() == STEPS_MAX {
            return false;
        }
        let leftovers: Vec<Dot> = self.store.leftovers(until).take(STEPS_MAX * REMOVALS_MAX).collect();
        self.drop_entries(writer, &leftovers, turn);
        leftovers.len() < STEPS_MAX * REMOVALS_MAX
    }

    fn add_to_ledger(&mut self, writer: WriterId, entries: Vec<Fold>, turn: &mut Turn<'_>) {
        for entry in entries {
            self.write_as(writer, |write| Ok(write.put(&fold::ledger(), &entry.payload())?), turn);
        }
    }

    pub(super) fn drop_entries(&mut self, writer: WriterId, dots: &[Dot], turn: &mut Turn<'_>) {
        for dots in dots.chunks(REMOVALS_MAX) {
            let drop_all = |write: &mut Write<'_>| {
                dots.iter().for_each(|dot| write.drop_dot(*dot));
                Ok(())
            };
            self.write_as(writer, drop_all, turn);
        }
    }

    pub(super) fn folding_status(&self, now: Timestamp) -> FoldingView<'_> {
        let (holder, progress) = (self.holder(now), self.store.ledger().progress);
        let reasons = [
            ("repair", !self.repair.is_complete() || self.repair.is_partial()),
            ("broker", self.folding.has_lost_probe),
            ("agreement", self.folding.withdrew_at.is_some_and(|at| now.since_ms(at) < self.pace().wait_ms)),
        ];
        let reason = holder.map(|(reason, _)| reason).or(reasons.iter().find(|it| it.1).map(|it| it.0));
        FoldingView {
            folded: progress.retired,
            until: if progress.until == 0 { 0 } else { time_of_rank(progress.until).0 },
            waits_for: reason.or_else(|| self.round(now).recent_break().map(|_| "stored_state")),
            member: holder.map(|(_, name)| name),
            entries: self.store.bookkeeping_count() as u64,
            offline: self.store.writer_ids().filter(|it| it.is_offline() && it.rank() >= progress.until).count() as u64,
            rescued: self.counts.rescued,
            inherited: self.counts.inherited,
        }
    }
}
