//! Counters of which a part was deleted.
//!
//! A counter has one total for each writer. A client that has read 2 and deletes just that cannot remove a total that is 3 by now, so
//! it leaves a *baseline* of 2, which reads subtract. Of several the one with the highest dot counts. The writer is not involved, and may
//! be dead.
//!
//! A baseline is wrong for a writer that has started again from zero since the read, because its total was removed. So such a writer
//! first writes a *restart marker*: a total of 0, which stays below its later ones. Only the newest total of a writer counts, so earlier
//! versions ignore the marker.

use std::collections::{BTreeMap, BTreeSet};

use super::{CellRef, EntryRef, Store};
use crate::ids::dot::WriterId;
use crate::structures::recent::Recent;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::baseline::Baseline;
use crate::values::payload::total;

/// How many removed totals are remembered. A replica takes a new writer id then, which has none.
const REMOVED_MAX: usize = 32_768;

/// The counters from which a total of the local writer was removed: there it needs a restart marker.
#[derive(Debug, Default)]
pub struct RemovedTotals {
    /// The local writer.
    pub writer: Option<WriterId>,
    /// Hashes of the cells, and of markers that have lost their total. A collision only costs a
    /// marker.
    pub cells: BTreeSet<u32>,
}

impl RemovedTotals {
    /// For a writer that has not written yet.
    pub fn of(writer: WriterId) -> Self {
        Self { writer: Some(writer), cells: BTreeSet::new() }
    }

    /// Whether some may have been left out.
    pub fn is_full(&self) -> bool {
        self.cells.len() >= REMOVED_MAX
    }

    /// Whether a total may have been removed from this counter.
    pub fn contains(&self, cell: &Cell) -> bool {
        self.is_full() || (!self.cells.is_empty() && self.cells.contains(&cell.hash()))
    }
}

/// The memory for deleted totals, and what one takes without its texts: some 6,000 of them.
const DELETED_BYTES: u64 = 1 << 20;
const TOTAL_BYTES: usize = 160;

/// The latest totals of other writers that this replica has deleted. If a concurrent increment brings one back, it becomes a baseline.
/// To write that at once would keep deletions from freeing memory.
#[derive(Debug)]
pub(super) struct DeletedTotals {
    totals: Recent<(WriterId, Cell), Baseline>,
    /// Those whose writer has a total in the counter again.
    returned: Vec<(Cell, Baseline)>,
}

impl Default for DeletedTotals {
    fn default() -> Self {
        Self { totals: Recent::keeping(DELETED_BYTES), returned: Vec::new() }
    }
}

impl DeletedTotals {
    pub fn insert(&mut self, counter: Cell, total: Baseline) {
        let bytes = TOTAL_BYTES + counter.text_bytes();
        self.totals.insert((total.up_to.writer, counter), total, bytes as u64);
    }

    pub fn note_arrival(&mut self, counter: &Cell, writer: WriterId) {
        if !self.totals.is_empty()
            && let Some(((_, counter), total)) = self.totals.remove(&(writer, counter.clone()))
        {
            self.returned.push((counter, total));
        }
    }
}

impl Store {
    /// The totals that this replica has deleted, and whose writers have got a later one since the last call.
    pub fn take_returned_totals(&mut self) -> Vec<(Cell, Baseline)> {
        std::mem::take(&mut self.deleted_totals.returned)
    }

    /// Whether a baseline would change the value of a counter: it applies, and none is as high.
    pub fn lacks_baseline(&self, counter: &Cell, baseline: Baseline) -> bool {
        let mut others = self.baselines(counter).filter(|(_, other)| other.up_to.writer == baseline.up_to.writer);
        self.applies(counter, baseline)
            && !others.any(|(_, other)| other.up_to >= baseline.up_to && self.applies(counter, other))
    }

    /// Notes that an entry is about to be removed, and not replaced by its writer.
    pub(super) fn note_removal(&mut self, entry: EntryRef) {
        let cell = &self.cells[self.entry(entry.0).cell as usize].cell;
        let is_own_total = cell.leaf.is_counter() && self.removed_totals.writer == Some(self.dot(entry).writer);
        if is_own_total && !self.removed_totals.is_full() {
            self.removed_totals.cells.insert(cell.hash());
        }
    }

    /// Notes the restart markers of the local writer that stay while the totals in these slots are
    /// removed. That happens if the replica that deleted a total had not received its marker.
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

    /// Whether the newest entry of the local writer in a counter is a marker, and not a total of 0.
    pub fn is_bare_marker(&self, entry: EntryRef) -> bool {
        self.marker_hash(entry).is_some_and(|hash| self.removed_totals.cells.contains(&hash))
    }

    /// Identifies a counter's entry in [`RemovedTotals`]. `None` if it cannot be a marker.
    fn marker_hash(&self, entry: EntryRef) -> Option<u32> {
        let cell = self.cell_of(entry);
        let is_zero = total::amount(cell.leaf, self.payload(entry)) == 0;
        is_zero.then(|| cell.hash().wrapping_add(self.dot(entry).seq.0 as u32))
    }

    /// The value of a counter: its totals and sums, less baselines and repeats.
    pub fn count(&self, counter: CellRef) -> i128 {
        if self.baseline_count == 0 && self.repeats.is_empty() && self.sums.is_unused() {
            return self.total(counter);
        }
        let cell = &self.cells[counter.0 as usize].cell;
        let folded: i128 = self.sums_in_force(cell).iter().map(|sum| sum.totals - sum.deducted).sum();
        let count = self.total(counter) + folded - self.deductions(cell).values().sum::<i128>();
        // A restart marker may still be on its way.
        if cell.leaf == DataType::GCounter { count.max(0) } else { count }
    }

    /// The part of a counter's value that these writers contribute.
    pub(super) fn count_of_writers(&self, counter: &Cell, writers: &BTreeSet<WriterId>) -> i128 {
        let totals = writers.iter().filter_map(|writer| self.entry_of_writer(self.find(counter)?, *writer));
        let totals = totals.map(|entry| total::amount(counter.leaf, self.payload(entry)));
        let sums = self.sums_in_force(counter).into_iter().map(|sum| (sum.anchor, sum.totals - sum.deducted));
        let others = sums.chain(self.deductions(counter).into_iter().map(|(writer, amount)| (writer, -amount)));
        let count =
            totals.chain(others.filter(|(writer, _)| writers.contains(writer)).map(|(_, amount)| amount)).sum::<i128>();
        if counter.leaf == DataType::GCounter { count.max(0) } else { count }
    }

    /// The totals of some writers in a counter, with their baselines, repeats and sums.
    pub(super) fn entries_of_counter(&self, counter: &Cell, is_meant: impl Fn(WriterId) -> bool) -> Vec<EntryRef> {
        let totals = self.find(counter).into_iter().flat_map(|found| self.entries(found));
        let totals = totals.map(|entry| (entry, self.dot(entry).writer));
        let baselines = self.baselines(counter).map(|(entry, baseline)| (entry, baseline.up_to.writer));
        let sums = self.sums(counter).map(|(entry, sum)| (entry, sum.anchor));
        let all = totals.chain(baselines).chain(sums).chain(self.repeats(counter));
        all.filter(|(_, writer)| is_meant(*writer)).map(|(entry, _)| entry).collect()
    }

    /// The sequence number up to which a writer's increments no longer count in its total, because
    /// of a restart marker or a baseline. `u64::MAX` if the writer has no total.
    pub fn deleted_up_to(&self, counter: &Cell, writer: WriterId) -> u64 {
        let mut totals = self.find(counter).into_iter().flat_map(|found| self.entries_of_writer(found, writer));
        if totals.next().is_none() {
            return u64::MAX;
        }
        let marker = totals.find(|entry| total::amount(counter.leaf, self.payload(*entry)) == 0);
        let baseline = self.baselines_in_force(counter).remove(&writer).map(|(_, baseline)| baseline.up_to);
        marker.map(|marker| self.dot(marker)).max(baseline).map_or(0, |dot| dot.seq.0)
    }

    /// What baselines and repeats take off the totals of a counter.
    pub fn deductions(&self, counter: &Cell) -> BTreeMap<WriterId, i128> {
        let in_force = self.baselines_in_force(counter);
        let mut all: BTreeMap<_, _> =
            in_force.iter().map(|(writer, (_, baseline))| (*writer, baseline.total)).collect();
        for writer in self.repeating_writers(counter) {
            let deleted_up_to = in_force.get(&writer).map_or(0, |(_, baseline)| baseline.up_to.seq.0);
            *all.entry(writer).or_default() += self.repeated_after(counter, writer, deleted_up_to);
        }
        all
    }

    /// The baseline that counts for each writer that has one.
    pub fn baselines_in_force(&self, counter: &Cell) -> BTreeMap<WriterId, (EntryRef, Baseline)> {
        let mut valid: Vec<_> = self.baselines(counter).filter(|(_, it)| self.applies(counter, *it)).collect();
        valid.sort_by_key(|(entry, baseline)| (baseline.up_to, self.dot(*entry)));
        valid.into_iter().map(|(entry, baseline)| (baseline.up_to.writer, (entry, baseline))).collect()
    }

    /// All baselines of a counter, obsolete ones too.
    pub fn baselines(&self, counter: &Cell) -> impl Iterator<Item = (EntryRef, Baseline)> + use<'_> {
        let (leaf, found) = (counter.leaf, (self.baseline_count > 0).then(|| self.find(&counter.baselines())));
        let parse = |entry| (entry, Baseline::parse(self.payload(entry)).expect("payloads are checked on decoding"));
        let entries = found.flatten().into_iter().flat_map(|found| self.entries(found));
        entries.map(parse).filter(move |(_, baseline)| baseline.leaf == leaf)
    }

    /// Whether the newest total of the baseline's writer continues the one that was deleted.
    pub fn applies(&self, counter: &Cell, Baseline { leaf, up_to, total }: Baseline) -> bool {
        let entries = self.find(counter).into_iter().flat_map(|found| self.entries_of_writer(found, up_to.writer));
        let later = entries.take_while(|entry| self.dot(*entry) > up_to);
        let mut totals = later.map(|entry| total::amount(leaf, self.payload(entry)));
        // A marker that is still on its way must not make a `gcounter` negative.
        let can_continue = |newest| leaf != DataType::GCounter || (0..=newest).contains(&total);
        totals.next().is_some_and(can_continue) && totals.all(|older| older != 0)
    }
}
