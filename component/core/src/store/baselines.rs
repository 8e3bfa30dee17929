//! Partial deletion of counters.
//!
//! A counter stores one running total per writer. If a client reads 2 and deletes only what it
//! read, it cannot remove a total that has since grown to 3. It writes a *baseline* of 2 instead,
//! which reads subtract. If a writer has several baselines, the one with the highest dot applies.
//! The writer takes no part in this, and may be dead.
//!
//! A deletion that races with an increment needs a baseline too, since the new total includes the
//! deleted amount. Any replica can write it (`store/deleted_totals.rs`).
//!
//! A baseline must not apply if the writer's total was removed after the read and restarted from
//! zero. A writer that restarts therefore first writes a *restart marker*: a total of 0 that
//! remains stored alongside its later totals. The marker adds nothing, since only a writer's newest
//! total counts.

use std::collections::{BTreeMap, BTreeSet};

use super::{CellRef, EntryRef, Store};
use crate::ids::dot::WriterId;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::baseline::Baseline;
use crate::values::payload::total;

/// Maximum number of removed totals to track. At this limit the replica switches to a new writer
/// id, which has no removed totals.
const REMOVED_MAX: usize = 32_768;

/// The counters from which the local writer's total was removed. Its next write to such a counter
/// must be preceded by a restart marker.
#[derive(Debug, Default)]
pub struct RemovedTotals {
    /// The id under which this replica currently writes.
    pub writer: Option<WriterId>,
    /// Hashes of the counters from which the local writer's total was removed. Also holds the
    /// hashes of restart markers that a deletion left behind. A hash collision only causes an
    /// unnecessary marker.
    pub cells: BTreeSet<u32>,
}

impl RemovedTotals {
    /// Creates an empty set for a writer that has not written yet.
    pub fn of(writer: WriterId) -> Self {
        Self { writer: Some(writer), cells: BTreeSet::new() }
    }

    /// Returns whether the size limit is reached, in which case some removals may not be recorded.
    pub fn is_full(&self) -> bool {
        self.cells.len() >= REMOVED_MAX
    }

    /// Returns whether the local writer's total may have been removed from this counter.
    pub fn contains(&self, cell: &Cell) -> bool {
        self.is_full() || (!self.cells.is_empty() && self.cells.contains(&cell.hash()))
    }
}

impl Store {
    /// Returns whether `baseline` still needs to be written. That is the case if it applies to the
    /// writer's current total and no equally recent or newer baseline does.
    pub fn lacks_baseline(&self, counter: &Cell, baseline: Baseline) -> bool {
        let mut others = self.baselines(counter).filter(|(_, other)| other.up_to.writer == baseline.up_to.writer);
        self.applies(counter, baseline)
            && !others.any(|(_, other)| other.up_to >= baseline.up_to && self.applies(counter, other))
    }

    /// Records that `entry` is about to be removed without replacement, if it is a counter total of
    /// the local writer.
    pub(super) fn note_removal(&mut self, entry: EntryRef) {
        let cell = &self.cells[self.entry(entry.0).cell].cell;
        let is_own_total = cell.leaf.is_counter() && self.removed_totals.writer == Some(self.dot(entry).writer);
        if is_own_total && !self.removed_totals.is_full() {
            self.removed_totals.cells.insert(cell.hash());
        }
    }

    /// Before the entries in the slots `removed` are deleted, records which of the local writer's
    /// restart markers will be left behind. A restart marker is a zero total written when a writer
    /// counts from zero again. It is left behind if the deleting replica had not received it.
    pub(super) fn note_bare_markers(&mut self, removed: &[u32]) {
        for &slot in removed {
            let (cell, writer) = (CellRef(self.entry(slot).cell), self.dot(EntryRef(slot)).writer);
            if self.removed_totals.writer != Some(writer) || self.removed_totals.is_full() {
                return;
            }
            let below = self.cell_at(cell).leaf.is_counter().then(|| self.entries_of_writer(cell, writer).nth(1));
            let kept = below.flatten().filter(|entry| !removed.contains(&entry.0));
            let hash = kept.and_then(|entry| self.marker_hash(entry));
            self.removed_totals.cells.extend(hash);
        }
    }

    /// Returns whether `entry`, the local writer's newest entry in a counter, is a leftover restart
    /// marker rather than a real total of 0. A peer leaves the marker behind if it deletes the
    /// writer's total without having received the marker.
    pub fn is_bare_marker(&self, entry: EntryRef) -> bool {
        self.marker_hash(entry).is_some_and(|hash| self.removed_totals.cells.contains(&hash))
    }

    /// Returns the hash under which [`RemovedTotals`] lists `entry` as a restart marker, or `None`
    /// if the entry is an ordinary total.
    fn marker_hash(&self, entry: EntryRef) -> Option<u32> {
        let hash = || self.cell_of(entry).hash().wrapping_add(self.dot(entry).seq.0 as u32);
        total::is_marker(self.payload(entry)).then(hash)
    }

    /// Returns the value of a counter: each writer's running total plus the combined totals of
    /// folded writers, minus partial deletions and duplicate increments.
    pub fn count(&self, counter: CellRef) -> i128 {
        if self.baseline_count == 0 && self.repeats.is_empty() && self.sums.is_unused() {
            return self.total(counter);
        }
        let cell = &self.cells[counter.0].cell;
        let folded: i128 = self.effective_sums(cell).iter().map(|sum| sum.totals - sum.deducted).sum();
        let count = self.total(counter) + folded - self.deductions(cell).values().sum::<i128>();
        // A grow-only counter must not read as negative. That could happen briefly if a writer
        // restarted from zero and the entry that invalidates its earlier deleted amount is still in
        // transit.
        if cell.leaf == DataType::GCounter { count.max(0) } else { count }
    }

    /// Returns the part of a counter's value that the given writers contribute.
    pub(super) fn count_of_writers(&self, counter: &Cell, writers: &BTreeSet<WriterId>) -> i128 {
        let totals = writers.iter().filter_map(|writer| self.entry_of_writer(self.find(counter)?, *writer));
        let totals = totals.map(|entry| total::amount(counter.leaf, self.payload(entry)));
        let sums = self.effective_sums(counter).into_iter().map(|sum| (sum.anchor, sum.totals - sum.deducted));
        let others = sums.chain(self.deductions(counter).into_iter().map(|(writer, amount)| (writer, -amount)));
        let count =
            totals.chain(others.filter(|(writer, _)| writers.contains(writer)).map(|(_, amount)| amount)).sum::<i128>();
        if counter.leaf == DataType::GCounter { count.max(0) } else { count }
    }

    /// Returns all entries of a counter that concern the selected writers: their running totals,
    /// partial deletions, cancelled duplicate increments and folded sums.
    pub(super) fn entries_of_counter(&self, counter: &Cell, is_selected: impl Fn(WriterId) -> bool) -> Vec<EntryRef> {
        let totals = self.find(counter).into_iter().flat_map(|found| self.entries(found));
        let totals = totals.map(|entry| (entry, self.dot(entry).writer));
        let baselines = self.baselines(counter).map(|(entry, baseline)| (entry, baseline.up_to.writer));
        let sums = self.sums(counter).map(|(entry, sum)| (entry, sum.anchor));
        let all = totals.chain(baselines).chain(sums).chain(self.repeats(counter));
        all.filter(|(_, writer)| is_selected(*writer)).map(|(entry, _)| entry).collect()
    }

    /// Returns the sequence number up to which a writer's increments have been deleted, either by a
    /// restart from zero or by a baseline. Returns `u64::MAX` if the writer has no total in the
    /// counter.
    pub fn deleted_up_to(&self, counter: &Cell, writer: WriterId) -> u64 {
        let mut totals = self.find(counter).into_iter().flat_map(|found| self.entries_of_writer(found, writer));
        if totals.next().is_none() {
            return u64::MAX;
        }
        let marker = totals.find(|entry| total::is_marker(self.payload(*entry)));
        let baseline = self.effective_baselines(counter).remove(&writer).map(|(_, baseline)| baseline.up_to);
        marker.map(|marker| self.dot(marker)).max(baseline).map_or(0, |dot| dot.seq.0)
    }

    /// Returns, per writer, the amount to subtract from a counter for baselines and repeat entries.
    pub fn deductions(&self, counter: &Cell) -> BTreeMap<WriterId, i128> {
        let effective = self.effective_baselines(counter);
        let mut all: BTreeMap<_, _> =
            effective.iter().map(|(writer, (_, baseline))| (*writer, baseline.total)).collect();
        for writer in self.repeating_writers(counter) {
            let deleted_up_to = effective.get(&writer).map_or(0, |(_, baseline)| baseline.up_to.seq.0);
            *all.entry(writer).or_default() += self.repeated_after(counter, writer, deleted_up_to);
        }
        all
    }

    /// Returns, for each writer, the baseline that reads subtract from its total: the applicable
    /// one with the highest dot.
    pub fn effective_baselines(&self, counter: &Cell) -> BTreeMap<WriterId, (EntryRef, Baseline)> {
        let mut valid: Vec<_> = self.baselines(counter).filter(|(_, it)| self.applies(counter, *it)).collect();
        valid.sort_by_key(|(entry, baseline)| (baseline.up_to, self.dot(*entry)));
        valid.into_iter().map(|(entry, baseline)| (baseline.up_to.writer, (entry, baseline))).collect()
    }

    /// Iterates over all baselines of a counter, including those that no longer apply.
    pub fn baselines(&self, counter: &Cell) -> impl Iterator<Item = (EntryRef, Baseline)> + use<'_> {
        let (leaf, found) = (counter.leaf, (self.baseline_count > 0).then(|| self.find(&counter.baselines())));
        let parse = |entry| (entry, Baseline::parse(self.payload(entry)).expect("payloads are checked on decoding"));
        let entries = found.flatten().into_iter().flat_map(|found| self.entries(found));
        entries.map(parse).filter(move |(_, baseline)| baseline.leaf == leaf)
    }

    /// Returns whether a baseline must be subtracted from that total. It must if the writer stored
    /// a newer total after the observed one, without restarting from zero.
    pub fn applies(&self, counter: &Cell, Baseline { leaf, up_to, total }: Baseline) -> bool {
        let entries = self.find(counter).into_iter().flat_map(|found| self.entries_of_writer(found, up_to.writer));
        let later = entries.take_while(|entry| self.dot(*entry) > up_to);
        let mut totals = later.map(|entry| self.payload(entry));
        // A `gcounter` total only grows. If 5 was deleted and the writer's newest total is 2, the
        // writer must have restarted from zero, even if its restart marker has not arrived yet. The
        // 5 must then not be subtracted.
        let can_continue = |newest| leaf != DataType::GCounter || (0..=newest).contains(&total);
        totals.next().is_some_and(|newest| can_continue(total::amount(leaf, newest))) && !totals.any(total::is_marker)
    }
}
