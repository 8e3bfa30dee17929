//! Finds the deleted counter totals that a concurrent increment has brought back.
//!
//! A writer's new total includes its previous one, which a peer may have deleted meanwhile. The
//! deleted amounts are known from the deletions' records (`values/payload/deleted_totals.rs`).
//! Writing a baseline for each of them instead would keep deletions from freeing memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::{EntryRef, Store};
use crate::ids::dot::{Dot, WriterId};
use crate::structures::recent::Recent;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::baseline::Baseline;
use crate::values::payload::deleted_totals::{self, DeletedTotal};
use crate::values::payload::total;

/// The records may take this much without counting against the store's limit.
const ALLOWANCE_BYTES: usize = 4 << 20;
/// The memory for amounts without a record. At `CACHED_BYTES` each, excluding key names, it holds
/// about 25,000.
const CACHE_BYTES: u64 = 4 << 20;
const CACHED_BYTES: usize = 160;

#[derive(Debug)]
pub(super) struct DeletedTotals {
    /// The table slots of the records, by the writers of their totals.
    by_writer: BTreeSet<(WriterId, u32)>,
    /// The same by `hash_of`, each with whether a newer total has already been checked against it.
    by_total: BTreeMap<(u32, u32), bool>,
    /// The records with a total that its writer may have restarted from zero.
    maybe_restarted: BTreeSet<u32>,
    has_new_records: bool,
    /// The amounts of removed baselines, and of the totals that this replica has removed.
    cached: Recent<TotalKey, Baseline>,
    /// Deleted totals whose writer may have a newer total in the same counter.
    reappeared: Vec<DeletedTotal>,
}

/// A writer's total in a counter. The hash decides most comparisons, since the fields of a large
/// map differ only late in their cells.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TotalKey {
    hash: u32,
    writer: WriterId,
    counter: Cell,
}

impl TotalKey {
    fn new(counter: Cell, writer: WriterId) -> Self {
        Self { hash: counter.hash(), writer, counter }
    }
}

fn hash_of(counter: &Cell, writer: WriterId) -> u32 {
    counter.hash() ^ writer.0 as u32
}

impl Default for DeletedTotals {
    fn default() -> Self {
        Self {
            by_writer: BTreeSet::new(),
            by_total: BTreeMap::new(),
            maybe_restarted: BTreeSet::new(),
            has_new_records: false,
            cached: Recent::with_weight(CACHE_BYTES),
            reappeared: Vec::new(),
        }
    }
}

impl DeletedTotals {
    /// Remembers `total`, unless a later one of the same writer was deleted too.
    pub fn cache(&mut self, counter: Cell, total: Baseline) {
        let (bytes, key) = (CACHED_BYTES + counter.text_bytes(), TotalKey::new(counter, total.up_to.writer));
        if self.cached.get(&key).is_none_or(|known| known.up_to < total.up_to) {
            self.cached.insert(key, total, bytes as u64);
        }
    }
}

impl Store {
    fn totals_of_record(&self, slot: u32) -> Vec<DeletedTotal> {
        deleted_totals::parse(self.payload(EntryRef(slot)))
    }

    /// Indexes a record that has just been inserted.
    pub(super) fn index_deletion_record(&mut self, slot: u32) {
        self.deleted_totals.has_new_records = true;
        for (counter, total) in self.totals_of_record(slot) {
            self.deleted_totals.by_writer.insert((total.up_to.writer, slot));
            self.deleted_totals.by_total.insert((hash_of(&counter, total.up_to.writer), slot), false);
            if self.find(&counter).is_some() {
                self.deleted_totals.reappeared.push((counter, total));
                self.deleted_totals.maybe_restarted.insert(slot);
            }
        }
    }

    /// Removes a record from the indexes, just before its entry is removed.
    pub(super) fn forget_deletion_record(&mut self, slot: u32) {
        self.deleted_totals.maybe_restarted.remove(&slot);
        for (counter, Baseline { up_to, .. }) in self.totals_of_record(slot) {
            self.deleted_totals.by_writer.remove(&(up_to.writer, slot));
            self.deleted_totals.by_total.remove(&(hash_of(&counter, up_to.writer), slot));
        }
    }

    /// Remembers the amount of `entry`, if that is a baseline which a join or a collection is about
    /// to remove. Its remover may lack the writer's newer total, which still includes the amount.
    pub(super) fn note_removed_baseline(&mut self, entry: EntryRef) {
        let cell = self.cell_of(entry);
        if cell.leaf == DataType::Baseline {
            let total = Baseline::parse(self.payload(entry)).expect("payloads are checked on decoding");
            let counter = Cell { leaf: total.leaf, ..cell.clone() };
            if self.find(&counter).is_some() {
                self.deleted_totals.reappeared.push((counter.clone(), total));
            }
            self.deleted_totals.cache(counter, total);
        }
    }

    /// Looks for deleted amounts that the new total with this dot may include.
    pub(super) fn note_new_total(&mut self, cell: u32, dot: Dot, payload: &[u8]) {
        let has_records = self.has_deletion_records(dot.writer);
        let (counter, index) = (&self.cells[cell].cell, &mut self.deleted_totals);
        if !index.cached.is_empty()
            && let Some((key, total)) = index.cached.remove(&TotalKey::new(counter.clone(), dot.writer))
        {
            index.reappeared.push((key.counter, total));
        }
        if !has_records {
            return;
        }
        let hash = hash_of(counter, dot.writer);
        let records = index.by_total.range((hash, 0)..=(hash, u32::MAX));
        if total::is_marker(payload) {
            index.maybe_restarted.extend(records.clone().map(|((_, slot), _)| slot));
        }
        let unchecked: Vec<u32> = records.filter(|(_, is_checked)| !**is_checked).map(|((_, slot), _)| *slot).collect();
        for slot in unchecked {
            let mut totals = self.totals_of_record(slot);
            totals.retain(|(counter, total)| hash_of(counter, total.up_to.writer) == hash);
            let is_superseded = |(counter, Baseline { up_to, .. }): &DeletedTotal| {
                *counter == self.cells[cell].cell && up_to.writer == dot.writer && *up_to < dot
            };
            // The writer's later increments need not parse the record again.
            if totals.iter().all(is_superseded) {
                self.deleted_totals.by_total.insert((hash, slot), true);
            }
            self.deleted_totals.reappeared.extend(totals);
        }
    }

    /// Removes the records whose writer has restarted a total from zero, and returns whether there
    /// were any. The restart marker can expire before a newer total does, and such a record would
    /// then apply to that total. Every replica that has the marker does the same.
    pub fn remove_restarted_deletion_records(&mut self) -> bool {
        let mut slots = std::mem::take(&mut self.deleted_totals.maybe_restarted);
        slots.retain(|slot| {
            let totals = self.totals_of_record(*slot);
            totals.iter().any(|(counter, total)| self.has_restarted_since(counter, total.up_to))
                && totals.iter().all(|(counter, total)| self.is_gone(total) && !self.lacks_baseline(counter, *total))
        });
        let dots: BTreeSet<Dot> = slots.into_iter().map(|slot| self.dot(EntryRef(slot))).collect();
        !dots.is_empty() && self.remove_locally(dots.into_iter().collect()).changed()
    }

    fn has_restarted_since(&self, counter: &Cell, deleted: Dot) -> bool {
        let totals = self.find(counter).into_iter().flat_map(|found| self.entries_of_writer(found, deleted.writer));
        totals.take_while(|entry| self.dot(*entry) > deleted).any(|entry| total::is_marker(self.payload(entry)))
    }

    fn is_gone(&self, total: &Baseline) -> bool {
        self.has_seen(total.up_to) && !self.is_live(total.up_to)
    }

    /// Returns the total of `writer` that this replica has recently removed from `counter`.
    pub fn deleted_total(&self, counter: &Cell, writer: WriterId) -> Option<Baseline> {
        self.deleted_totals.cached.get(&TotalKey::new(counter.clone(), writer)).copied()
    }

    /// Takes the deleted totals whose writers may have a newer total in the same counter.
    pub fn take_reappeared_totals(&mut self) -> Vec<DeletedTotal> {
        std::mem::take(&mut self.deleted_totals.reappeared)
    }

    /// Returns the bytes of the records that do not count against the store's limit.
    pub(super) fn exempt_deletion_record_bytes(&self) -> usize {
        self.deleted_total_bytes().min(ALLOWANCE_BYTES)
    }

    /// Returns whether further records would count against the store's limit.
    pub fn has_many_deletion_records(&self) -> bool {
        self.deleted_total_bytes() >= ALLOWANCE_BYTES
    }

    /// Returns whether a record was inserted since the last call.
    pub fn take_has_new_deletion_records(&mut self) -> bool {
        std::mem::take(&mut self.deleted_totals.has_new_records)
    }

    /// Iterates over the records with totals of `writers`, each with its totals' writer.
    pub fn deletion_records(
        &self,
        writers: RangeInclusive<WriterId>,
    ) -> impl Iterator<Item = (WriterId, EntryRef)> + Clone {
        let records = self.deleted_totals.by_writer.range((*writers.start(), 0)..=(*writers.end(), u32::MAX));
        records.map(|(writer, slot)| (*writer, EntryRef(*slot)))
    }

    /// Returns whether a new total of `writer` may include a recorded amount. The counters' fast
    /// paths do not check that, so such a total needs the general join.
    pub(super) fn has_deletion_records(&self, writer: WriterId) -> bool {
        self.deletion_records(writer..=writer).next().is_some()
    }

    /// Returns whether the totals in a record are gone, and no newer total includes them.
    pub fn has_applied_deletion(&self, record: EntryRef) -> bool {
        self.totals_of_record(record.0)
            .iter()
            .all(|(counter, total)| self.is_gone(total) && !self.applies(counter, *total))
    }
}
