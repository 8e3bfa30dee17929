//! Joins a single counter update by overwriting the writer's previous total in place.

use super::advance::AdvanceBatch;
use crate::ids::dot::WriterId;
use crate::store::Store;
use crate::store::known_cells::KnownCells;
use crate::store::live::LiveRef;
use crate::store::state::JoinStats;
use crate::store::writer::SAVE_BLOCK;
use crate::store::writers::VacantWriter;
use crate::values::cell::DataType;
use crate::values::payload::total;
use crate::wire::chunk::{ChunkEntry, ChunkPart};

/// One writer's part of a delta, whose only entry is a counter total.
pub(super) struct CounterUpdate<'a> {
    /// Index of the counter in the chunk's list of cells.
    pub cell: u32,
    pub leaf: DataType,
    pub seq: u64,
    pub payload: &'a [u8],
    /// The intervals of this writer's sequence numbers that the update covers. Only `seq` is live.
    pub spans: &'a [(u64, u64)],
}

impl<'a> CounterUpdate<'a> {
    fn of(part: &'a ChunkPart, cells: &KnownCells<'_>) -> Option<Self> {
        let [ChunkEntry { seq, cell, payload }] = &part.entries[..] else { return None };
        let leaf = cells.leaf(*cell);
        leaf.is_counter().then(|| Self { cell: *cell, leaf, seq: *seq, payload, spans: part.context.spans() })
    }
}

impl Store {
    /// Joins one writer's part of a delta directly, if it holds only that writer's first or next
    /// counter total. Otherwise returns `false` and changes nothing.
    pub(in crate::store) fn put_count(
        &mut self,
        part: &ChunkPart,
        writer: Result<u32, VacantWriter>,
        cells: &mut KnownCells<'_>,
        joined: &mut JoinStats,
    ) -> bool {
        let Some(new) = CounterUpdate::of(part, cells) else { return false };
        match writer {
            Ok(writer) => self.put_next(writer, &new, cells, joined),
            Err(absent) => self.put_first(part.writer, absent, &new, cells, joined),
        }
    }

    /// Adds an unknown writer with its first `gcounter` total, provided that the update covers all
    /// of the writer's dots.
    fn put_first(
        &mut self,
        writer: WriterId,
        absent: VacantWriter,
        new: &CounterUpdate<'_>,
        cells: &mut KnownCells<'_>,
        joined: &mut JoinStats,
    ) -> bool {
        let (DataType::GCounter, &[(1, last)]) = (new.leaf, new.spans) else { return false };
        let total = total::amount(new.leaf, new.payload);
        let Ok(short) = u32::try_from(total) else { return false };
        if new.seq != last || last >= SAVE_BLOCK {
            return false;
        }
        let cell = cells.index(self, new.cell);
        let writer = self.writers.insert(writer, absent);
        self.writers.get_mut(writer).init_inline(cell, last, short, self.save_version);
        let state = &mut self.cells[cell];
        state.add_to_inline_count(1);
        state.add_to_total(total);
        self.inline_count += 1;
        self.touch(cell, &[]);
        self.root.add(self.writers.get(writer).digest());
        joined.dots += last;
        joined.added += 1;
        true
    }

    /// Replaces a writer's previous total in the same counter. Returns `false` if that needs the
    /// general join.
    pub(super) fn put_next(
        &mut self,
        writer: u32,
        new: &CounterUpdate<'_>,
        cells: &mut KnownCells<'_>,
        joined: &mut JoinStats,
    ) -> bool {
        if let (DataType::GCounter, &[(first, last)]) = (new.leaf, new.spans)
            && new.seq == last
            && let (Ok(reach), Ok(last)) = (u32::try_from(last - first), u32::try_from(last))
            && let Some(cell) = cells.find(self, new.cell)
            && let Ok(total) = u32::try_from(total::amount(new.leaf, new.payload))
            && let mut advance = AdvanceBatch::<1>::new()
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

    /// Replaces a writer's previous total in the table. Returns `false` if the update does not
    /// replace exactly one entry of the same counter. The writer's digest is stale until
    /// [`Self::refresh`].
    fn replace_count(
        &mut self,
        writer: u32,
        new: &CounterUpdate<'_>,
        cells: &mut KnownCells<'_>,
        joined: &mut JoinStats,
    ) -> bool {
        let state = self.writers.get(writer);
        let is_next = state.last_live().is_some_and(|last| last.seq() < new.seq);
        if !is_next || state.has_seen(new.seq) {
            return false;
        }
        let mut replaced = new.spans.iter().flat_map(|(low, high)| state.live_within(*low, *high));
        let (Some(old), None) = (replaced.next(), replaced.next()) else { return false };
        drop(replaced);
        // The old entry is still stored inline in the writer's record if the inline update was not
        // possible, for example because dots were skipped. Move it to the table, where it can be
        // overwritten.
        let slot = self.move_to_table(writer).unwrap_or(old.slot(writer));
        let old = LiveRef::new(old.seq(), slot);
        if !self.replace_entry(slot, new, cells) {
            return false;
        }
        self.note_unlinked(writer, old.seq());
        joined.replace(1, self.writers.get_mut(writer).move_live(old, new.seq, new.spans, self.save_version));
        true
    }

    /// Overwrites the entry in `slot` with the new total. Returns `false` if the entry belongs to
    /// another counter, or if any writer has more than one entry in this counter.
    fn replace_entry(&mut self, slot: u32, new: &CounterUpdate<'_>, cells: &mut KnownCells<'_>) -> bool {
        // This may create an empty cell. If this function then returns `false`, the caller falls
        // back to the general join, which inserts the entry into that cell.
        let cell = cells.index(self, new.cell);
        let state = &mut self.cells[cell];
        let entry = self.table.get_mut(slot);
        if entry.cell != cell || state.outdated() > 0 {
            return false;
        }
        state.add_to_total(total::amount(new.leaf, new.payload) - total::amount(new.leaf, &entry.payload));
        self.string_bytes -= entry.payload.heap_bytes();
        (entry.payload, entry.seq) = (new.payload.into(), new.seq);
        self.string_bytes += entry.payload.heap_bytes();
        self.touch(cell, &[]);
        true
    }

    /// Applies the accumulated effect of `count` replaced totals to the counter's value, the state
    /// digest and `joined`.
    pub(super) fn note_advance<const STEPS: usize>(
        &mut self,
        cell: u32,
        batch: AdvanceBatch<STEPS>,
        count: usize,
        joined: &mut JoinStats,
    ) {
        let (dots, counted, root) = batch.finish();
        self.cells[cell].add_to_total(i128::from(counted));
        self.touch(cell, &[]);
        self.root.add(root);
        joined.replace(count, dots);
    }
}
