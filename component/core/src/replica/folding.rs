//! Folding: garbage collection of dead writers. `docs/internals/folding.md` describes the protocol.
//!
//! This module schedules folding and makes its writes. `round` computes the next step, and
//! `lost_writes` restores writes that were folded away during an outage. The results are ordinary
//! entries (`values/payload/fold.rs`), which the store indexes in `store/sums.rs` and
//! `store/retired.rs`.

mod lost_writes;
mod round;

use super::node::barrier::PROBE_MS;
use super::node::writes::REMOVALS_MAX;
use super::node::{Node, barrier};
use crate::api::FoldingView;
use crate::config::{FoldTiming, WRITER_MAX_MS};
use crate::effect::Route;
use crate::ids::digest::hash;
use crate::ids::dot::{Dot, WriterId, time_of_rank};
use crate::time::{Timestamp, Turn};
use crate::types::counter;
use crate::values::payload::fold;
use crate::values::payload::fold::Fold;
pub use lost_writes::LostWrites;
use round::FoldRound;

/// The maximum number of folding transactions per call. The rest run in a later call, so that
/// clients are served in between.
const STEPS_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct FoldScheduler {
    pub lost_writes: LostWrites,
    /// When to next check whether a folding step is due.
    check_at: Timestamp,
    /// The number and send time of the pending probe.
    probe: Option<(u64, Timestamp)>,
    has_lost_probe: bool,
    /// When this replica last vetoed folding proposals.
    withdrew_at: Option<Timestamp>,
    /// The value of the folding change counter (`Node::fold_generation`) when `check_at` was set.
    generation: u64,
}

impl FoldScheduler {
    /// Returns when to next check whether a folding step is due.
    pub fn due(&self, node: &Node, now: Timestamp) -> Option<Timestamp> {
        (node.bucket.is_none() && node.can_decide()).then(|| self.next_check(node, now))
    }

    fn next_check(&self, node: &Node, now: Timestamp) -> Timestamp {
        // If the folding state has changed, check immediately. A peer may have proposed a
        // collection that this replica must veto, and the replica could be frozen before a later
        // check.
        let at = if self.generation == node.fold_generation { self.check_at } else { Timestamp(0) };
        // A clock that jumps back must not postpone the check.
        let is_far = at.since_ms(now) > node.config.retention_ms + WRITER_MAX_MS;
        if is_far { now } else { at }
    }

    pub fn is_idle(&self, node: &Node) -> bool {
        self.probe.is_none() || !node.can_decide()
    }

    fn schedule(&mut self, node: &Node, at: Timestamp) {
        (self.check_at, self.generation) = (at, node.fold_generation);
    }

    fn has_work(&self, node: &Node, now: Timestamp) -> bool {
        // After vetoing a folding proposal, pause before the next step. Two replicas that keep
        // disagreeing then take turns at proposing.
        let pauses = self.withdrew_at.is_some_and(|at| now.0.abs_diff(at.0) < node.fold_timing().round_ms / 8);
        let round = round(node, now);
        let has_room = !node.outbox.is_busy() && !node.log.is_full();
        has_room && !pauses && if blocker(node, now).is_some() { round.disagrees() } else { round.is_due() }
    }

    /// If a folding step is due, sends a probe. The step runs when the probe returns, which proves
    /// that the broker is reachable and no veto is left unread.
    pub fn tick(&mut self, node: &mut Node, turn: &mut Turn<'_>) {
        let FoldTiming { round_ms, age_ms, .. } = node.fold_timing();
        if let Some((_, sent)) = self.probe
            && turn.now.0.abs_diff(sent.0) < PROBE_MS.into()
        {
            self.schedule(node, sent.plus_ms(PROBE_MS.into()));
            return;
        }
        // Offset the next folding check by a hash of the replica's name, so that replicas rarely
        // perform the same step at once.
        let pause_ms = if node.store.is_empty() { age_ms } else { round_ms / 8 };
        self.schedule(node, turn.now.plus_ms(pause_ms + hash([node.name.as_bytes()]) % (round_ms / 8)));
        if self.probe.take().is_some() {
            self.has_lost_probe = true;
        } else if self.has_work(node, turn.now) {
            let number = node.send_probe(Route::One(node.name.clone()), turn);
            self.probe = Some((number, turn.now));
            self.schedule(node, turn.now.plus_ms(PROBE_MS.into()));
        } else {
            self.has_lost_probe = false;
        }
    }

    /// Runs the due folding step if `number` identifies the probe that `tick` sent.
    pub fn take_probe(&mut self, node: &mut Node, number: u64, turn: &mut Turn<'_>) {
        if !barrier::take_if_awaited(&mut self.probe, number, turn.now) {
            return;
        }
        self.has_lost_probe = false;
        node.apply_folds();
        // Do not act until the replica has caught up after an outage. Its inbox may have expired,
        // so it may lack writes that peers have already folded.
        let is_current = !node.outage.is_active() && !node.inbox_check.is_pending();
        if is_current && node.can_decide() && self.has_work(node, turn.now) {
            self.fold(node, turn);
            node.flush_all(turn);
            self.schedule(node, turn.now);
        }
    }

    /// Runs a folding step that is due. The bucket's log must have been read just now.
    pub fn fold_if_due(&mut self, node: &mut Node, turn: &mut Turn<'_>) {
        if self.next_check(node, turn.now) > turn.now {
            return;
        }
        if self.has_work(node, turn.now) {
            self.fold(node, turn);
        } else {
            self.schedule(node, turn.now.plus_ms(node.fold_timing().round_ms / 8));
        }
    }

    pub fn fold(&mut self, node: &mut Node, turn: &mut Turn<'_>) {
        let (writer, now, wait_ms) = (node.fresh_writer(turn).for_folding(), turn.now, node.fold_timing().wait_ms);
        let disagrees = round(node, now).disagrees();
        let done = round(node, now).proposed_for(if disagrees { 0 } else { wait_ms });
        let mut done: Vec<Dot> = done.map(|(dot, _)| dot).collect();
        if disagrees {
            self.withdrew_at = Some(now);
        } else if !done.is_empty() {
            if !sum_counters(node, writer, turn) {
                return;
            }
            done.extend(&node.store.fold_state().results);
            write_fold_entries(node, writer, round(node, now).results(), turn);
        }
        node.drop_entries(writer, &done, turn);
        node.apply_folds();
        if blocker(node, now).is_none() && round(node, now).is_proposal_due() {
            write_fold_entries(node, writer, round(node, now).proposal(), turn);
            node.apply_folds();
        }
    }

    pub fn status<'n>(&self, node: &'n Node, now: Timestamp) -> FoldingView<'n> {
        let (blocker, progress) = (blocker(node, now), node.store.fold_state().progress);
        let reasons = [
            ("repair", !node.repair.is_complete() || node.repair.is_partial()),
            ("broker", self.has_lost_probe),
            ("agreement", self.withdrew_at.is_some_and(|at| now.since_ms(at) < node.fold_timing().wait_ms)),
        ];
        let reason = blocker.map(|(reason, _)| reason).or(reasons.iter().find(|it| it.1).map(|it| it.0));
        FoldingView {
            folded: progress.retired,
            until: if progress.until == 0 { 0 } else { time_of_rank(progress.until).0 },
            waits_for: reason.or_else(|| round(node, now).recent_idle_period().map(|_| "stored_state")),
            member: blocker.map(|(_, name)| name),
            entries: node.store.bookkeeping_count() as u64,
            offline: node.store.writer_ids().filter(|it| it.is_offline() && it.rank() >= progress.until).count() as u64,
            rescued: node.counts.rescued,
            inherited: node.counts.inherited,
        }
    }
}

fn round(node: &Node, now: Timestamp) -> FoldRound<'_> {
    let since = Timestamp(node.incarnation).max(node.outage.rejoined_at);
    FoldRound { store: &node.store, timing: node.fold_timing(), since, now }
}

/// Returns the reason and the name of a member that blocks folding, if there is one.
fn blocker(node: &Node, now: Timestamp) -> Option<(&'static str, &str)> {
    let own = node.holds_folding.then_some(&*node.name);
    let member = own.or_else(|| node.members.member_blocking_folding(now)).map(|name| ("member", name));
    let limit_ms = node.fold_timing().wait_ms / 2;
    let ahead = node.bucket.filter(|it| it.clock_ahead_ms() > limit_ms).map(|_| &*node.name);
    member.or_else(|| ahead.or_else(|| node.clocks.recently_skewed(limit_ms, now)).map(|name| ("clock", name)))
}

/// Merges the per-writer totals of dead writers into one sum per counter, up to the limit for one
/// call. Returns whether all were merged.
fn sum_counters(node: &mut Node, writer: WriterId, turn: &mut Turn<'_>) -> bool {
    let until = round(node, turn.now).until(node.fold_timing().wait_ms);
    let counters = node.store.counters_to_sum(until, STEPS_MAX);
    // Split each counter's writers into slices that fit in one transaction. The slices overlap by
    // one writer, the one that holds the previous slice's sum, so that the sum carries over.
    let steps = counters.iter().flat_map(|(cell, all)| {
        (0..all.len() - 1).step_by(REMOVALS_MAX).map(move |at| (cell, &all[at..all.len().min(at + REMOVALS_MAX + 1)]))
    });
    let steps: Vec<_> = steps.take(STEPS_MAX).collect();
    for (cell, writers) in &steps {
        node.write_as(writer, |write| counter::fold_totals(write, cell, writers), turn);
    }
    if steps.len() == STEPS_MAX {
        return false;
    }
    let (retired, has_many) = (round(node, turn.now).retired(), node.store.has_many_deletion_records());
    let is_obsolete = |it: WriterId| retired.contains(it.rank()) || (has_many && it.rank() < until);
    let records = node.store.deletion_records(WriterId(0)..=WriterId(u128::MAX));
    let records = records.filter(|(writer, _)| is_obsolete(*writer)).map(|(_, record)| node.store.dot(record));
    let leftovers: Vec<Dot> =
        node.store.orphaned_metadata(until).chain(records).take(STEPS_MAX * REMOVALS_MAX).collect();
    node.drop_entries(writer, &leftovers, turn);
    leftovers.len() < STEPS_MAX * REMOVALS_MAX
}

fn write_fold_entries(node: &mut Node, writer: WriterId, entries: Vec<Fold>, turn: &mut Turn<'_>) {
    for entry in entries {
        node.write_as(writer, |write| Ok(write.put(&fold::state_cell(), &entry.payload())?), turn);
    }
}

/// Marks the dead writers whose counter totals may soon be merged into one sum. Call this before
/// deleting the totals that a client has read, since a peer may merge them while the deletion is in
/// transit.
///
/// A proposal to merge is executed after `wait_ms`, and transit is assumed to take at most half of
/// that. Only proposals that are already `wait_ms / 2` old therefore matter.
pub fn expect_sums(node: &mut Node, now: Timestamp) {
    node.store.expect_sums(round(node, now).until(node.fold_timing().wait_ms / 2));
}
