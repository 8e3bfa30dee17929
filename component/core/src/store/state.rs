//! Core operations of the store: looking up, inserting and removing entries while keeping all
//! indexes consistent.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use super::live::{INLINE, LiveRef};
use super::table::{Entry, EntryView};
use super::{CellRef, CellState, EntryRef, Store};
use crate::ids::digest::Digest;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::intervals::{DotSet, Intervals};
use crate::structures::blocks::BlockPosition;
use crate::structures::bytes::compare;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::{Payload, deleted_totals, dependency, request, total};

/// The effect of one entry on the cached total of a counter.
struct Contribution {
    amount: i128,
    /// Whether this is its writer's only entry in the counter.
    is_only: bool,
}

/// Counts of the changes that a join made to the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JoinStats {
    /// Number of dots added to the causal context.
    pub dots: u64,
    /// Number of entries inserted.
    pub added: usize,
    /// Number of entries removed.
    pub removed: usize,
}

impl JoinStats {
    /// Records that `count` entries were replaced and `dots` new dots were seen.
    pub(super) fn replace(&mut self, count: usize, dots: u64) {
        self.dots += dots;
        self.added += count;
        self.removed += count;
    }

    /// Returns whether the join changed the state.
    pub fn changed(self) -> bool {
        self != Self::default()
    }
}

/// Estimated size of a compact writer in bytes, for [`Store::bytes`]. The next constants estimate a
/// heap-allocated writer and an entry including its index slots.
const WRITER_BYTES: usize = 34;
const FULL_WRITER_BYTES: usize = 160;
pub(super) const ENTRY_BYTES: usize = 60;
/// A set with more entries than this is searched from where the last such search ended.
const HINTED_ABOVE: usize = 32;

impl Store {
    /// Creates an empty store.
    pub fn new() -> Self {
        Self { save_version: 1, ..Self::default() }
    }

    /// Returns the state digest. Replicas with equal digests are assumed to have equal states.
    pub fn root(&self) -> Digest {
        self.root
    }

    /// Returns the number of live entries.
    pub fn entry_count(&self) -> usize {
        self.table.len() + self.inline_count
    }

    /// Returns the number of live entries that are internal metadata for folding, session tokens or
    /// deleted totals.
    pub fn bookkeeping_count(&self) -> usize {
        let records = [dependency::cell(), deleted_totals::cell()].into_iter().filter_map(|cell| self.find(&cell));
        self.fold_count + records.map(|found| self.entry_count_of(found)).sum::<usize>()
    }

    /// Returns the number of keys, including expired keys that have not been collected yet.
    pub fn key_count(&self) -> usize {
        self.key_count
    }

    /// Returns the number of writers in the causal context.
    pub fn writer_count(&self) -> usize {
        self.writers.len()
    }

    /// Returns whether the store has never seen a write.
    pub fn is_empty(&self) -> bool {
        self.root == Digest::default()
    }

    /// Estimates the memory used by the state in bytes, from the numbers of entries, cells and
    /// writers.
    pub fn bytes(&self) -> usize {
        self.table.len() * ENTRY_BYTES + self.cells.bytes() + self.writer_bytes() + self.string_bytes
    }

    /// Returns the part of [`Self::bytes`] used by the causal context.
    pub(super) fn writer_bytes(&self) -> usize {
        self.writers.len() * WRITER_BYTES + self.writers.full_count() * FULL_WRITER_BYTES
    }

    /// Returns the heap bytes of the structures that can be measured exactly: the entry table, the
    /// sorted indexes, the causal context and the payloads.
    pub fn heap_bytes(&self) -> usize {
        self.table.heap_bytes()
            + self.cells.iter().map(|cell| self.cells[cell].entries.heap_bytes()).sum::<usize>()
            + self.writers.heap_bytes()
            + self.string_bytes
    }

    /// Returns whether `dot` is in the causal context, whether or not its entry is still live.
    pub fn has_seen(&self, dot: Dot) -> bool {
        self.writers.find(dot.writer).is_some_and(|index| self.writers.get(index).has_seen(dot.seq.0))
    }

    /// Returns whether the causal context contains all dots of `writer` from 1 to `seq`.
    pub fn has_seen_up_to(&self, writer: WriterId, seq: Seq) -> bool {
        self.seen(writer).is_some_and(|seen| seen.covers(1, seq.0))
    }

    /// Returns whether the entry with this dot is present, that is, received and not removed.
    pub fn is_live(&self, Dot { writer, seq: Seq(seq) }: Dot) -> bool {
        let index = self.writers.find(writer);
        index.is_some_and(|index| self.writers.get(index).live_within(seq, seq).next().is_some())
    }

    /// Returns whether this replica has received every write that a dependency entry names. A long
    /// session token is shortened by moving some of its dots into such entries, so a request with a
    /// shortened token must wait until this returns true.
    pub fn meets_dependencies(&mut self) -> bool {
        let mut unmet = std::mem::take(&mut self.unmet_dependencies);
        let is_missing = |dot: Dot| !self.has_seen_up_to(dot.writer, dot.seq) && !self.is_retired(dot.writer);
        unmet.retain(|slot| dependency::parse(self.entry(*slot).payload).is_some_and(is_missing));
        self.unmet_dependencies = unmet;
        self.unmet_dependencies.is_empty()
    }

    /// Returns whether every dot in `dots` is in the causal context or belongs to a writer that has
    /// been folded.
    pub fn has_seen_all(&self, dots: &DotSet) -> bool {
        dots.iter().filter(|(writer, _)| !self.is_retired(*writer)).all(|(writer, wanted)| {
            let seen = self.seen(writer);
            wanted.iter().all(|(low, high)| seen.as_ref().is_some_and(|seen| seen.covers(low, high)))
        })
    }

    /// Returns the sequence numbers seen from `writer`, or `None` if the writer is unknown.
    pub fn seen(&self, writer: WriterId) -> Option<Cow<'_, Intervals>> {
        self.writers.find(writer).map(|index| self.writers.get(index).seen())
    }

    /// Iterates over the causal context: each writer with its seen sequence numbers, in order of
    /// writer id.
    pub fn context(&self) -> impl DoubleEndedIterator<Item = (WriterId, Cow<'_, Intervals>)> + '_ {
        self.writers.iter().map(|(_, writer)| (writer.id(), writer.seen()))
    }

    /// Iterates over the sequence numbers of a writer's live entries in ascending order.
    pub fn live(&self, writer: WriterId) -> impl DoubleEndedIterator<Item = u64> + '_ {
        let live = self.writers.find(writer).map(|index| self.writers.get(index).live());
        live.into_iter().flatten().map(LiveRef::seq)
    }

    /// Returns the sequence numbers of a writer's live entries in `low..=high`.
    pub fn live_intervals(&self, writer: WriterId, low: u64, high: u64) -> Intervals {
        self.writers.find(writer).map(|index| self.writers.get(index).live_intervals(low, high)).unwrap_or_default()
    }

    /// Returns the gaps in the causal context: unseen dots that precede a seen dot of the same
    /// writer.
    pub fn gaps(&self) -> DotSet {
        let mut gaps = DotSet::default();
        for (writer, seen) in self.context() {
            for (low, high) in seen.gaps().iter() {
                gaps.insert_span(writer, low, high);
            }
        }
        gaps
    }

    /// Looks up a cell. Returns `None` if it has no live entries.
    pub fn find(&self, cell: &Cell) -> Option<CellRef> {
        self.cells.find(cell).map(CellRef)
    }

    /// Speeds up the coming searches for the keys that these items name.
    pub fn prefetch<T>(&self, items: &[T], name_of: impl Fn(&T) -> &str) {
        self.cells.prefetch(items, name_of);
    }

    /// Speeds up the next search, which is for a key that was prefetched.
    pub fn return_to(&self, name: &str) {
        self.cells.return_to(name);
    }

    /// Iterates in order over all non-empty cells that are greater than or equal to `from`.
    pub fn cells_from<'s>(&'s self, from: &Cell) -> impl Iterator<Item = (&'s Cell, CellRef)> + use<'s> {
        self.cells
            .ascending_from(from)
            .map(|index| (&self.cells[index].cell, CellRef(index)))
            .inspect(|_| self.scans.visit())
    }

    /// Iterates in order over the cells of one key, including metadata cells. A map has a cell for
    /// each leaf field.
    pub fn cells_of_key<'a>(
        &'a self,
        name: &'a str,
        key_type: DataType,
    ) -> impl Iterator<Item = (&'a Cell, CellRef)> + 'a {
        self.cells_from(&Cell { leaf: DataType::ALL[0], ..Cell::of_key(name, key_type) })
            .take_while(move |(cell, _)| &*cell.name == name && cell.key_type == key_type)
    }

    /// Returns whether the key has a live value entry, whether or not its TTL has expired.
    pub fn has_key(&self, name: &str, key_type: DataType) -> bool {
        self.cells_of_key(name, key_type).any(|(cell, _)| cell.has_value())
    }

    /// Iterates over the live entries of a cell. Entries of a set are ordered by element.
    pub fn entries(&self, cell: CellRef) -> impl DoubleEndedIterator<Item = EntryRef> + '_ {
        self.cells[cell.0]
            .entries
            .iter()
            .chain(self.inline_entries(cell.0))
            .map(EntryRef)
            .inspect(|_| self.scans.visit())
    }

    /// Returns the number of live entries in a cell.
    pub fn entry_count_of(&self, cell: CellRef) -> usize {
        let state = &self.cells[cell.0];
        state.entries.len() + state.inline_count() as usize
    }

    /// Iterates over the live entries of a set that hold `element`.
    pub fn entries_of_element<'a>(&'a self, cell: CellRef, element: &'a [u8]) -> impl Iterator<Item = EntryRef> + 'a {
        self.entries_of_element_at(cell, element, self.element_position(cell, element))
    }

    /// Iterates over the live entries of a set whose element starts with `prefix`.
    pub fn entries_with_prefix<'a>(&'a self, cell: CellRef, prefix: &'a [u8]) -> impl Iterator<Item = EntryRef> + 'a {
        let leaf = self.cell_at(cell).leaf;
        self.entries_from(cell, prefix).take_while(move |entry| leaf.element(self.payload(*entry)).starts_with(prefix))
    }

    /// Iterates over the live entries of a set whose element is greater than or equal to `least`.
    pub fn entries_from<'s>(&'s self, cell: CellRef, least: &[u8]) -> impl Iterator<Item = EntryRef> + use<'s> {
        let entries = &self.cells[cell.0].entries;
        entries.range(self.element_position(cell, least), entries.end()).map(EntryRef).inspect(|_| self.scans.visit())
    }

    /// Returns the smallest element of a set that is greater than or equal to `least`.
    pub fn element_from(&self, cell: CellRef, least: &[u8]) -> Option<&[u8]> {
        let entry = self.entries_from(cell, least).next()?;
        Some(self.cell_at(cell).leaf.element(self.payload(entry)))
    }

    /// Iterates over the live entries of `writer` with sequence numbers in `first..=last`.
    pub fn entries_within(&self, writer: WriterId, first: u64, last: u64) -> impl Iterator<Item = EntryRef> + '_ {
        let within = move |index| self.writers.get(index).live_within(first, last).map(move |live| live.slot(index));
        self.writers.find(writer).into_iter().flat_map(within).map(EntryRef)
    }

    /// Returns the cell that a handle refers to.
    pub fn cell_at(&self, cell: CellRef) -> &Cell {
        &self.cells[cell.0].cell
    }

    /// Returns the cell that contains `entry`.
    pub fn cell_of(&self, entry: EntryRef) -> &Cell {
        &self.cells[self.entry(entry.0).cell].cell
    }

    /// Works like [`Self::entries_of_element`], but starts at the known position of the element
    /// instead of searching.
    pub(super) fn entries_of_element_at<'a>(
        &'a self,
        cell: CellRef,
        element: &'a [u8],
        place: BlockPosition,
    ) -> impl Iterator<Item = EntryRef> + 'a {
        let state = &self.cells[cell.0];
        let leaf = state.cell.leaf;
        state
            .entries
            .range(place, state.entries.end())
            .take_while(move |slot| leaf.element(&self.table.get(*slot).payload) == element)
            .map(EntryRef)
    }

    /// Returns the position of the first entry with `element` in a set's index, or the position
    /// where it would be inserted.
    pub(super) fn element_position(&self, cell: CellRef, element: &[u8]) -> BlockPosition {
        let state = &self.cells[cell.0];
        let of_slot = |slot: &u32| compare(state.cell.leaf.element(&self.table.get(*slot).payload), element);
        // Never return `Equal`, so that the binary search finds the lower bound of the matching
        // entries.
        self.search_set(state, |slot| of_slot(slot).then(Ordering::Greater)).unwrap_or_else(|place| place)
    }

    fn search_set(&self, state: &CellState, order: impl Fn(&u32) -> Ordering) -> Result<BlockPosition, BlockPosition> {
        if state.entries.len() <= HINTED_ABOVE {
            return state.entries.search(&order);
        }
        state.entries.search_from(&self.element_hint, order)
    }

    /// Returns the newest entry of `writer` in a counter. Only this entry contributes to the
    /// counter's value.
    pub fn entry_of_writer(&self, cell: CellRef, writer: WriterId) -> Option<EntryRef> {
        let index = self.writers.find(writer)?;
        self.counter_entry(cell.0, index).map(EntryRef)
    }

    /// Iterates over all entries of `writer` in a counter, newest first.
    pub fn entries_of_writer(&self, cell: CellRef, writer: WriterId) -> impl Iterator<Item = EntryRef> + '_ {
        std::iter::successors(self.entry_of_writer(cell, writer), move |newer| {
            let newer = self.entry(newer.0);
            self.counter_entry_before(cell.0, newer.writer, newer.seq).map(EntryRef)
        })
    }

    /// Returns the cached sum of each writer's newest total in a counter cell.
    pub fn total(&self, cell: CellRef) -> i128 {
        self.cells[cell.0].total()
    }

    /// Returns the payload of `entry`.
    pub fn payload(&self, entry: EntryRef) -> &[u8] {
        self.entry(entry.0).payload
    }

    /// Returns the dot of `entry`.
    pub fn dot(&self, entry: EntryRef) -> Dot {
        let entry = self.entry(entry.0);
        Dot { writer: self.writers.get(entry.writer).id(), seq: Seq(entry.seq) }
    }

    /// Inserts an entry into the table and all indexes. The writer's digest is stale until
    /// [`Self::refresh`].
    pub(super) fn link(&mut self, writer: u32, cell: u32, seq: u64, payload: Payload) {
        // An entry stored inside the writer's struct is not in its cell's index. Move it there
        // first, since it can affect the insertion position.
        self.move_to_table(writer);
        let state = &self.cells[cell];
        match self.place(state, state.cell.leaf.element(&payload), writer, seq) {
            Err(place) => self.link_at(place, writer, cell, seq, payload),
            Ok(_) => panic!("cannot insert the entry: its cell already has an entry with the same dot"),
        }
    }

    /// Inserts an entry like `link`, at a known position in the cell's index.
    pub(super) fn link_at(&mut self, place: BlockPosition, writer: u32, cell: u32, seq: u64, payload: Payload) {
        self.move_to_table(writer);
        self.string_bytes += payload.heap_bytes();
        let state = &self.cells[cell];
        let leaf = state.cell.leaf;
        if leaf.is_counter() {
            let contribution = self.contribution(state, place, state.entries.get(place), writer, &payload);
            self.cells[cell].add_to_total(contribution.amount);
            self.cells[cell].add_to_outdated(i32::from(!contribution.is_only));
            self.note_new_total(cell, Dot { writer: self.writers.get(writer).id(), seq: Seq(seq) }, &payload);
            self.sums.note_total(&self.cells[cell].cell, self.writers.get(writer).id());
        } else if leaf == DataType::Fold {
            self.note_fold(cell, &payload);
        } else if leaf == DataType::Repeat {
            self.repeats.insert(&state.cell, &payload);
        } else if request::is_cell(&state.cell) {
            self.note_request(CellRef(cell), place, &payload);
        }
        self.note_for_retries(cell, (writer, seq), &payload, false);
        self.touch(cell, &payload);
        let slot = self.table.insert(Entry { payload, writer, cell, seq });
        self.fold_count += usize::from(leaf == DataType::Fold);
        self.baseline_count += usize::from(leaf == DataType::Baseline);
        if dependency::is_cell(&self.cells[cell].cell) {
            self.unmet_dependencies.insert(slot);
        }
        self.cells[cell].entries.insert_at(place, slot);
        self.writers.get_mut(writer).insert_live(LiveRef::new(seq, slot), self.save_version);
        if leaf == DataType::Expiry {
            self.index_deadline(slot);
        }
    }

    /// Removes an entry from the table and all indexes. Also removes its cell if that becomes
    /// empty.
    pub(super) fn unlink(&mut self, slot: u32) -> Entry {
        let entry = self.unlink_keeping_cell(slot);
        let state = &self.cells[entry.cell];
        if state.entries.is_empty() && state.inline_count() == 0 {
            self.cells.remove(entry.cell);
            let cell = &self.cells[entry.cell].cell;
            self.cells_removed += 1;
            self.generation_count -= usize::from(cell.generation > 0);
            if cell.has_value() && !self.has_other_cells(cell) {
                self.key_count -= 1;
            }
        }
        entry
    }

    pub(super) fn note_unlinked(&mut self, writer: u32, seq: u64) {
        if let Some(unlinked) = &mut self.unlinked {
            unlinked.insert_span(self.writers.get(writer).id(), seq, seq);
        }
    }

    /// Returns the dots whose entries have left the table since the last call, and keeps recording
    /// them. A rollback may have restored some. Inline counter totals are not in the table.
    pub fn take_unlinked(&mut self) -> DotSet {
        self.unlinked.replace(DotSet::default()).unwrap_or_default()
    }

    /// Removes an entry like `unlink`, but keeps the cell even if it becomes empty, for callers
    /// that insert another entry next.
    pub(super) fn unlink_keeping_cell(&mut self, slot: u32) -> Entry {
        let slot = if slot & INLINE == 0 {
            slot
        } else {
            self.move_to_table(slot & !INLINE).expect("a slot flagged as inline has an inline entry")
        };
        let entry = self.table.get(slot);
        let (writer, cell, seq) = (entry.writer, entry.cell, entry.seq);
        let state = &self.cells[cell];
        let leaf = state.cell.leaf;
        let place = self.place(state, leaf.element(&entry.payload), writer, seq).unwrap_or_else(|_| missing());
        if leaf.is_counter() {
            let next = state.entries.range(place, state.entries.end()).nth(1);
            let contribution = self.contribution(state, place, next, writer, &entry.payload);
            self.cells[cell].add_to_total(-contribution.amount);
            self.cells[cell].add_to_outdated(-i32::from(!contribution.is_only));
        }
        if leaf == DataType::Expiry {
            self.unmet_dependencies.remove(&slot);
            self.forget_deadline(slot);
        } else if leaf == DataType::Repeat {
            self.repeats.remove(&self.cells[cell].cell, &entry.payload);
        }
        self.fold_count -= usize::from(leaf == DataType::Fold);
        self.baseline_count -= usize::from(leaf == DataType::Baseline);
        let entry = self.table.remove(slot);
        if leaf == DataType::Fold {
            self.note_fold(cell, &entry.payload);
        }
        self.string_bytes -= entry.payload.heap_bytes();
        self.touch(cell, &entry.payload);
        self.note_for_retries(cell, (writer, seq), &entry.payload, true);
        self.cells[cell].entries.remove_at(place);
        self.note_unlinked(writer, seq);
        let removed = self.writers.get_mut(writer).remove_live(seq, self.save_version);
        assert_eq!(
            removed.slot(writer),
            slot,
            "the writer's index and the cell's index point to different slots for the removed entry"
        );
        entry
    }

    /// Computes how much an entry adds to a counter's cached total. `place` is the entry's position
    /// in the cell's index, and `next` is the entry after it.
    ///
    /// Only a writer's newest entry counts. An older one can be present too: repair sends the
    /// newest dots first, so the removal of the older entry may not have arrived yet.
    fn contribution(
        &self,
        state: &CellState,
        place: BlockPosition,
        next: Option<u32>,
        writer: u32,
        payload: &[u8],
    ) -> Contribution {
        let of_writer =
            |slot: Option<u32>| slot.map(|slot| self.table.get(slot)).filter(|entry| entry.writer == writer);
        if of_writer(next).is_some() {
            return Contribution { amount: 0, is_only: false };
        }
        let before = of_writer(state.entries.range(state.entries.start(), place).next_back());
        let amount = |payload: &[u8]| total::amount(state.cell.leaf, payload);
        let amount = amount(payload) - before.map_or(0, |entry| amount(&entry.payload));
        Contribution { amount, is_only: before.is_none() }
    }

    /// Returns the entry in `slot`, whether it is stored in the table or inline in its writer's
    /// record.
    #[inline]
    pub(super) fn entry(&self, slot: u32) -> EntryView<'_> {
        if slot & INLINE != 0 {
            return self.view_of_inline(slot);
        }
        let Entry { payload, writer, cell, seq } = self.table.get(slot);
        EntryView { payload, writer: *writer, cell: *cell, seq: *seq }
    }

    fn view_of_inline(&self, slot: u32) -> EntryView<'_> {
        let writer = slot & !INLINE;
        let (cell, seq, payload) =
            self.writers.get(writer).inline_entry().expect("a slot flagged as inline has an inline entry");
        EntryView { payload, writer, cell, seq }
    }

    /// Adds a writer's dots to the causal context, and returns how many were new. The digest is
    /// stale until [`Self::refresh`].
    pub(super) fn add_to_context(&mut self, writer: u32, dots: &Intervals) -> u64 {
        self.move_to_table(writer);
        self.writers.get_mut(writer).add_to_context(dots, self.save_version)
    }

    /// Recomputes a writer's digest and updates the state digest accordingly.
    pub(super) fn refresh(&mut self, writer: u32) {
        self.refresh_from(self.writers.get(writer).digest(), writer);
    }

    /// Recomputes a writer's digest and updates the state digest. `before` is the writer's digest
    /// before the change.
    pub(super) fn refresh_from(&mut self, before: Digest, writer: u32) {
        self.root.subtract(before);
        self.root.add(self.writers.refresh(writer).digest());
        self.move_inline(writer);
    }

    /// Searches a cell's index for an entry. Returns its position, or `Err` with the position where
    /// it would be inserted.
    pub(super) fn place(
        &self,
        state: &CellState,
        element: &[u8],
        writer: u32,
        seq: u64,
    ) -> Result<BlockPosition, BlockPosition> {
        let leaf = state.cell.leaf;
        let by_dot = |slot: u32| {
            let entry = self.table.get(slot);
            self.writers.compare(entry.writer, writer).then_with(|| entry.seq.cmp(&seq))
        };
        // Compare elements only for sets. Other types have empty elements, and `memcmp` is slow on
        // the dangling pointers of empty slices.
        match leaf.is_set() {
            false => state.entries.search(|slot| by_dot(*slot)),
            true => self.search_set(state, |slot| {
                compare(leaf.element(&self.table.get(*slot).payload), element).then_with(|| by_dot(*slot))
            }),
        }
    }

    /// Returns the slot of a writer's newest entry in a counter cell.
    fn counter_entry(&self, cell: u32, writer: u32) -> Option<u32> {
        if let Some((inline_cell, ..)) = self.writers.get(writer).inline_entry() {
            return (inline_cell == cell).then_some(INLINE | writer);
        }
        self.counter_entry_before(cell, writer, u64::MAX)
    }

    /// Returns the slot of a writer's newest table entry in a counter cell with a sequence number
    /// below `seq`.
    fn counter_entry_before(&self, cell: u32, writer: u32, seq: u64) -> Option<u32> {
        let state = &self.cells[cell];
        let next = self.place(state, &[], writer, seq).unwrap_or_else(|place| place);
        let newest = state.entries.range(state.entries.start(), next).next_back();
        newest.filter(|slot| self.table.get(*slot).writer == writer)
    }

    /// Returns the index of `cell`, adding the cell if it does not exist.
    pub(super) fn cell(&mut self, cell: &Cell) -> u32 {
        match self.find(cell) {
            Some(CellRef(index)) => index,
            None => self.add_cell(cell),
        }
    }

    /// Adds a cell that is not in the store yet, and returns its index.
    pub(super) fn add_cell(&mut self, cell: &Cell) -> u32 {
        if cell.has_value() && !self.has_other_cells(cell) {
            self.key_count += 1;
        }
        self.generation_count += usize::from(cell.generation > 0);
        self.cells.insert(cell)
    }

    /// Asserts all invariants of the store with a full scan. Intended for tests.
    pub fn assert_invariants(&self) {
        let mut slots = 0;
        let mut root = Digest::default();
        self.writers.assert_invariants();
        for (index, writer) in self.writers.iter() {
            for live in writer.live() {
                let entry = self.entry(live.slot(index));
                assert_eq!(
                    (entry.writer, entry.seq),
                    (index, live.seq()),
                    "a writer's index points to an entry with a different writer or sequence number"
                );
                slots += 1;
            }
            root.add(writer.digest());
        }
        assert_eq!(root, self.root, "the state digest differs from the sum of the writers' digests");
        assert_eq!(
            slots,
            self.entry_count(),
            "the number of entries indexed by writer differs from the store's entry count"
        );
        let mut in_cells = 0;
        self.cells.assert_invariants();
        for index in self.cells.iter() {
            let state @ CellState { cell, .. } = &self.cells[index];
            let entries = || self.entries(CellRef(index)).map(|entry| self.entry(entry.0));
            assert!(entries().next().is_some(), "empty cells are removed");
            assert_eq!(
                entries().count(),
                self.entry_count_of(CellRef(index)),
                "a cell's entry count differs from the number of entries in the cell"
            );
            in_cells += entries().count();
            let order = |slot| {
                let entry = self.entry(slot);
                (cell.leaf.element(entry.payload).to_vec(), self.writers.get(entry.writer).id(), entry.seq)
            };
            assert!(
                state.entries.iter().map(order).is_sorted_by(|a, b| a < b),
                "a cell's entries are not sorted by element, writer id and sequence number"
            );
            let mut newest = BTreeMap::new();
            for entry in entries() {
                if cell.leaf.is_counter() {
                    newest.insert(entry.writer, total::amount(cell.leaf, entry.payload));
                }
            }
            if cell.leaf.is_counter() {
                assert_eq!(
                    entries().count() - newest.len(),
                    state.outdated() as usize,
                    "a counter's cached count of superseded entries is wrong"
                );
            }
            assert_eq!(
                newest.values().sum::<i128>(),
                state.total(),
                "a counter's cached total differs from the sum of each writer's newest entry"
            );
        }
        assert_eq!(
            in_cells,
            self.entry_count(),
            "the number of entries indexed by cell differs from the store's entry count"
        );
        self.assert_deadlines();
        self.assert_records();
        let keys: BTreeSet<_> = self
            .cells
            .iter()
            .map(|index| &self.cells[index].cell)
            .filter(|cell| cell.has_value())
            .map(|cell| (&cell.name, cell.key_type))
            .collect();
        assert_eq!(keys.len(), self.key_count, "the keys are counted");
    }
}

/// Panics because a live entry is not in its cell's index, which violates an invariant of the
/// store.
pub(super) fn missing<T>() -> T {
    panic!("a live entry is missing from its cell's index")
}
