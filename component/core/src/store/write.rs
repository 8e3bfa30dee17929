//! Transactions: all writes of a request, or none.

use std::collections::BTreeSet;
use std::rc::Rc;

use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::intervals::{DotSet, Intervals};
use crate::ids::observed::Observed;
use crate::store::{EntryRef, Store};
use crate::values::cell::{Cell, DataType};
use crate::values::payload::baseline::Baseline;
use crate::values::payload::request::Skipped;
use crate::values::payload::{Payload, total};
use crate::wire::chunk::{CHUNK_BYTES, INTERVAL_BYTES, PART_BYTES, entry_wire_bytes};

/// A cell with more entries is removed in the order of their dots.
const SORTED_ABOVE: usize = 1_000;

/// A transaction. Its changes are visible through [`Write::store`] at once. Without [`Write::commit`] they are undone.
pub struct Write<'s> {
    store: &'s mut Store,
    writer: WriterId,
    /// The writer's index in the store; `None` until its first dot.
    own: Option<u32>,
    next: u64,
    first: u64,
    /// The changes so far, to be undone.
    done: Vec<Done>,
    /// The dots that its chunk covers: new ones, and those of removed entries.
    context: DotSet,
    /// The cells counted in `wire_bytes`.
    cells: BTreeSet<u32>,
    /// Upper bound of the encoded chunk.
    wire_bytes: usize,
    limit_bytes: usize,
    /// Removals take away only this, and what the transaction itself wrote. None: whatever is there.
    observed: Option<&'s Observed>,
    /// What it has done to counters.
    counts: Vec<Count>,
    /// The items whose value needed no entry, because it or a better one was already there.
    skipped: Vec<Skipped>,
    /// When the latest of the TTLs that it has replaced was set.
    replaced_ttl: Option<Stamp>,
    /// Removals begin a new piece once the chunk is larger than this.
    piece_bytes: usize,
    /// The pieces before the one in `context`.
    pieces: Vec<WritePiece>,
}

/// The part of a transaction that travels in one frame.
#[derive(Clone, Debug, Default)]
pub struct WritePiece {
    /// The dots that its chunk covers.
    pub dots: DotSet,
    /// Upper bound of the encoded chunk.
    pub wire_bytes: usize,
}

/// A counter whose writer has a new total.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Count {
    /// Which counter.
    pub cell: Cell,
    /// The total before, and its sequence number; none: it had no entry there.
    pub former: Option<(u64, i128)>,
}

enum Done {
    Put(Dot),
    Dropped { dot: Dot, cell: Rc<Cell>, payload: Payload },
}

/// The store has reached its bound; nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreFull;

impl<'s> Write<'s> {
    /// Starts a transaction of this writer, whose earlier writes must all be in the store. Entries are refused once the
    /// store takes `limit_bytes` (see [`Store::bytes`]).
    pub fn begin(store: &'s mut Store, writer: WriterId, limit_bytes: usize) -> Self {
        let own = store.writers.find(writer);
        let next = own.map_or(0, |own| store.writers.get(own).tail()) + 1;
        Self {
            store,
            writer,
            own,
            next,
            first: next,
            done: Vec::new(),
            context: DotSet::default(),
            cells: BTreeSet::new(),
            wire_bytes: CHUNK_BYTES,
            limit_bytes,
            observed: None,
            counts: Vec::new(),
            skipped: Vec::new(),
            replaced_ttl: None,
            piece_bytes: usize::MAX,
            pieces: Vec::new(),
        }
    }

    /// Has a large removal cut into pieces of about this size. Commit with [`Self::commit_pieces`].
    pub fn cut_at(&mut self, piece_bytes: usize) {
        self.piece_bytes = piece_bytes;
    }

    /// Whether it has more than one piece.
    pub fn is_cut(&self) -> bool {
        !self.pieces.is_empty()
    }

    /// Begins a new piece before this entry is dropped, if the present one is full. A counter's
    /// total stays with its restart marker and its metadata.
    fn cut_before(&mut self, dot: Dot, cell: &Rc<Cell>) {
        let is_same_total = |done: &Done| matches!(done, Done::Dropped { dot: last, cell: other, .. } if last.writer == dot.writer && other == cell);
        if self.wire_bytes > self.piece_bytes
            && (cell.has_value() || cell.leaf == DataType::Expiry)
            && !(cell.leaf.is_counter() && self.done.last().is_some_and(is_same_total))
        {
            let wire_bytes = std::mem::replace(&mut self.wire_bytes, CHUNK_BYTES);
            self.pieces.push(WritePiece { dots: std::mem::take(&mut self.context), wire_bytes });
            self.cells.clear();
        }
    }

    /// Notes that an item needs no entry for the value that is written to it.
    pub fn skip(&mut self, cell: &Cell, element: &[u8]) {
        self.skipped.push(Skipped::new(cell, element));
    }

    /// The items that were skipped so far.
    pub fn skipped(&self) -> &[Skipped] {
        &self.skipped
    }

    /// Notes that it replaces a TTL with this stamp.
    pub fn note_replaced_ttl(&mut self, stamp: Stamp) {
        self.replaced_ttl = self.replaced_ttl.max(Some(stamp));
    }

    /// The greatest stamp of the TTLs that it has replaced so far.
    pub fn replaced_ttl(&self) -> Option<Stamp> {
        self.replaced_ttl
    }

    /// The state with the changes so far.
    pub fn store(&self) -> &Store {
        self.store
    }

    /// The writer of its dots.
    pub fn writer(&self) -> WriterId {
        self.writer
    }

    /// The sequence number of its first dot.
    pub fn first(&self) -> u64 {
        self.first
    }

    /// An upper bound for the encoded chunk of the transaction, or of its last piece.
    pub fn wire_bytes(&self) -> usize {
        self.wire_bytes
    }

    /// Adds an entry with a new dot.
    pub fn put(&mut self, cell: &Cell, payload: &[u8]) -> Result<(), StoreFull> {
        self.check_room(payload)?;
        let index = self.store.cell(cell);
        let (own, dot) = self.next_dot();
        self.store.link(own, index, dot.seq.0, Payload::from(payload));
        self.note_put(index, cell, payload, dot);
        Ok(())
    }

    /// Adds an entry with a new dot to a set, in place of those with the same element.
    pub fn replace(&mut self, cell: &Cell, payload: &[u8]) -> Result<(), StoreFull> {
        let Some(found) = self.store.find(cell) else { return self.put(cell, payload) };
        let element = cell.leaf.element(payload);
        let place = self.store.element_place(found, element);
        let observed: Vec<EntryRef> = self.store.entries_of_element_at(found, element, place).collect();
        if !observed.is_empty() {
            observed.into_iter().for_each(|entry| self.drop_entry(entry));
            return self.put(cell, payload);
        }
        // The element is new, as usual, and belongs where it was searched for.
        self.check_room(payload)?;
        let (own, dot) = self.next_dot();
        self.store.link_at(place, own, found.0, dot.seq.0, Payload::from(payload));
        self.note_put(found.0, cell, payload, dot);
        Ok(())
    }

    /// Drops an entry and adds another to its cell. The cell is not searched for, nor removed and made anew.
    pub fn put_in_place_of(&mut self, former: EntryRef, cell: &Cell, payload: &[u8]) -> Result<(), StoreFull> {
        let dot = self.store.dot(former);
        if self.has_made(dot) || self.check_room(payload).is_err() {
            // What it frees has to be counted.
            self.drop_entry(former);
            return self.put(cell, payload);
        }
        let gone = self.store.unlink_keeping_cell(former.0);
        self.speak_of(dot);
        let shared = Rc::clone(&self.store.cells[gone.cell as usize].cell);
        self.done.push(Done::Dropped { dot, cell: shared, payload: gone.payload });
        let (own, dot) = self.next_dot();
        self.store.link(own, gone.cell, dot.seq.0, Payload::from(payload));
        self.note_put(gone.cell, cell, payload, dot);
        Ok(())
    }

    fn check_room(&self, payload: &[u8]) -> Result<(), StoreFull> {
        let is_full = self.store.limited_bytes() + payload.len() > self.limit_bytes;
        if is_full { Err(StoreFull) } else { Ok(()) }
    }

    fn note_put(&mut self, index: u32, cell: &Cell, payload: &[u8], dot: Dot) {
        let is_new_cell = self.cells.insert(index);
        self.wire_bytes += entry_wire_bytes(is_new_cell.then_some(cell), payload.len());
        self.done.push(Done::Put(dot));
    }

    /// Drops a live entry.
    pub fn drop_entry(&mut self, entry: EntryRef) {
        let dot = self.store.dot(entry);
        let index = self.store.entry(entry.0).cell;
        let cell = Rc::clone(&self.store.cells[index as usize].cell);
        self.cut_before(dot, &cell);
        let gone = self.store.unlink(entry.0);
        self.speak_of(dot);
        if self.has_made(dot) && !self.is_cut() {
            // An entry of this transaction will not be in its chunk.
            let is_cell_gone = self.store.find(&cell).is_none() && self.cells.remove(&index);
            self.wire_bytes -= entry_wire_bytes(is_cell_gone.then_some(&*cell), gone.payload.len());
        }
        self.done.push(Done::Dropped { dot, cell, payload: gone.payload });
    }

    /// Drops live entries, of which some may be given twice.
    pub fn drop_entries(&mut self, entries: impl IntoIterator<Item = EntryRef>) {
        // Dropping an entry can move another entry of its writer to a different slot.
        let dots: BTreeSet<Dot> = entries.into_iter().map(|entry| self.store.dot(entry)).collect();
        dots.into_iter().for_each(|dot| self.drop_dot(dot));
    }

    /// Drops the entry with this dot, if it is live.
    pub fn drop_dot(&mut self, Dot { writer, seq }: Dot) {
        let entry = self.store.entries_within(writer, seq.0, seq.0).next();
        if let Some(entry) = entry {
            self.store.note_removal(entry);
            self.drop_entry(entry);
        }
    }

    /// Lets it write into a full store.
    pub fn lift_limit(&mut self) {
        self.limit_bytes = usize::MAX;
    }

    /// Has removals spare what these do not cover, but for what the transaction itself writes.
    pub fn observing(mut self, observed: Option<&'s Observed>) -> Self {
        self.observed = observed;
        self
    }

    /// What removals may take away; none: whatever is there.
    pub fn observed(&self) -> Option<&'s Observed> {
        self.observed
    }

    /// Drops a live entry, if it was observed.
    fn remove_entry(&mut self, entry: EntryRef) {
        if self.may_remove(entry) {
            self.drop_entry(entry);
        }
    }

    /// Whether a removal has observed this entry, or the transaction itself has made it.
    pub fn may_remove(&self, entry: EntryRef) -> bool {
        let dot = self.store.dot(entry);
        self.has_made(dot) || self.observed.is_none_or(|observed| observed.covers(dot))
    }

    fn has_made(&self, dot: Dot) -> bool {
        dot.writer == self.writer && dot.seq.0 >= self.first
    }

    /// Drops a writer's total in a counter, with its restart marker.
    pub fn drop_total(&mut self, cell: &Cell, writer: WriterId) {
        while let Some(entry) = self.store.find(cell).and_then(|found| self.store.entry_of_writer(found, writer)) {
            // Nobody can have read a total that began in this transaction.
            let continues = |count: &Count| count.former.is_some() && count.cell == *cell;
            if !self.has_made(self.store.dot(entry)) || self.counts.iter().any(continues) {
                self.store.note_removal(entry);
            }
            self.drop_entry(entry);
        }
    }

    /// Drops the observed ones among the live entries of a set's cell with this element.
    pub fn remove_element(&mut self, cell: &Cell, element: &[u8]) {
        let store = &*self.store;
        let found = store.find(cell).into_iter();
        let entries: Vec<EntryRef> = found.flat_map(|found| store.entries_of_element(found, element)).collect();
        entries.into_iter().for_each(|entry| self.remove_entry(entry));
    }

    /// Notes that the writer's total in a counter is replaced, which had this amount.
    pub fn note_count(&mut self, cell: &Cell, former: Option<(EntryRef, i128)>) {
        let former = former.map(|(entry, amount)| (self.store.dot(entry).seq.0, amount));
        // One of this transaction is seen by nobody.
        if former.is_none_or(|(seq, _)| seq < self.first) {
            if self.counts.is_empty() {
                // Most writes have one, and the outbox keeps it until the broker confirms.
                self.counts.reserve_exact(1);
            }
            self.counts.push(Count { cell: cell.clone(), former });
        }
    }

    /// What it has done to counters so far.
    pub fn counts(&self) -> &[Count] {
        &self.counts
    }

    /// The same, at its end.
    pub fn take_counts(&mut self) -> Vec<Count> {
        std::mem::take(&mut self.counts)
    }

    /// How many changes there are so far.
    pub fn changes(&self) -> usize {
        self.done.len()
    }

    /// The values that it has dropped and not made itself, each with its cell and element. Totals
    /// of counters do not count.
    pub fn dropped_values(&self) -> impl Iterator<Item = (Dot, &Cell, &[u8])> {
        self.done.iter().filter_map(|done| match done {
            Done::Dropped { dot, cell, payload } if !self.has_made(*dot) && !cell.leaf.is_counter() => {
                (cell.has_value() || cell.leaf == DataType::Catalog)
                    .then(|| (*dot, &**cell, cell.leaf.element(payload)))
            }
            Done::Dropped { .. } | Done::Put(_) => None,
        })
    }

    /// How many dots it has made.
    pub fn made(&self) -> u64 {
        self.next - self.first
    }

    /// Drops all live entries of a cell.
    pub fn drop_cell(&mut self, cell: &Cell) {
        self.entries_of(cell).into_iter().for_each(|entry| self.drop_entry(entry));
    }

    /// Drops the observed ones among the live entries of a cell.
    pub fn remove_cell(&mut self, cell: &Cell) {
        let mut entries = self.entries_of(cell);
        if entries.len() > SORTED_ABOVE {
            // In this order the dots form few intervals, and each is appended to the context.
            entries.sort_unstable_by_key(|entry| self.store.dot(*entry));
            self.done.reserve_exact(entries.len() + 1);
        }
        entries.into_iter().for_each(|entry| self.remove_entry(entry));
    }

    /// The live entries of a cell. The last ones of an index are the cheapest to remove, so they come first.
    fn entries_of(&self, cell: &Cell) -> Vec<EntryRef> {
        let found = self.store.find(cell).into_iter();
        found.flat_map(|found| self.store.entries(found).rev()).collect()
    }

    /// Commits, and gives the dots that the chunk of the transaction covers; none if nothing was changed. A transaction
    /// that only removed entries takes a dot as well, so that gaps show missing removals too.
    pub fn commit(self) -> DotSet {
        let (earlier, mut last) = self.commit_pieces();
        earlier.iter().for_each(|piece| last.dots.extend(&piece.dots));
        last.dots
    }

    /// The same, with the earlier pieces apart from the last. Each piece takes a dot.
    pub fn commit_pieces(mut self) -> (Vec<WritePiece>, WritePiece) {
        if self.context.is_empty() {
            return (Vec::new(), WritePiece::default());
        }
        let mut pieces = std::mem::take(&mut self.pieces);
        for piece in &mut pieces {
            piece.dots.insert(Dot { writer: self.writer, seq: Seq(self.next) });
            piece.wire_bytes += PART_BYTES + INTERVAL_BYTES;
            self.next += 1;
        }
        let wire_bytes = self.wire_bytes;
        if !pieces.is_empty() || !self.done.iter().any(|done| matches!(done, Done::Put(_))) {
            self.next_dot();
        }
        let own = self.own();
        let made = Intervals::span(self.first, self.next - 1);
        self.store.see(own, &made);
        // Nothing is to be undone any more. Backwards, since the newest total of a writer is dropped first, and is the one to keep.
        for done in self.done.drain(..).rev() {
            if let Done::Dropped { dot, cell, payload } = done
                && cell.leaf.is_counter()
                && dot.writer != self.writer
                && !self.writer.is_for_folding()
            {
                let total = Baseline { leaf: cell.leaf, up_to: dot, total: total::amount(cell.leaf, &payload) };
                self.store.deleted_totals.insert(Rc::unwrap_or_clone(cell), total);
            }
        }
        let last = WritePiece { dots: std::mem::take(&mut self.context), wire_bytes };
        for (writer, _) in pieces.iter().chain([&last]).flat_map(|piece| piece.dots.iter()) {
            let index = if writer == self.writer { own } else { self.store.writers.find_or_insert(writer) };
            self.store.refresh(index);
        }
        (pieces, last)
    }

    fn next_dot(&mut self) -> (u32, Dot) {
        let dot = Dot { writer: self.writer, seq: Seq(self.next) };
        self.next += 1;
        self.speak_of(dot);
        (self.own(), dot)
    }

    /// The index of the writer, which is added if it is new.
    fn own(&mut self) -> u32 {
        *self.own.get_or_insert_with(|| self.store.writers.find_or_insert(self.writer))
    }

    /// Adds a dot to the chunk. Consecutive dots are one interval and take no further room.
    pub fn speak_of(&mut self, dot: Dot) {
        let intervals = |context: &DotSet| context.of(dot.writer).map(|own| own.interval_count());
        let before = intervals(&self.context);
        self.context.insert(dot);
        let after = intervals(&self.context);
        self.wire_bytes += match (before, after) {
            (None, _) => PART_BYTES + INTERVAL_BYTES,
            (Some(before), Some(after)) => after.saturating_sub(before) * INTERVAL_BYTES,
            (Some(_), None) => unreachable!("a dot was added"),
        };
    }
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        for done in std::mem::take(&mut self.done).into_iter().rev() {
            match done {
                Done::Put(dot) => {
                    let writer = self.store.writers.find_or_insert(dot.writer);
                    let put = self.store.writers.get(writer).live_within(dot.seq.0, dot.seq.0).next();
                    self.store.unlink(put.expect("a put entry is live until it is undone").slot(writer));
                    self.store.refresh(writer);
                }
                Done::Dropped { dot, cell, payload } => {
                    let writer = self.store.writers.find_or_insert(dot.writer);
                    let index = self.store.cell(&cell);
                    self.store.link(writer, index, dot.seq.0, payload);
                    self.store.refresh(writer);
                }
            }
        }
        self.store.writers.forget_unused(self.writer);
    }
}
