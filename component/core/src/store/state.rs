//! Finds, adds and removes entries, and keeps the indexes up to date.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use super::live::{HELD, Live};
use super::table::{Entry, EntryView};
use super::{CellRef, CellState, EntryRef, Store};
use crate::ids::digest::Digest;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::intervals::{DotSet, Intervals};
use crate::structures::blocks::{Blocks, Position};
use crate::values::cell::{Cell, DataType};
use crate::values::payload::{Payload, dependency, request, total};

/// The part of an entry in the total of a counter.
struct Share {
    amount: i128,
    /// Whether its writer has no other entry there.
    is_only: bool,
}

/// What a join changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Joined {
    /// New dots.
    pub dots: u64,
    /// New entries.
    pub added: usize,
    /// Removed entries.
    pub removed: usize,
}

impl Joined {
    /// Counts entries that were replaced, with the new dots.
    pub(super) fn replace(&mut self, count: usize, dots: u64) {
        self.dots += dots;
        self.added += count;
        self.removed += count;
    }

    /// Whether the join changed the state.
    pub fn changed(self) -> bool {
        self != Self::default()
    }
}

/// Memory of a writer, of one of which more than the newest dot is live, of a cell without text and of an entry in its
/// orders, for [`Store::bytes`].
const WRITER_BYTES: usize = 34;
const FULL_WRITER_BYTES: usize = 160;
pub(super) const CELL_BYTES: usize = 192;
pub(super) const ENTRY_BYTES: usize = 60;

impl Store {
    /// An empty store.
    pub fn new() -> Self {
        Self { save_version: 1, ..Self::default() }
    }

    /// The digest of the state: equal roots, equal states.
    pub fn root(&self) -> Digest {
        self.root
    }

    /// How many live entries.
    pub fn entry_count(&self) -> usize {
        self.table.len() + self.held_count
    }

    /// How many of them are of folding, or dependencies of tokens.
    pub fn bookkeeping_count(&self) -> usize {
        self.fold_count + self.find(&dependency::cell()).map_or(0, |found| self.entry_count_of(found))
    }

    /// How many keys, expired ones included.
    pub fn key_count(&self) -> usize {
        self.key_count
    }

    /// How many writers the context holds.
    pub fn writer_count(&self) -> usize {
        self.writers.len()
    }

    /// Whether no dot was ever seen.
    pub fn is_empty(&self) -> bool {
        self.root == Digest::default()
    }

    /// The memory that the state takes, in bytes, estimated from counts.
    pub fn bytes(&self) -> usize {
        self.table.len() * ENTRY_BYTES + self.cell_index.len() * CELL_BYTES + self.writer_bytes() + self.text_bytes
    }

    /// The part of [`Self::bytes`] that the causal context takes.
    pub(super) fn writer_bytes(&self) -> usize {
        self.writers.len() * WRITER_BYTES + self.writers.full_count() * FULL_WRITER_BYTES
    }

    /// The memory that the state takes on the heap, in bytes, as far as it is counted exactly: the table, the orders and
    /// the contexts.
    pub fn heap_bytes(&self) -> usize {
        self.table.heap_bytes()
            + self.cells.iter().map(|cell| cell.entries.heap_bytes()).sum::<usize>()
            + self.writers.heap_bytes()
            + self.text_bytes
    }

    /// Whether this dot was seen, live or not.
    pub fn has_seen(&self, dot: Dot) -> bool {
        self.writers.find(dot.writer).is_some_and(|index| self.writers.get(index).has_seen(dot.seq.0))
    }

    /// Whether all dots of a writer were seen up to this one.
    pub fn has_seen_up_to(&self, writer: WriterId, seq: Seq) -> bool {
        self.seen(writer).is_some_and(|seen| seen.covers(1, seq.0))
    }

    /// Whether this dot's entry is live.
    pub fn is_live(&self, Dot { writer, seq: Seq(seq) }: Dot) -> bool {
        let index = self.writers.find(writer);
        index.is_some_and(|index| self.writers.get(index).live_within(seq, seq).next().is_some())
    }

    /// Whether all writes are here that were left out of tokens.
    pub fn meets_dependencies(&mut self) -> bool {
        let mut unmet = std::mem::take(&mut self.unmet);
        let is_missing = |dot: Dot| !self.has_seen_up_to(dot.writer, dot.seq) && !self.is_retired(dot.writer);
        unmet.retain(|slot| dependency::parse(self.entry(*slot).payload).is_some_and(is_missing));
        self.unmet = unmet;
        self.unmet.is_empty()
    }

    /// Whether all these dots were seen, or are of retired writers.
    pub fn has_seen_all(&self, dots: &DotSet) -> bool {
        dots.iter().filter(|(writer, _)| !self.is_retired(*writer)).all(|(writer, wanted)| {
            let seen = self.seen(writer);
            wanted.iter().all(|(low, high)| seen.as_ref().is_some_and(|seen| seen.covers(low, high)))
        })
    }

    /// A writer's dots that were seen.
    pub fn seen(&self, writer: WriterId) -> Option<Cow<'_, Intervals>> {
        self.writers.find(writer).map(|index| self.writers.get(index).seen())
    }

    /// The writers with their seen dots, ascending.
    pub fn context(&self) -> impl DoubleEndedIterator<Item = (WriterId, Cow<'_, Intervals>)> + '_ {
        self.writers.iter().map(|(_, writer)| (writer.id(), writer.seen()))
    }

    /// The sequence numbers of a writer's live entries, ascending.
    pub fn live(&self, writer: WriterId) -> impl DoubleEndedIterator<Item = u64> + '_ {
        let live = self.writers.find(writer).map(|index| self.writers.get(index).live());
        live.into_iter().flatten().map(Live::seq)
    }

    /// Unseen dots below seen ones of the same writer.
    pub fn gaps(&self) -> DotSet {
        let mut gaps = DotSet::default();
        for (writer, seen) in self.context() {
            for (low, high) in seen.gaps().iter() {
                gaps.insert_span(writer, low, high);
            }
        }
        gaps
    }

    // --- reading ---

    /// The cell, if it has live entries.
    pub fn find(&self, cell: &Cell) -> Option<CellRef> {
        self.cell_index.get(cell).copied().map(CellRef)
    }

    /// All cells with live entries, in order, from `from` on.
    pub fn cells_from<'s>(&'s self, from: &Cell) -> impl Iterator<Item = (&'s Cell, CellRef)> + use<'s> {
        let range = self.cell_index.range::<Cell, _>((Bound::Included(from), Bound::Unbounded));
        range.map(|(cell, index)| (&**cell, CellRef(*index)))
    }

    /// The cells of one key, in order: one for a plain type, the leaves for a map.
    pub fn cells_of_key<'a>(
        &'a self,
        name: &'a str,
        key_type: DataType,
    ) -> impl Iterator<Item = (&'a Cell, CellRef)> + 'a {
        self.cells_from(&Cell { leaf: DataType::ALL[0], ..Cell::of_key(name, key_type) })
            .take_while(move |(cell, _)| &*cell.name == name && cell.key_type == key_type)
    }

    /// Whether the key has a live entry.
    pub fn has_key(&self, name: &str, key_type: DataType) -> bool {
        self.cells_of_key(name, key_type).any(|(cell, _)| cell.has_value())
    }

    /// The live entries of a cell, for sets ordered by element.
    pub fn entries(&self, cell: CellRef) -> impl DoubleEndedIterator<Item = EntryRef> + '_ {
        self.cells[cell.0 as usize].entries.iter().chain(self.held_in(cell.0)).map(EntryRef)
    }

    /// How many live entries a cell has.
    pub fn entry_count_of(&self, cell: CellRef) -> usize {
        let state = &self.cells[cell.0 as usize];
        state.entries.len() + state.held as usize
    }

    /// The live entries of a set's cell that hold this element.
    pub fn entries_of_element<'a>(&'a self, cell: CellRef, element: &'a [u8]) -> impl Iterator<Item = EntryRef> + 'a {
        self.entries_of_element_at(cell, element, self.element_place(cell, element))
    }

    /// The live entries of a set's cell whose elements begin so.
    pub fn entries_with<'a>(&'a self, cell: CellRef, begin: &'a [u8]) -> impl Iterator<Item = EntryRef> + 'a {
        let leaf = self.cell_at(cell).leaf;
        self.entries_from(cell, begin).take_while(move |entry| leaf.element(self.payload(*entry)).starts_with(begin))
    }

    /// The live entries of a set's cell whose elements are not less than this.
    pub fn entries_from<'s>(&'s self, cell: CellRef, least: &[u8]) -> impl Iterator<Item = EntryRef> + use<'s> {
        let entries = &self.cells[cell.0 as usize].entries;
        entries.range(self.element_place(cell, least), entries.end()).map(EntryRef)
    }

    /// The least element of a set's cell that is not less than this.
    pub fn element_from(&self, cell: CellRef, least: &[u8]) -> Option<&[u8]> {
        let entry = self.entries_from(cell, least).next()?;
        Some(self.cell_at(cell).leaf.element(self.payload(entry)))
    }

    /// A writer's live entries from one sequence number to another.
    pub fn entries_within(&self, writer: WriterId, first: u64, last: u64) -> impl Iterator<Item = EntryRef> + '_ {
        let within = move |index| self.writers.get(index).live_within(first, last).map(move |live| live.slot(index));
        self.writers.find(writer).into_iter().flat_map(within).map(EntryRef)
    }

    /// The cell at this index.
    pub fn cell_at(&self, cell: CellRef) -> &Cell {
        &self.cells[cell.0 as usize].cell
    }

    /// The cell of an entry.
    pub fn cell_of(&self, entry: EntryRef) -> &Cell {
        &self.cells[self.entry(entry.0).cell as usize].cell
    }

    /// As [`Self::entries_of_element`], with the position of the element.
    pub(super) fn entries_of_element_at<'a>(
        &'a self,
        cell: CellRef,
        element: &'a [u8],
        place: Position,
    ) -> impl Iterator<Item = EntryRef> + 'a {
        let state = &self.cells[cell.0 as usize];
        let leaf = state.cell.leaf;
        state
            .entries
            .range(place, state.entries.end())
            .take_while(move |slot| leaf.element(&self.table.get(*slot).payload) == element)
            .map(EntryRef)
    }

    /// The position of the first entry with this element in the cell of a set, or where it would be inserted.
    pub(super) fn element_place(&self, cell: CellRef, element: &[u8]) -> Position {
        let state = &self.cells[cell.0 as usize];
        let of_slot = |slot: &u32| compare(state.cell.leaf.element(&self.table.get(*slot).payload), element);
        // Never equal, so that the search ends before all entries with this element.
        state.entries.search(|slot| of_slot(slot).then(Ordering::Greater)).unwrap_or_else(|place| place)
    }

    /// The newest entry of a writer in a counter: the one that counts.
    pub fn entry_of_writer(&self, cell: CellRef, writer: WriterId) -> Option<EntryRef> {
        let index = self.writers.find(writer)?;
        self.counter_entry(cell.0, index).map(EntryRef)
    }

    /// All entries of a writer in a counter, newest first.
    pub fn entries_of_writer(&self, cell: CellRef, writer: WriterId) -> impl Iterator<Item = EntryRef> + '_ {
        std::iter::successors(self.entry_of_writer(cell, writer), move |newer| {
            let newer = self.entry(newer.0);
            self.counter_entry_before(cell.0, newer.writer, newer.seq).map(EntryRef)
        })
    }

    /// The sum of a counter cell's entries, of each writer the newest.
    pub fn total(&self, cell: CellRef) -> i128 {
        self.cells[cell.0 as usize].total
    }

    /// An entry's bytes.
    pub fn payload(&self, entry: EntryRef) -> &[u8] {
        self.entry(entry.0).payload
    }

    /// An entry's dot.
    pub fn dot(&self, entry: EntryRef) -> Dot {
        let entry = self.entry(entry.0);
        Dot { writer: self.writers.get(entry.writer).id(), seq: Seq(entry.seq) }
    }

    // --- links between the table and its orders ---

    /// Inserts an entry into the table and all indexes. The digest of the writer is outdated until [`Self::refresh`].
    pub(super) fn link(&mut self, writer: u32, cell: u32, seq: u64, payload: Payload) {
        // An entry that the writer holds belongs to the same index.
        self.release(writer);
        let state = &self.cells[cell as usize];
        match self.place(state, state.cell.leaf.element(&payload), writer, seq) {
            Err(place) => self.link_at(place, writer, cell, seq, payload),
            Ok(_) => panic!("a dot is linked twice"),
        }
    }

    /// The same, with the position in the index of the cell.
    pub(super) fn link_at(&mut self, place: Position, writer: u32, cell: u32, seq: u64, payload: Payload) {
        self.release(writer);
        self.text_bytes += payload.heap_bytes();
        let state = &self.cells[cell as usize];
        let leaf = state.cell.leaf;
        if leaf.is_counter() {
            let share = self.share(state, place, state.entries.get(place), writer, &payload);
            self.cells[cell as usize].total += share.amount;
            self.cells[cell as usize].outdated += usize::from(!share.is_only);
            self.deleted_totals.note_arrival(&self.cells[cell as usize].cell, self.writers.get(writer).id());
            self.sums.note_total(&self.cells[cell as usize].cell, self.writers.get(writer).id());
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
        if dependency::is_cell(&self.cells[cell as usize].cell) {
            self.unmet.insert(slot);
        }
        self.cells[cell as usize].entries.insert_at(place, slot);
        self.writers.get_mut(writer).insert_live(Live::new(seq, slot), self.save_version);
        if leaf == DataType::Expiry {
            self.index_deadline(slot);
        }
    }

    /// Removes an entry from the table and all indexes, and its cell if it was the last.
    pub(super) fn unlink(&mut self, slot: u32) -> Entry {
        let entry = self.unlink_keeping_cell(slot);
        let state = &self.cells[entry.cell as usize];
        if state.entries.is_empty() && state.held == 0 {
            let cell = state.cell.clone();
            self.text_bytes -= cell.text_bytes();
            self.cell_index.remove(&cell);
            self.free_cells.push(entry.cell);
            self.cells_forgotten += 1;
            self.generation_count -= usize::from(cell.generation > 0);
            if cell.has_value() && !self.has_other_cells(&cell) {
                self.key_count -= 1;
            }
        }
        entry
    }

    /// The same, where the cell gets another entry next.
    pub(super) fn unlink_keeping_cell(&mut self, slot: u32) -> Entry {
        let slot =
            if slot & HELD == 0 { slot } else { self.release(slot & !HELD).expect("the slot says that it holds one") };
        let entry = self.table.get(slot);
        let (writer, cell, seq) = (entry.writer, entry.cell, entry.seq);
        let state = &self.cells[cell as usize];
        let leaf = state.cell.leaf;
        let place = self.place(state, leaf.element(&entry.payload), writer, seq).unwrap_or_else(|_| missing());
        if leaf.is_counter() {
            let behind = state.entries.range(place, state.entries.end()).nth(1);
            let share = self.share(state, place, behind, writer, &entry.payload);
            self.cells[cell as usize].total -= share.amount;
            self.cells[cell as usize].outdated -= usize::from(!share.is_only);
        }
        if leaf == DataType::Expiry {
            self.unmet.remove(&slot);
            self.forget_deadline(slot);
        } else if leaf == DataType::Repeat {
            self.repeats.remove(&self.cells[cell as usize].cell, &entry.payload);
        }
        self.fold_count -= usize::from(leaf == DataType::Fold);
        self.baseline_count -= usize::from(leaf == DataType::Baseline);
        let entry = self.table.remove(slot);
        if leaf == DataType::Fold {
            self.note_fold(cell, &entry.payload);
        }
        self.text_bytes -= entry.payload.heap_bytes();
        self.touch(cell, &entry.payload);
        self.note_for_retries(cell, (writer, seq), &entry.payload, true);
        self.cells[cell as usize].entries.remove_at(place);
        let removed = self.writers.get_mut(writer).remove_live(seq, self.save_version);
        assert_eq!(removed.slot(writer), slot, "the orders by writer and by cell disagree");
        entry
    }

    /// What an entry between `place` and `behind` adds to the total of a counter. Of each writer only the newest entry counts. An
    /// older one is there as well while the piece of a response that removes it is missing: repair sends newest dots first.
    fn share(&self, state: &CellState, place: Position, behind: Option<u32>, writer: u32, payload: &[u8]) -> Share {
        let of_writer =
            |slot: Option<u32>| slot.map(|slot| self.table.get(slot)).filter(|entry| entry.writer == writer);
        if of_writer(behind).is_some() {
            return Share { amount: 0, is_only: false };
        }
        let before = of_writer(state.entries.range(state.entries.start(), place).next_back());
        let amount = |payload: &[u8]| total::amount(state.cell.leaf, payload);
        let amount = amount(payload) - before.map_or(0, |entry| amount(&entry.payload));
        Share { amount, is_only: before.is_none() }
    }

    /// The entry in a slot.
    pub(super) fn entry(&self, slot: u32) -> EntryView<'_> {
        if slot & HELD == 0 {
            let Entry { payload, writer, cell, seq } = self.table.get(slot);
            return EntryView { payload, writer: *writer, cell: *cell, seq: *seq };
        }
        let writer = slot & !HELD;
        let (cell, seq, payload) = self.writers.get(writer).held().expect("the slot says that it holds one");
        EntryView { payload, writer, cell, seq }
    }

    /// Adds dots of a writer to the context. Gives how many were new. The digest is outdated until [`Self::refresh`].
    pub(super) fn see(&mut self, writer: u32, dots: &Intervals) -> u64 {
        self.release(writer);
        self.writers.get_mut(writer).see(dots, self.save_version)
    }

    /// Updates the digest of a writer, and the root.
    pub(super) fn refresh(&mut self, writer: u32) {
        self.refresh_from(self.writers.get(writer).digest(), writer);
    }

    /// The same, with the digest of the writer before the change.
    pub(super) fn refresh_from(&mut self, before: Digest, writer: u32) {
        self.root.subtract(before);
        self.root.add(self.writers.refresh(writer).digest());
        self.hold(writer);
    }

    /// The position of an entry in the index of its cell.
    pub(super) fn place(&self, state: &CellState, element: &[u8], writer: u32, seq: u64) -> Result<Position, Position> {
        let leaf = state.cell.leaf;
        let by_dot = |slot: u32| {
            let entry = self.table.get(slot);
            self.writers.compare(entry.writer, writer).then_with(|| entry.seq.cmp(&seq))
        };
        // Not compared if both are empty: `memcmp` is slow with the addresses of empty slices.
        match leaf.is_set() {
            false => state.entries.search(|slot| by_dot(*slot)),
            true => state.entries.search(|slot| {
                compare(leaf.element(&self.table.get(*slot).payload), element).then_with(|| by_dot(*slot))
            }),
        }
    }

    /// A writer's newest entry in a counter cell.
    fn counter_entry(&self, cell: u32, writer: u32) -> Option<u32> {
        if let Some((held_in, ..)) = self.writers.get(writer).held() {
            return (held_in == cell).then_some(HELD | writer);
        }
        self.counter_entry_before(cell, writer, u64::MAX)
    }

    /// The same among the entries in the table that are older than this.
    fn counter_entry_before(&self, cell: u32, writer: u32, seq: u64) -> Option<u32> {
        let state = &self.cells[cell as usize];
        let behind = self.place(state, &[], writer, seq).unwrap_or_else(|place| place);
        let newest = state.entries.range(state.entries.start(), behind).next_back();
        newest.filter(|slot| self.table.get(*slot).writer == writer)
    }

    /// The index of a cell, which is added if it is new.
    pub(super) fn cell(&mut self, cell: &Cell) -> u32 {
        match self.find(cell) {
            Some(CellRef(index)) => index,
            None => self.add_cell(cell),
        }
    }

    /// Adds an absent cell, and gives its index.
    pub(super) fn add_cell(&mut self, cell: &Cell) -> u32 {
        self.text_bytes += cell.text_bytes();
        if cell.has_value() && !self.has_other_cells(cell) {
            self.key_count += 1;
        }
        self.generation_count += usize::from(cell.generation > 0);
        let cell = Rc::new(cell.clone());
        let state = CellState { cell: cell.clone(), entries: Blocks::new(), held: 0, total: 0, outdated: 0 };
        let index = match self.free_cells.pop() {
            Some(index) => {
                self.cells[index as usize] = state;
                index
            }
            None => {
                self.cells.push(state);
                (self.cells.len() - 1) as u32
            }
        };
        self.cell_index.insert(cell, index);
        index
    }

    /// Checks all invariants by brute force, for tests.
    pub fn assert_sound(&self) {
        let mut slots = 0;
        let mut root = Digest::default();
        self.writers.assert_sound();
        for (index, writer) in self.writers.iter() {
            for live in writer.live() {
                let entry = self.entry(live.slot(index));
                assert_eq!(
                    (entry.writer, entry.seq),
                    (index, live.seq()),
                    "an entry is where its writer's order has it"
                );
                slots += 1;
            }
            root.add(writer.digest());
        }
        assert_eq!(root, self.root, "the root is the sum of the writers' digests");
        assert_eq!(slots, self.entry_count(), "every entry is in its writer's order");
        let mut in_cells = 0;
        for (cell, index) in &self.cell_index {
            let state = &self.cells[*index as usize];
            assert_eq!(*cell, state.cell, "the index of cells leads to the cell");
            let entries = || self.entries(CellRef(*index)).map(|entry| self.entry(entry.0));
            assert!(entries().next().is_some(), "a cell without entries is forgotten");
            assert_eq!(entries().count(), self.entry_count_of(CellRef(*index)), "a cell's entries are counted");
            in_cells += entries().count();
            let order = |slot| {
                let entry = self.entry(slot);
                (cell.leaf.element(entry.payload).to_vec(), self.writers.get(entry.writer).id(), entry.seq)
            };
            assert!(state.entries.iter().map(order).is_sorted_by(|a, b| a < b), "a cell's order holds");
            let mut newest = BTreeMap::new();
            for entry in entries() {
                if cell.leaf.is_counter() {
                    newest.insert(entry.writer, total::amount(cell.leaf, entry.payload));
                }
            }
            if cell.leaf.is_counter() {
                assert_eq!(entries().count() - newest.len(), state.outdated, "entries that do not count are counted");
            }
            assert_eq!(
                newest.values().sum::<i128>(),
                state.total,
                "a counter's total is the sum of the newest entries"
            );
        }
        assert_eq!(in_cells, self.entry_count(), "every entry is in its cell's order");
        self.assert_deadlines();
        self.assert_records();
        let keys: BTreeSet<_> =
            self.cell_index.keys().filter(|cell| cell.has_value()).map(|cell| (&cell.name, cell.key_type)).collect();
        assert_eq!(keys.len(), self.key_count, "the keys are counted");
    }
}

/// An entry of the table is in all indexes.
pub(super) fn missing<T>() -> T {
    panic!("a live entry is missing in its cell's order")
}

/// Compares like slices, but without a call if the first bytes differ, as they mostly do.
fn compare(one: &[u8], other: &[u8]) -> Ordering {
    match (one.first_chunk(), other.first_chunk()) {
        (Some(first), Some(second)) if first != second => u64::from_be_bytes(*first).cmp(&u64::from_be_bytes(*second)),
        _ => one.cmp(other),
    }
}
