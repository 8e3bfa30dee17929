//! Extracts chunks from the store for deltas, repair and checkpoints. A large state is split into
//! pieces, newest dots first.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::dot::{Dot, Seq};
use crate::ids::intervals::{DotSet, Intervals};
use crate::ids::ranges::DotRange;
use crate::store::Store;
use crate::store::table::EntryView;
use crate::store::writer::SAVE_BLOCK;
use crate::store::writer::Writer as WriterState;
use crate::structures::codec::ByteWriter;
use crate::values::cell::Cell;
use crate::wire::chunk::{
    CHUNK_BYTES, Chunk, ChunkEntry, ChunkPart, INTERVAL_BYTES, PART_BYTES, PartsWriter, entry_wire_bytes,
};

/// One piece of a state that was split for transfer: a chunk and the range of dots that it covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatePiece {
    /// The entries and the causal context within the range.
    pub chunk: Chunk,
    /// The range of dots that the chunk was extracted from.
    pub covers: DotRange,
}

impl Store {
    /// Returns the dots of all live entries.
    pub fn live_dots(&self) -> DotSet {
        let live = self.context().map(|(writer, seen)| (writer, self.live_intervals(writer, 0, seen.max())));
        live.filter(|(_, seqs)| !seqs.is_empty()).collect()
    }

    /// Returns the dots that this store has seen, and that have no live entry.
    pub fn removed_dots(&self) -> DotSet {
        let removed =
            self.context().map(|(writer, seen)| (writer, seen.subtract(&self.live_intervals(writer, 0, seen.max()))));
        removed.filter(|(_, seqs)| !seqs.is_empty()).collect()
    }

    /// Extracts a chunk that covers exactly the given dots, omitting any that this store has not
    /// seen.
    pub fn extract(&self, dots: &DotSet) -> Chunk {
        self.chunk(DotRange::ALL, Some(dots))
    }

    /// Extracts a chunk with the dots in `range`, restricted to `only` if that is given.
    pub fn chunk(&self, range: DotRange, only: Option<&DotSet>) -> Chunk {
        let mut cells = ChunkCells::default();
        let mut parts = Vec::new();
        self.for_each_part(range, only, &mut cells, |part| parts.push(part));
        Chunk { cells: cells.cells, parts }
    }

    /// Encodes the chunk for `range` and `only` directly into `out`. This avoids building a
    /// `Chunk`, which takes several times its encoded size if there are many writers.
    pub fn write_chunk(&self, range: DotRange, only: Option<&DotSet>, out: &mut ByteWriter) {
        let mut cells = ChunkCells::default();
        let mut parts = PartsWriter::default();
        self.for_each_part(range, only, &mut cells, |part| parts.add(&part));
        parts.end(&cells.cells, out);
    }

    /// Splits the state in `range`, restricted to `only` if given, into chunks of about
    /// `target_bytes`, from the greatest dot down.
    ///
    /// A chunk exceeds that size only if it holds a single large entry. The ranges of the pieces
    /// leave no gaps, so a lost piece can be requested again by its range.
    pub fn walk_down<'a>(
        &'a self,
        range: DotRange,
        only: Option<&'a DotSet>,
        target_bytes: usize,
    ) -> impl Iterator<Item = StatePiece> + 'a {
        self.split_down(range, only, target_bytes)
            .map(move |covers| StatePiece { chunk: self.chunk(covers, only), covers })
    }

    /// Returns the ranges of the pieces that [`Self::walk_down`] would yield, without building the
    /// chunks.
    pub fn split_down<'a>(
        &'a self,
        range: DotRange,
        only: Option<&'a DotSet>,
        target_bytes: usize,
    ) -> impl Iterator<Item = DotRange> + 'a {
        let mut rest = Some(range);
        std::iter::from_fn(move || {
            let range = rest.take()?;
            let low = self.split_point(range, only, target_bytes).unwrap_or(range.low);
            if low > range.low {
                rest = Some(DotRange { low: range.low, high: low });
            }
            Some(DotRange { low, high: range.high })
        })
    }

    /// Returns the lowest dot of the first piece when `range` is split from its greatest dot down,
    /// or `None` if the whole range fits in one piece.
    fn split_point(&self, range: DotRange, only: Option<&DotSet>, target_bytes: usize) -> Option<Dot> {
        if target_bytes == usize::MAX {
            return None;
        }
        let mut piece = PieceSizer { store: self, cells: BTreeSet::new(), bytes: CHUNK_BYTES, target_bytes };
        match only {
            None => {
                let mut writers = self.writers.range(range.low.writer, range.high.writer).rev();
                writers.find_map(|(index, _)| piece.add_writer(range, index, None))
            }
            Some(only) => only.iter().rev().find_map(|(id, wanted)| {
                let index = self.writers.find(id)?;
                piece.add_writer(range, index, Some(wanted))
            }),
        }
    }

    /// For each writer with dots in `range`, calls `part` with that writer's entries and causal
    /// context. If `only` is given, other dots are omitted.
    fn for_each_part(
        &self,
        range: DotRange,
        only: Option<&DotSet>,
        cells: &mut ChunkCells,
        mut part: impl FnMut(ChunkPart),
    ) {
        let mut of_writer = |index: u32, wanted: Option<&Intervals>| {
            let writer = self.writers.get(index);
            let Some(context) = known_within(writer, range, wanted) else { return };
            let live = context.iter().flat_map(|(low, high)| writer.live_within(low, high));
            let entries = live.map(|live| {
                let EntryView { seq, cell, payload, .. } = self.entry(live.slot(index));
                ChunkEntry { seq, cell: cells.number(self, cell), payload: payload.into() }
            });
            let entries = entries.collect();
            part(ChunkPart { writer: writer.id(), context, entries });
        };
        match only {
            None => {
                let writers = self.writers.range(range.low.writer, range.high.writer);
                writers.for_each(|(index, _)| of_writer(index, None));
            }
            Some(only) => {
                let known = only.iter().filter_map(|(id, wanted)| Some((self.writers.find(id)?, wanted)));
                known.for_each(|(index, wanted)| of_writer(index, Some(wanted)));
            }
        }
    }

    /// Starts a new checkpoint version and returns the previous one, to be passed to a later
    /// [`Store::changed_since`].
    pub fn end_save_version(&mut self) -> u64 {
        // Stored writes can use up the versions within weeks. Later changes then share the last
        // one, and are merely saved more often than needed.
        let ended = self.save_version.min(u32::MAX - 1);
        self.save_version = ended + 1;
        ended.into()
    }

    /// Iterates over the blocks of dots that changed after checkpoint `version`, as pairs of block
    /// number and dot range. A range ends where the same writer's next separately saved block
    /// begins.
    pub fn changed_since(&self, version: u64) -> impl Iterator<Item = (u64, DotRange)> + '_ {
        self.writers.iter().flat_map(move |(_, writer)| {
            let changed = writer.changed().into_owned();
            let dot = |block: u64| Dot { writer: writer.id(), seq: Seq(block.saturating_mul(SAVE_BLOCK)) };
            let next: Vec<u64> = changed.iter().skip(1).map(|(block, _)| *block).collect();
            let ends = next.into_iter().map(dot).chain([Dot { writer: writer.id(), seq: Seq(u64::MAX) }]);
            let blocks = changed.into_iter().zip(ends).filter(move |((_, at), _)| u64::from(*at) > version);
            blocks.map(move |((block, _), high)| (block, DotRange { low: dot(block), high }))
        })
    }
}

/// Returns the seen sequence numbers of `writer` within `range`, restricted to `wanted` if given.
/// Returns `None` if there are none.
fn known_within(writer: &WriterState, range: DotRange, wanted: Option<&Intervals>) -> Option<Intervals> {
    let (low, high) = range.span_of(writer.id())?;
    let known = match wanted {
        Some(wanted) => writer.seen().intersect(wanted).clip(low, high),
        None => writer.seen().clip(low, high),
    };
    (!known.is_empty()).then_some(known)
}

/// Assigns chunk-local numbers to cells while a chunk is being built.
#[derive(Default)]
struct ChunkCells {
    /// The chunk's cells, in order of first use.
    cells: Vec<Cell>,
    /// Maps a cell's index in the store to its number in the chunk.
    numbers: BTreeMap<u32, u32>,
}

impl ChunkCells {
    fn number(&mut self, store: &Store, cell: u32) -> u32 {
        *self.numbers.entry(cell).or_insert_with(|| {
            self.cells.push(store.cells[cell].cell.clone());
            (self.cells.len() - 1) as u32
        })
    }
}

/// Accumulates the encoded size of a piece, from the greatest dot down, to find where the piece
/// must end.
struct PieceSizer<'a> {
    store: &'a Store,
    /// The cells whose encoded size is already included in `bytes`.
    cells: BTreeSet<u32>,
    bytes: usize,
    target_bytes: usize,
}

impl PieceSizer<'_> {
    /// Adds the encoded size of a writer's dots in `range`. If the piece becomes full, returns the
    /// lowest dot that it covers.
    fn add_writer(&mut self, range: DotRange, index: u32, wanted: Option<&Intervals>) -> Option<Dot> {
        let writer = self.store.writers.get(index);
        let dot_after = |seq: u64| Some(Dot { writer: writer.id(), seq: Seq(seq.saturating_add(1)) });
        let spans = known_within(writer, range, wanted)?;
        // A writer's section of a chunk must contain a dot, so start a section only if its first
        // interval fits too.
        if self.bytes + PART_BYTES + INTERVAL_BYTES > self.target_bytes && self.bytes > CHUNK_BYTES {
            return dot_after(range.span_of(writer.id())?.1);
        }
        self.bytes += PART_BYTES;
        for (nth, (low, high)) in spans.iter().rev().enumerate() {
            if self.bytes + INTERVAL_BYTES > self.target_bytes && nth > 0 {
                return dot_after(high);
            }
            self.bytes += INTERVAL_BYTES;
            for live in writer.live_within(low, high).rev() {
                let entry = self.store.entry(live.slot(index));
                let cost = self.cost(entry.cell, entry.payload.len());
                let is_first_entry = self.bytes <= CHUNK_BYTES + PART_BYTES + INTERVAL_BYTES;
                if self.bytes + cost > self.target_bytes && !is_first_entry {
                    return dot_after(entry.seq);
                }
                self.bytes += cost;
                self.cells.insert(entry.cell);
            }
        }
        None
    }

    fn cost(&self, cell: u32, payload_bytes: usize) -> usize {
        let cell_text = (!self.cells.contains(&cell)).then(|| &self.store.cells[cell].cell);
        entry_wire_bytes(cell_text, payload_bytes)
    }
}
