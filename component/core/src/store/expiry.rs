//! The index of TTL deadlines, and garbage collection of expired entries.
//!
//! A passed deadline only hides entries (`visible.rs`). They are removed later, once the replica
//! knows that no TTL extension is in transit (`replica/expiry.rs`). Removal creates no dot and
//! sends no frame: every replica removes the entries independently, and a replica that was offline
//! learns of it through repair, like any other removal.
//!
//! Snapshots are taken in pieces, so a collection can run between two pieces. A snapshot that
//! contained a value without its expiry entry would resurrect the value permanently. An expiry
//! entry is therefore removed by a later collection than the other writers' values that depend on
//! it.

use std::collections::{BTreeMap, BTreeSet};

use super::deadline_index::DeadlineIndex;
use super::lifetime::{Lifetime, precedes};
use super::records::{COLLECTED_MAX, holds_records};
use super::{CellRef, EntryRef, RemovedMetadata, Store};
use crate::ids::intervals::DotSet;
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::{Expiry, is_plain, of_target, target, target_of};

/// How many entries of keys that expired as a whole are removed in one step.
const KEY_ENTRIES_MAX: usize = 1_000;
/// How long logged TTL metadata outlasts the earliest collection of its values.
const LEFT_OVER_MS: u64 = 60_000;

/// Identifies the item that a TTL applies to: its cell (generation 0 for a counter) and, for a set,
/// the element.
pub type ItemKey = (Cell, Vec<u8>);

/// The format in which new TTLs are written, which depends on the versions of the cluster's
/// members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TtlFormat {
    /// The current format (version 6), which tracks each period between an item's first write and
    /// its deadline separately.
    #[default]
    Generations,
    /// The older format, which stores only a deadline. Used while some replica cannot decode the
    /// current format.
    Plain,
    /// The older format, which stores only a deadline. Used while this replica is bootstrapping and
    /// does not know the versions of all peers yet.
    Undecided,
}

/// Local indexes over the entries that hold TTL metadata, keyed by deadline and table slot.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    /// The current time. Reads hide entries whose deadline is at or before it.
    now: Timestamp,
    /// TTL metadata entries, ordered by deadline. Every expired item has at least one entry here
    /// that is due at or before `now`.
    pending: DeadlineIndex,
    /// Slots removed from `pending` because their deadline passed without the item expiring, for
    /// example because a concurrent write extended the TTL. They move back when an entry of that
    /// item is added or removed.
    outlived: BTreeSet<u32>,
    /// For each TTL metadata entry that was kept when its expired values were removed, the time of
    /// that removal. `pending` lists the entry under this time instead of its deadline, so that a
    /// later garbage collection removes it.
    emptied: BTreeMap<u32, Timestamp>,
    /// Number of TTL metadata entries in the current format (version 6), which older replicas
    /// cannot decode.
    with_generations: usize,
    /// The earliest deadline added to `pending` since the last call to
    /// `take_earliest_added_deadline`.
    earliest_added: Option<Timestamp>,
    /// Items with a TTL whose entries have changed since the last call to `take_changed_items`,
    /// each with the TTL metadata that it has lost. A whole key is listed only if it has lost some.
    pub changed: BTreeMap<ItemKey, Vec<RemovedMetadata>>,
    /// Set while a write changes a total under a sole TTL, which can need no correction.
    pub ignores_values: bool,
}

impl Store {
    /// Returns the time against which reads check TTL deadlines.
    pub fn now(&self) -> Timestamp {
        self.deadlines.now
    }

    /// Sets the time against which reads check TTL deadlines. Items that disappear or reappear as a
    /// result are reported to views and watches.
    pub fn set_time(&mut self, now: Timestamp) {
        let before = std::mem::replace(&mut self.deadlines.now, now);
        if before == now || self.deadlines.pending.is_empty() {
            return;
        }
        self.expiring_keys.clear_cache();
        let crossed = self.deadlines.pending.starting_at(before.min(now).plus_ms(1));
        for slot in crossed.take_while(|(at, _)| *at <= before.max(now)).map(|(_, slot)| slot).collect::<Vec<_>>() {
            let entry = self.table.get(slot);
            let (cell, payload) = (entry.cell, entry.payload.clone());
            self.report_change(cell, &payload);
            if !self.note_key_metadata(EntryRef(slot)) {
                self.expiring_keys.note_expired_item(&self.cells[cell].cell);
            }
        }
    }

    /// Returns whether any item has a TTL.
    pub fn has_ttls(&self) -> bool {
        !self.deadlines.pending.is_empty() || !self.deadlines.outlived.is_empty()
    }

    /// Returns whether any TTL is stored in version 6 of the data format, which is written only
    /// once the whole cluster has been upgraded.
    pub fn has_ttls_with_generations(&self) -> bool {
        self.deadlines.with_generations > 0
    }

    /// Returns whether no collection has moved this TTL metadata in the index.
    pub(super) fn is_indexed_by_deadline(&self, EntryRef(slot): EntryRef) -> bool {
        !self.deadlines.outlived.contains(&slot) && !self.deadlines.emptied.contains_key(&slot)
    }

    pub(super) fn has_passed_deadlines(&self) -> bool {
        self.deadlines.pending.first().is_some_and(|at| at <= self.now())
    }

    pub(super) fn cells_with_passed_deadlines(&self) -> impl Iterator<Item = &Cell> {
        self.deadlines.pending.due_by(self.now()).map(|slot| self.cell_of(EntryRef(slot)))
    }

    /// Returns the earliest deadline that [`Self::collect_expired`] has not processed yet.
    pub fn oldest_deadline(&self) -> Option<Timestamp> {
        self.deadlines.pending.first().into_iter().chain(self.oldest_sequenced_deadline()).min()
    }

    /// Returns the earliest deadline among the TTL metadata entries added since the last call.
    pub fn take_earliest_added_deadline(&mut self) -> Option<Timestamp> {
        self.deadlines.earliest_added.take()
    }

    /// Returns the next time at which an item may expire and disappear from reads.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        self.deadlines.pending.starting_at(self.now().plus_ms(1)).next().map(|(at, _)| at)
    }

    /// Removes the values and the library-generated idempotency keys that expired at or before
    /// `horizon`, at most `COLLECTED_MAX` of each. Returns whether the state changed.
    pub fn collect_expired(&mut self, horizon: Timestamp) -> bool {
        let due = self.deadlines.pending.due_by(horizon).take(COLLECTED_MAX);
        let items: BTreeSet<ItemKey> = due.map(|slot| self.item_key(EntryRef(slot))).collect();
        let (mut removed, mut kept, mut unfinished) = (DotSet::default(), Vec::new(), BTreeSet::new());
        let mut budget = KEY_ENTRIES_MAX;
        for (cell, element) in &items {
            if cell.is_whole_collection(element) {
                if !self.collect_key(cell, (horizon, &mut budget), &mut removed, &mut kept) {
                    unfinished.insert(cell);
                }
                continue;
            }
            let item = self.item(cell, element);
            let mut entries: Vec<EntryRef> =
                item.obsolete_covers().filter(|it| !item.is_marker_after(*it, horizon)).collect();
            for lifetime in item.lifetimes().iter().filter(|lifetime| lifetime.expiry.at <= horizon) {
                let values = if lifetime.expiry.is_lifted { Vec::new() } else { item.values_of(lifetime) };
                // Remove the TTL metadata of a first-writer-wins register (`ivar`) together with
                // its values. The winning value determines the deadline, which could therefore
                // change if only the values were removed.
                let is_final = cell.leaf == DataType::IVar || self.may_remove_metadata(lifetime, &values, horizon);
                match is_final {
                    true => entries.extend(item.metadata_of(lifetime)),
                    false => kept.extend(item.metadata_of(lifetime).map(|entry| (entry, self.now()))),
                }
                entries.extend(values);
            }
            entries.extend(item.values_past_fallback(horizon));
            kept.extend(item.fallbacks().map(|(entry, _)| (*entry, self.now())));
            for entry in item.void_metadata(horizon) {
                if self.is_left_over(entry, horizon) { entries.push(entry) } else { kept.push((entry, self.now())) }
            }
            if let Some(key) = self.expired_key(cell) {
                // These deadlines apply again if an extension of the key's TTL arrives.
                let hidden =
                    self.metadata_entries(cell, element).into_iter().filter(|it| key.hidden.includes(self.dot(*it)));
                kept.extend(hidden.map(|entry| (entry, self.now())));
            }
            for entry in entries {
                removed.insert(self.dot(entry));
            }
        }
        kept.retain(|(entry, _)| !removed.contains(self.dot(*entry)));
        let has_changed = self.remove_locally(removed).changed() | self.collect_sequenced_keys(horizon);
        items
            .iter()
            .filter(|(cell, element)| !element.is_empty() || !unfinished.contains(cell))
            .for_each(|item| self.mark_outlived(item, horizon));
        let Deadlines { pending, outlived, emptied, .. } = &mut self.deadlines;
        // The values are gone, but their TTL metadata (`kept`) remains. Put it back into `pending`
        // if `mark_outlived` has just taken it out, so that a later collection removes it.
        for (EntryRef(slot), at) in kept.into_iter().filter(|(entry, _)| outlived.remove(&entry.0)) {
            emptied.insert(slot, at);
            pending.insert(at, slot);
        }
        has_changed
    }

    /// Adds the entries that expired with a whole key to `removed`, and the key's remaining TTL
    /// metadata to `kept`, with the time at which to check it again. Removing a lifetime's values
    /// makes its metadata void, and a later collection removes that. Returns false if the key has
    /// more such entries than `budget`, which is reduced by those added.
    fn collect_key(
        &mut self,
        key: &Cell,
        (horizon, budget): (Timestamp, &mut usize),
        removed: &mut DotSet,
        kept: &mut Vec<(EntryRef, Timestamp)>,
    ) -> bool {
        let Some(ttl) = self.key_ttl(key) else { return true };
        let mut is_finished = true;
        let (mut entries, mut void) = (Vec::new(), self.metadata_entries(key, &[]));
        for it in ttl.lifetimes().chain(&ttl.fallbacks) {
            let Expiry { at, is_lifted, .. } = it.lifetime.expiry;
            void.retain(|entry| !it.metadata().any(|used| used == *entry));
            kept.extend(it.metadata().map(|entry| (entry, if at <= horizon { self.now() } else { at })));
            match (at <= horizon, is_lifted) {
                (true, true) => entries.extend(it.metadata()),
                // A later lifetime's bounds include the witness of an unfinished one.
                (true, false) if !is_finished => {}
                (true, false) => {
                    let (expired, is_all) = self.entries_of_lifetime(key, it, *budget);
                    (*budget, is_finished) = (budget.saturating_sub(expired.len()), is_all);
                    entries.extend(expired);
                    // Reschedule all metadata for the winning deadline `at`, so that losing TTLs
                    // with later deadlines are collected at the same time.
                    for EntryRef(slot) in it.metadata() {
                        let indexed = self.deadlines.emptied.insert(slot, at).unwrap_or(self.deadline_of(slot));
                        self.deadlines.pending.remove(indexed, slot);
                        self.deadlines.pending.insert(at, slot);
                    }
                }
                (false, _) => {}
            }
        }
        for entry in void {
            if self.is_left_over(entry, horizon) { entries.push(entry) } else { kept.push((entry, self.now())) }
        }
        // In dot order, each insertion is a cheap append.
        entries.sort_unstable_by_key(|entry| self.dot(*entry));
        for entry in entries {
            removed.insert(self.dot(entry));
        }
        is_finished
    }

    /// Returns whether an earlier collection kept this TTL metadata, at least a grace period ago.
    fn has_waited(&self, entry: EntryRef, horizon: Timestamp) -> bool {
        self.deadlines.emptied.get(&entry.0).is_some_and(|at| *at <= horizon)
    }

    /// Returns whether TTL metadata that has no values can be removed. Where removals are logged,
    /// its age suffices, because the replica that collected the values may never collect again.
    fn is_left_over(&self, entry: EntryRef, horizon: Timestamp) -> bool {
        self.has_waited(entry, horizon)
            || (self.local_removals.is_some() && self.deadline_of(entry.0).plus_ms(LEFT_OVER_MS) <= horizon)
    }

    /// Moves an item's TTL metadata entries that are due but survived garbage collection from
    /// `pending` to `outlived`, so that later collections do not revisit them.
    fn mark_outlived(&mut self, (cell, element): &ItemKey, horizon: Timestamp) {
        let Some(expiry_entries) = self.find(&cell.expiry()) else { return };
        let left: Vec<EntryRef> = self.entries_of_element(expiry_entries, &target(cell.leaf, element)).collect();
        for entry in left {
            let own = self.deadline_of(entry.0);
            let Deadlines { pending, outlived, emptied, .. } = &mut self.deadlines;
            let at = emptied.get(&entry.0).copied().unwrap_or(own);
            if at <= horizon && pending.remove(at, entry.0) {
                emptied.remove(&entry.0);
                outlived.insert(entry.0);
            }
        }
    }

    /// Returns whether the TTL metadata of an expired item can be removed in the same step as its
    /// `values`. The risk is a snapshot, taken in pieces, that reads a value before the removal and
    /// misses its deadline afterwards. That value would never expire.
    fn may_remove_metadata(&self, lifetime: &Lifetime, values: &[EntryRef], horizon: Timestamp) -> bool {
        let expiry_entries: Vec<EntryRef> = lifetime.expiry_entries().collect();
        // Snapshots read each writer's entries newest first. If one writer wrote all the values and
        // then the only expiry entry, a snapshot that has a value has already read its deadline, so
        // both can be removed at once. An empty `values` is not safe: a peer may have removed them
        // only a moment ago, after a running snapshot read them.
        let follows_values =
            |expiry_entry| values.iter().all(|value| precedes(self.dot(*value), self.dot(expiry_entry)));
        let is_self_contained = matches!(expiry_entries[..], [only] if !values.is_empty() && follows_values(only));
        let has_waited = |it: &EntryRef| match values {
            [] => self.is_left_over(*it, horizon),
            _ => self.has_waited(*it, horizon),
        };
        lifetime.expiry.is_lifted || is_self_contained || expiry_entries.iter().any(has_waited)
    }

    /// Returns the item (cell and set element) that a TTL metadata entry applies to.
    pub fn item_key(&self, expiry_entry: EntryRef) -> ItemKey {
        let (leaf, element) =
            of_target(target_of(self.payload(expiry_entry))).expect("payloads are checked on decoding");
        (Cell { leaf, ..self.cell_of(expiry_entry).clone() }, element.to_vec())
    }

    /// Returns the items with a TTL that have changed since the last call. Pass each to
    /// [`Self::check_for_ended_ttl`].
    pub fn take_changed_items(&mut self) -> BTreeMap<ItemKey, Vec<RemovedMetadata>> {
        std::mem::take(&mut self.deadlines.changed)
    }

    /// Marks an item as changed after its cell gained or lost an entry. Only called while some item
    /// has a TTL.
    pub(super) fn note_item_change(&mut self, cell: u32, payload: &[u8]) {
        let cell = self.cell_at(CellRef(cell));
        if cell.has_value()
            && !self.deadlines.ignores_values
            && let Some(expiry_entries) = self.find(&cell.expiry())
        {
            self.mark_changed((cell.base(), cell.leaf.element(payload).to_vec()), expiry_entries);
        }
    }

    /// Adds a newly inserted entry of an expiry cell to the deadline index.
    pub(super) fn index_deadline(&mut self, slot: u32) {
        let (cell, payload) = (self.cell_of(EntryRef(slot)), self.payload(EntryRef(slot)));
        let (at, is_plain) = (Expiry::of_payload(payload).at, is_plain(payload));
        if holds_records(cell) {
            return self.index_record(slot);
        }
        self.deadlines.with_generations += usize::from(!is_plain);
        self.deadlines.pending.insert(at, slot);
        self.deadlines.earliest_added = Some(self.deadlines.earliest_added.map_or(at, |other| other.min(at)));
        self.note_ttl_addition(EntryRef(slot));
        if !self.note_key_metadata(EntryRef(slot)) {
            self.mark_changed(self.item_key(EntryRef(slot)), CellRef(self.table.get(slot).cell));
        }
    }

    /// Removes an entry of an expiry cell from the deadline index, just before the entry itself is
    /// removed.
    pub(super) fn forget_deadline(&mut self, slot: u32) {
        let (cell, payload) = (self.cell_of(EntryRef(slot)), self.payload(EntryRef(slot)));
        let (at, is_plain) = (Expiry::of_payload(payload).at, is_plain(payload));
        if holds_records(cell) {
            return self.forget_record(slot);
        }
        self.note_ttl_removal(EntryRef(slot));
        let removed = RemovedMetadata { dot: self.dot(EntryRef(slot)), payload: self.table.get(slot).payload.clone() };
        let removed = (!self.ended_ttls.is_rolling_back).then_some(removed);
        self.note_key_metadata(EntryRef(slot));
        self.mark_changed(self.item_key(EntryRef(slot)), CellRef(self.table.get(slot).cell)).extend(removed);
        self.deadlines.with_generations -= usize::from(!is_plain);
        let at = self.deadlines.emptied.remove(&slot).unwrap_or(at);
        self.deadlines.pending.remove(at, slot);
    }

    /// Marks an item as changed. Another TTL may apply now, so the item's entries whose deadline
    /// passed without expiring it (`outlived`) are queued to be checked again. Returns the list of
    /// its removed metadata.
    fn mark_changed(&mut self, key: ItemKey, expiry_entries: CellRef) -> &mut Vec<RemovedMetadata> {
        if !self.deadlines.outlived.is_empty() {
            let target = target(key.0.leaf, &key.1);
            for other in self.entries_of_element(expiry_entries, &target).collect::<Vec<_>>() {
                if self.deadlines.outlived.remove(&other.0) {
                    let at = self.deadline_of(other.0);
                    self.deadlines.pending.insert(at, other.0);
                }
            }
        }
        self.deadlines.changed.entry(key).or_default()
    }

    /// Asserts that the deadline indexes match a full scan of the store.
    pub(super) fn assert_deadlines(&self) {
        let cells = self.cells_from(&Cell::of_key("", DataType::ALL[0]));
        let cells = cells.filter(|(cell, _)| cell.leaf == DataType::Expiry && !holds_records(cell));
        let deadline = |slot: u32| Expiry::of_payload(self.payload(EntryRef(slot))).at;
        let indexed = |slot: u32| (self.deadlines.emptied.get(&slot).copied().unwrap_or(deadline(slot)), slot);
        let mut all: Vec<_> = cells.flat_map(|(_, found)| self.entries(found)).map(|entry| indexed(entry.0)).collect();
        let Deadlines { pending, outlived, .. } = &self.deadlines;
        let mut known: Vec<_> =
            pending.starting_at(Timestamp(0)).chain(outlived.iter().map(|slot| indexed(*slot))).collect();
        all.sort_unstable();
        known.sort_unstable();
        assert_eq!(known, all, "the deadline indexes do not match the expiry entries in the store");
    }
}
