//! The index of deadlines, and garbage collection of expired entries.
//!
//! A deadline only hides entries (`visible.rs`). They are removed later, when the replica knows
//! that no extension is on its way (`replica/expiry.rs`). Removal makes no dot and needs no frame:
//! every replica does it by itself, and one that was away learns of it as of any other removal.
//!
//! Snapshots are taken piece by piece, so a collection can fall between two pieces. If they showed
//! a value without its statement, it would be back for good. So statements are removed by a later
//! collection than the values of other writers that depend on them.

use std::collections::{BTreeMap, BTreeSet};

use super::lifetime::{Lifetime, precedes};
use super::records::{COLLECTED_MAX, holds_records};
use super::{CellRef, EntryRef, Store};
use crate::ids::intervals::DotSet;
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::{Expiry, is_plain, of_target, target, target_of};

/// Identifies an item: its base cell and, in a set, its element.
pub type ItemKey = (Cell, Vec<u8>);

/// In which format new TTLs may be written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TtlFormat {
    /// Member format 6: spans, covers and generation cells.
    #[default]
    Generations,
    /// Plain statements, because some member reads nothing else.
    Plain,
    /// Plain statements, because this replica is bootstrapping and does not know all members yet.
    Undecided,
}

/// Local indexes over the entries of expiry cells, which are given by deadline and slot.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    /// The time by which reads hide entries.
    now: Timestamp,
    /// Statements and covers. Every expired lifetime has one here that is at or before `now`.
    pending: BTreeSet<(Timestamp, u32)>,
    /// Slots taken out of `pending` because their item outlived them. They return when a
    /// statement of that item is added or removed.
    outlived: BTreeSet<u32>,
    /// Slots whose values have been collected, each with the time of that collection. It replaces
    /// their deadline in `pending`.
    emptied: BTreeMap<u32, Timestamp>,
    /// How many statements and covers need member format 6.
    with_generations: usize,
    /// The earliest deadline that was added to `pending` since the last inquiry.
    earliest_added: Option<Timestamp>,
    /// Items with statements whose entries have changed.
    changed: BTreeSet<ItemKey>,
}

impl Store {
    /// The time by which reads hide entries.
    pub fn now(&self) -> Timestamp {
        self.deadlines.now
    }

    /// Moves that time, and reports the items that disappear or reappear to views and watches.
    pub fn set_time(&mut self, now: Timestamp) {
        let before = std::mem::replace(&mut self.deadlines.now, now);
        if before == now || self.deadlines.pending.is_empty() {
            return;
        }
        let crossed = self.deadlines.pending.range((before.min(now).plus_ms(1), 0)..=(before.max(now), u32::MAX));
        for slot in crossed.map(|(_, slot)| *slot).collect::<Vec<_>>() {
            let entry = self.table.get(slot);
            let (cell, payload) = (entry.cell, entry.payload.clone());
            self.report_change(cell, &payload);
        }
    }

    /// Whether any item has a TTL.
    pub fn has_ttls(&self) -> bool {
        !self.deadlines.pending.is_empty() || !self.deadlines.outlived.is_empty()
    }

    /// Whether some TTL is stored in member format 6, which shows that the cluster is upgraded.
    pub fn has_ttls_with_generations(&self) -> bool {
        self.deadlines.with_generations > 0
    }

    pub(super) fn has_passed_deadlines(&self) -> bool {
        self.deadlines.pending.first().is_some_and(|(at, _)| *at <= self.now())
    }

    pub(super) fn cells_with_passed_deadlines(&self) -> impl Iterator<Item = &Cell> {
        self.deadlines.pending.range(..=(self.now(), u32::MAX)).map(|(_, slot)| self.cell_of(EntryRef(*slot)))
    }

    /// The earliest deadline that [`Self::collect_expired`] has not handled.
    pub fn oldest_deadline(&self) -> Option<Timestamp> {
        self.deadlines.pending.first().map(|(at, _)| *at).into_iter().chain(self.oldest_sequenced_deadline()).min()
    }

    /// The earliest deadline among the statements and covers that were added since the last call.
    pub fn take_earliest_added_deadline(&mut self) -> Option<Timestamp> {
        self.deadlines.earliest_added.take()
    }

    /// When the next item may disappear from reads.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        self.deadlines.pending.range((self.now().plus_ms(1), 0)..).next().map(|(at, _)| *at)
    }

    /// Removes lifetimes and sequenced keys whose deadline is at or before `horizon`, up to
    /// `COLLECTED_MAX` of each. Returns whether the state has changed.
    pub fn collect_expired(&mut self, horizon: Timestamp) -> bool {
        let due = self.deadlines.pending.range(..=(horizon, u32::MAX)).take(COLLECTED_MAX);
        let items: BTreeSet<ItemKey> = due.map(|(_, slot)| self.item_key(EntryRef(*slot))).collect();
        let (mut gone, mut kept) = (DotSet::default(), Vec::new());
        for (cell, element) in &items {
            let item = self.item(cell, element);
            let mut entries: Vec<EntryRef> =
                item.obsolete_covers().filter(|it| !item.is_marker_after(*it, horizon)).collect();
            for lifetime in item.lifetimes().iter().filter(|lifetime| lifetime.expiry.at <= horizon) {
                let values = if lifetime.expiry.is_lifted { Vec::new() } else { item.values_of(lifetime) };
                // The deadline of an `ivar` is chosen by its claims, and would change without them.
                let is_final = cell.leaf == DataType::IVar || self.may_remove_metadata(lifetime, &values, horizon);
                let metadata = if is_final { &mut entries } else { &mut kept };
                metadata.extend(item.metadata_of(lifetime));
                entries.extend(values);
            }
            for entry in entries {
                gone.insert(self.dot(entry));
            }
        }
        kept.retain(|entry| !gone.contains(self.dot(*entry)));
        let has_changed = self.remove(gone).changed() | self.collect_sequenced_keys(horizon);
        items.iter().for_each(|item| self.mark_outlived(item, horizon));
        let Deadlines { now, pending, outlived, emptied, .. } = &mut self.deadlines;
        // Those that an earlier collection has kept are still in `pending`.
        for EntryRef(slot) in kept.into_iter().filter(|entry| outlived.remove(&entry.0)) {
            emptied.insert(slot, *now);
            pending.insert((*now, slot));
        }
        has_changed
    }

    /// Takes the due statements and covers that a collection has left of an item out of `pending`.
    fn mark_outlived(&mut self, (cell, element): &ItemKey, horizon: Timestamp) {
        let Some(statements) = self.find(&cell.expiry()) else { return };
        let left: Vec<EntryRef> = self.entries_of_element(statements, &target(cell.leaf, element)).collect();
        for entry in left {
            let own = self.deadline_of(entry.0);
            let Deadlines { pending, outlived, emptied, .. } = &mut self.deadlines;
            let at = emptied.get(&entry.0).copied().unwrap_or(own);
            if at <= horizon && pending.remove(&(at, entry.0)) {
                emptied.remove(&entry.0);
                outlived.insert(entry.0);
            }
        }
    }

    /// Whether the statements and covers of an expired lifetime can be removed with these values.
    fn may_remove_metadata(&self, lifetime: &Lifetime, values: &[EntryRef], horizon: Timestamp) -> bool {
        let statements: Vec<EntryRef> = lifetime.statements().collect();
        // A snapshot takes a writer's newest entries first, so it has the statement if it has the
        // value. Without values, a peer may have collected them just now.
        let follows_values = |statement| values.iter().all(|value| precedes(self.dot(*value), self.dot(statement)));
        let is_self_contained = matches!(statements[..], [only] if !values.is_empty() && follows_values(only));
        let has_waited =
            |statement: &EntryRef| self.deadlines.emptied.get(&statement.0).is_some_and(|at| *at <= horizon);
        lifetime.expiry.is_lifted || is_self_contained || statements.iter().any(has_waited)
    }

    /// The item that a statement or cover is about.
    pub fn item_key(&self, statement: EntryRef) -> ItemKey {
        let (leaf, element) = of_target(target_of(self.payload(statement))).expect("payloads are checked on decoding");
        (Cell { leaf, ..self.cell_of(statement).clone() }, element.to_vec())
    }

    /// The items with a TTL that have changed since the last call.
    pub fn take_changed_items(&mut self) -> BTreeSet<ItemKey> {
        std::mem::take(&mut self.deadlines.changed)
    }

    /// Notes that a cell has gained or lost an entry. Only called while some item has a TTL.
    pub(super) fn note_item_change(&mut self, cell: u32, payload: &[u8]) {
        let cell = self.cell_at(CellRef(cell));
        if cell.has_value() && self.find(&cell.expiry()).is_some() {
            let key = (cell.base(), cell.leaf.element(payload).to_vec());
            self.deadlines.changed.insert(key);
        }
    }

    /// Indexes an entry of an expiry cell that has just been linked.
    pub(super) fn index_deadline(&mut self, slot: u32) {
        let (cell, payload) = (self.cell_of(EntryRef(slot)), self.payload(EntryRef(slot)));
        let (at, is_plain) = (Expiry::of_payload(payload).at, is_plain(payload));
        if holds_records(cell) {
            return self.index_record(slot);
        }
        self.deadlines.with_generations += usize::from(!is_plain);
        self.deadlines.pending.insert((at, slot));
        self.deadlines.earliest_added = Some(self.deadlines.earliest_added.map_or(at, |other| other.min(at)));
        self.review_item(slot);
    }

    /// The inverse, for an entry that is about to be unlinked.
    pub(super) fn forget_deadline(&mut self, slot: u32) {
        let (cell, payload) = (self.cell_of(EntryRef(slot)), self.payload(EntryRef(slot)));
        let (at, is_plain) = (Expiry::of_payload(payload).at, is_plain(payload));
        if holds_records(cell) {
            return self.forget_record(slot);
        }
        self.review_item(slot);
        self.deadlines.with_generations -= usize::from(!is_plain);
        let at = self.deadlines.emptied.remove(&slot).unwrap_or(at);
        self.deadlines.pending.remove(&(at, slot));
    }

    /// Adding or removing a statement can make any other statement of its item the deciding one.
    fn review_item(&mut self, slot: u32) {
        let key = self.item_key(EntryRef(slot));
        if !self.deadlines.outlived.is_empty() {
            let (statements, target) = (CellRef(self.table.get(slot).cell), target(key.0.leaf, &key.1));
            for other in self.entries_of_element(statements, &target).collect::<Vec<_>>() {
                if self.deadlines.outlived.remove(&other.0) {
                    let at = self.deadline_of(other.0);
                    self.deadlines.pending.insert((at, other.0));
                }
            }
        }
        self.deadlines.changed.insert(key);
    }

    /// Checks the indexes by brute force.
    pub(super) fn assert_deadlines(&self) {
        let cells = self.cells_from(&Cell::of_key("", DataType::ALL[0]));
        let cells = cells.filter(|(cell, _)| cell.leaf == DataType::Expiry && !holds_records(cell));
        let deadline = |slot: u32| Expiry::of_payload(self.payload(EntryRef(slot))).at;
        let indexed = |slot: u32| (self.deadlines.emptied.get(&slot).copied().unwrap_or(deadline(slot)), slot);
        let mut all: Vec<_> = cells.flat_map(|(_, found)| self.entries(found)).map(|entry| indexed(entry.0)).collect();
        let Deadlines { pending, outlived, .. } = &self.deadlines;
        let mut known: Vec<_> = pending.iter().copied().chain(outlived.iter().map(|slot| indexed(*slot))).collect();
        all.sort_unstable();
        known.sort_unstable();
        assert_eq!(known, all, "each statement and cover is in exactly one index");
    }
}
