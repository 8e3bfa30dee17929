//! Replacing the last count of a writer by its next one.

use super::advance::Advance;
use crate::ids::dot::WriterId;
use crate::store::Store;
use crate::store::known_cells::KnownCells;
use crate::store::live::Live;
use crate::store::state::Joined;
use crate::store::writer::SAVE_BLOCK;
use crate::store::writers::Absent;
use crate::values::cell::DataType;
use crate::values::payload::total;
use crate::wire::chunk::{ChunkEntry, ChunkPart};

/// A part of a chunk with a single entry, in a counter.
pub(super) struct NewCount<'a> {
    /// The number of the cell in the chunk.
    pub cell: u32,
    pub leaf: DataType,
    pub seq: u64,
    pub payload: &'a [u8],
    /// All dots that the part covers. Only that of the entry is live.
    pub spans: &'a [(u64, u64)],
}

impl<'a> NewCount<'a> {
    fn of(part: &'a ChunkPart, cells: &KnownCells<'_>) -> Option<Self> {
        let [ChunkEntry { seq, cell, payload }] = &part.entries[..] else { return None };
        let leaf = cells.leaf(*cell);
        leaf.is_counter().then(|| Self { cell: *cell, leaf, seq: *seq, payload, spans: part.context.spans() })
    }
}

impl Store {
    /// Joins a part of a chunk if it is the next or the first count of its writer. Else changes nothing, and gives false.
    pub(in crate::store) fn put_count(
        &mut self,
        part: &ChunkPart,
        writer: Result<u32, Absent>,
        cells: &mut KnownCells<'_>,
        joined: &mut Joined,
    ) -> bool {
        let Some(new) = NewCount::of(part, cells) else { return false };
        match writer {
            Ok(writer) => self.put_next(writer, &new, cells, joined),
            Err(absent) => self.put_first(part.writer, absent, &new, cells, joined),
        }
    }

    /// Adds the count of a new writer in a `gcounter`, if the part covers all its dots.
    fn put_first(
        &mut self,
        writer: WriterId,
        absent: Absent,
        new: &NewCount<'_>,
        cells: &mut KnownCells<'_>,
        joined: &mut Joined,
    ) -> bool {
        let (DataType::GCounter, &[(1, last)]) = (new.leaf, new.spans) else { return false };
        let total = total::amount(new.leaf, new.payload);
        let Ok(short) = u32::try_from(total) else { return false };
        if new.seq != last || last >= SAVE_BLOCK {
            return false;
        }
        let cell = cells.index(self, new.cell);
        let writer = self.writers.insert(writer, absent);
        self.writers.get_mut(writer).begin(cell, last, short, self.save_version);
        let state = &mut self.cells[cell as usize];
        state.held += 1;
        state.total += total;
        self.held_count += 1;
        self.touch(cell, &[]);
        self.root.add(self.writers.get(writer).digest());
        joined.dots += last;
        joined.added += 1;
        true
    }

    /// Replaces the last count of a writer in the same counter, if that needs no search.
    pub(super) fn put_next(
        &mut self,
        writer: u32,
        new: &NewCount<'_>,
        cells: &mut KnownCells<'_>,
        joined: &mut Joined,
    ) -> bool {
        if let (DataType::GCounter, &[(first, last)]) = (new.leaf, new.spans)
            && new.seq == last
            && let (Ok(reach), Ok(last)) = (u32::try_from(last - first), u32::try_from(last))
            && let Some(cell) = cells.find(self, new.cell)
            && let Ok(total) = u32::try_from(total::amount(new.leaf, new.payload))
            && let mut advance = Advance::<1>::new()
            && self.writers.get_mut(writer).advance(cell, (reach, last), total, self.save_version, &mut advance)
        {
            self.note_advance(cell, advance, 1, joined);
            return true;
        }
        let before = self.writers.get(writer).digest();
        let is_put = self.replace_count(writer, new, cells, joined);
        if is_put {
            self.refresh_from(before, writer);
        }
        is_put
    }

    /// The same for a writer with several entries. Gives false, and changes nothing, if the count does not replace its
    /// last entry. The digest of the writer is outdated until [`Self::refresh`].
    fn replace_count(
        &mut self,
        writer: u32,
        new: &NewCount<'_>,
        cells: &mut KnownCells<'_>,
        joined: &mut Joined,
    ) -> bool {
        let state = self.writers.get(writer);
        let is_next = state.last_live().is_some_and(|last| last.seq() < new.seq);
        if !is_next || state.has_seen(new.seq) {
            return false;
        }
        let mut gone = new.spans.iter().flat_map(|(low, high)| state.live_within(*low, *high));
        let (Some(old), None) = (gone.next(), gone.next()) else { return false };
        drop(gone);
        // The entry is still stored with the writer if the two dots leave a gap between them.
        let slot = self.release(writer).unwrap_or(old.slot(writer));
        let old = Live::new(old.seq(), slot);
        if !self.replace_entry(slot, new, cells) {
            return false;
        }
        joined.replace(1, self.writers.get_mut(writer).move_live(old, new.seq, new.spans, self.save_version));
        true
    }

    /// Reuses the slot of an earlier entry, if that is in the same counter and no entry there is outdated.
    fn replace_entry(&mut self, slot: u32, new: &NewCount<'_>, cells: &mut KnownCells<'_>) -> bool {
        // A new cell gets the entry in any case.
        let cell = cells.index(self, new.cell);
        let state = &mut self.cells[cell as usize];
        let entry = self.table.get_mut(slot);
        if entry.cell != cell || state.outdated > 0 {
            return false;
        }
        state.total += total::amount(new.leaf, new.payload) - total::amount(new.leaf, &entry.payload);
        self.text_bytes -= entry.payload.heap_bytes();
        (entry.payload, entry.seq) = (new.payload.into(), new.seq);
        self.text_bytes += entry.payload.heap_bytes();
        self.touch(cell, &[]);
        true
    }

    /// Adds up the changes by replaced counts in a counter.
    pub(super) fn note_advance<const STEPS: usize>(
        &mut self,
        cell: u32,
        all: Advance<STEPS>,
        count: usize,
        joined: &mut Joined,
    ) {
        let (dots, counted, root) = all.end();
        self.cells[cell as usize].total += i128::from(counted);
        self.touch(cell, &[]);
        self.root.add(root);
        joined.replace(count, dots);
    }
}
