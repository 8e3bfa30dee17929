//! Splitting the state into chunks, newest dots first.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::dot::{Dot, Seq};
use crate::ids::intervals::{DotSet, Intervals};
use crate::ids::ranges::Range;
use crate::store::Store;
use crate::store::table::EntryView;
use crate::store::writer::SAVE_BLOCK;
use crate::store::writer::Writer as WriterState;
use crate::structures::codec::Writer;
use crate::values::cell::Cell;
use crate::wire::chunk::{
    CHUNK_BYTES, Chunk, ChunkEntry, ChunkPart, INTERVAL_BYTES, PART_BYTES, PartsWriter, entry_wire_bytes,
};

/// A chunk, and the range that it covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The chunk.
    pub chunk: Chunk,
    /// The range.
    pub covers: Range,
}

impl Store {
    /// The chunk that covers exactly these dots, as far as they were seen.
    pub fn extract(&self, dots: &DotSet) -> Chunk {
        self.chunk(Range::ALL, Some(dots))
    }

    /// The chunk of a range (of these dots in it, if given).
    pub fn chunk(&self, range: Range, only: Option<&DotSet>) -> Chunk {
        let mut cells = ToldCells::default();
        let mut parts = Vec::new();
        self.tell(range, only, &mut cells, |part| parts.push(part));
        Chunk { cells: cells.cells, parts }
    }

    /// Appends the same chunk encoded, without building it: with many writers it takes several times its encoded size.
    pub fn write_chunk(&self, range: Range, only: Option<&DotSet>, out: &mut Writer) {
        let mut cells = ToldCells::default();
        let mut parts = PartsWriter::default();
        self.tell(range, only, &mut cells, |part| parts.add(&part));
        parts.end(&cells.cells, out);
    }

    /// Splits the state in a range (these dots in it, if given) into chunks of about `fill_bytes`, from the greatest
    /// dot down. Only a single large entry makes a chunk longer. The ranges of the pieces leave no gap, so a lost piece
    /// is exactly a range to request again.
    pub fn walk_down<'a>(
        &'a self,
        range: Range,
        only: Option<&'a DotSet>,
        fill_bytes: usize,
    ) -> impl Iterator<Item = Piece> + 'a {
        self.cut_down(range, only, fill_bytes).map(move |covers| Piece { chunk: self.chunk(covers, only), covers })
    }

    /// The ranges of the pieces that [`Self::walk_down`] gives.
    pub fn cut_down<'a>(
        &'a self,
        range: Range,
        only: Option<&'a DotSet>,
        fill_bytes: usize,
    ) -> impl Iterator<Item = Range> + 'a {
        let mut rest = Some(range);
        std::iter::from_fn(move || {
            let range = rest.take()?;
            let low = self.cut_off(range, only, fill_bytes).unwrap_or(range.low);
            if low > range.low {
                rest = Some(Range { low: range.low, high: low });
            }
            Some(Range { low, high: range.high })
        })
    }

    /// The lower end of the first piece, if another follows.
    fn cut_off(&self, range: Range, only: Option<&DotSet>, fill_bytes: usize) -> Option<Dot> {
        if fill_bytes == usize::MAX {
            return None;
        }
        let mut piece = Filling { store: self, cells: BTreeSet::new(), bytes: CHUNK_BYTES, fill_bytes };
        match only {
            None => {
                let mut writers = self.writers.range(range.low.writer, range.high.writer).rev();
                writers.find_map(|(index, _)| piece.fill(range, index, None))
            }
            Some(only) => only.iter().rev().find_map(|(id, wanted)| {
                let index = self.writers.find(id)?;
                piece.fill(range, index, Some(wanted))
            }),
        }
    }

    /// Gives the parts of the chunk of a range (of these dots in it, if given), writer by writer.
    fn tell(&self, range: Range, only: Option<&DotSet>, cells: &mut ToldCells, mut part: impl FnMut(ChunkPart)) {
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

    /// Ends the present save version, and gives it for the next [`Store::changed_since`].
    pub fn end_save_version(&mut self) -> u64 {
        let ended = self.save_version;
        self.save_version = ended.checked_add(1).expect("a checkpoint a second makes so many in 136 years");
        ended.into()
    }

    /// The blocks of dots that changed after a version, each with the range up to the next block that is saved by itself.
    pub fn changed_since(&self, version: u64) -> impl Iterator<Item = (u64, Range)> + '_ {
        self.writers.iter().flat_map(move |(_, writer)| {
            let changed = writer.changed().into_owned();
            let dot = |block: u64| Dot { writer: writer.id(), seq: Seq(block.saturating_mul(SAVE_BLOCK)) };
            let next: Vec<u64> = changed.iter().skip(1).map(|(block, _)| *block).collect();
            let ends = next.into_iter().map(dot).chain([Dot { writer: writer.id(), seq: Seq(u64::MAX) }]);
            let blocks = changed.into_iter().zip(ends).filter(move |((_, at), _)| u64::from(*at) > version);
            blocks.map(move |((block, _), high)| (block, Range { low: dot(block), high }))
        })
    }
}

/// The dots seen of a writer in a range (among these, if given), if there are any.
fn known_within(writer: &WriterState, range: Range, wanted: Option<&Intervals>) -> Option<Intervals> {
    let (low, high) = range.span_of(writer.id())?;
    let known = match wanted {
        Some(wanted) => writer.seen().intersect(wanted).clip(low, high),
        None => writer.seen().clip(low, high),
    };
    (!known.is_empty()).then_some(known)
}

/// The cells of a chunk that is being built.
#[derive(Default)]
struct ToldCells {
    /// In the order of their first use.
    cells: Vec<Cell>,
    /// Their numbers in the chunk, by their index in the store.
    numbers: BTreeMap<u32, u32>,
}

impl ToldCells {
    fn number(&mut self, store: &Store, cell: u32) -> u32 {
        *self.numbers.entry(cell).or_insert_with(|| {
            self.cells.push((*store.cells[cell as usize].cell).clone());
            (self.cells.len() - 1) as u32
        })
    }
}

/// A piece that is being filled, from the greatest dot down.
struct Filling<'a> {
    store: &'a Store,
    /// The cells counted so far.
    cells: BTreeSet<u32>,
    bytes: usize,
    fill_bytes: usize,
}

impl Filling<'_> {
    /// Adds the size of the dots of a writer in the range. When the piece is full, gives the lowest dot that it covers.
    fn fill(&mut self, range: Range, index: u32, wanted: Option<&Intervals>) -> Option<Dot> {
        let writer = self.store.writers.get(index);
        let behind = |seq: u64| Some(Dot { writer: writer.id(), seq: Seq(seq.saturating_add(1)) });
        let spans = known_within(writer, range, wanted)?;
        // A part without dots is not allowed, so one is begun only if an interval fits as well.
        if self.bytes + PART_BYTES + INTERVAL_BYTES > self.fill_bytes && self.bytes > CHUNK_BYTES {
            return behind(range.span_of(writer.id())?.1);
        }
        self.bytes += PART_BYTES;
        for (nth, (low, high)) in spans.iter().rev().enumerate() {
            if self.bytes + INTERVAL_BYTES > self.fill_bytes && nth > 0 {
                return behind(high);
            }
            self.bytes += INTERVAL_BYTES;
            for live in writer.live_within(low, high).rev() {
                let entry = self.store.entry(live.slot(index));
                let cost = self.cost(entry.cell, entry.payload.len());
                let nothing_yet = self.bytes <= CHUNK_BYTES + PART_BYTES + INTERVAL_BYTES;
                if self.bytes + cost > self.fill_bytes && !nothing_yet {
                    return behind(entry.seq);
                }
                self.bytes += cost;
                self.cells.insert(entry.cell);
            }
        }
        None
    }

    fn cost(&self, cell: u32, payload_bytes: usize) -> usize {
        let cell_text = (!self.cells.contains(&cell)).then(|| &*self.store.cells[cell as usize].cell);
        entry_wire_bytes(cell_text, payload_bytes)
    }
}
