//! Compact deltas: a shorter encoding of state deltas, sent between neighbouring replicas that both
//! know most writer ids already.
//!
//! A writer that the receiver should know is identified by a prefix of its id. The receiver may
//! know no such writer or several, so it verifies the ids that it picks against a checksum over the
//! full ids. A delta that fails the check counts as lost. Each cell is encoded relative to the
//! previous one.

use crate::ids::digest::Digest;
use crate::ids::dot::{Era, WriterId};
use crate::ids::intervals::Intervals;
use crate::structures::codec::{ByteReader, ByteWriter, CodecError};
use crate::values::cell::Cell;
use crate::wire::chunk::{
    Chunk, ChunkEntries, ChunkEntry, ChunkPart, PayloadReader, read_cell, read_intervals, reject_duplicates,
    write_cell, write_intervals,
};

/// The number of random bits that an abbreviated writer id keeps.
const PREFIX_BITS: u32 = 24;
/// The size in bytes of the random part of an abbreviated writer id.
const PREFIX_BYTES: usize = PREFIX_BITS as usize / 8;
/// The size of a full writer id's random part in bytes.
const FULL_BYTES: usize = 12;

/// A prefix of a writer id: its era and its first 24 random bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriterPrefix(pub u64);

impl WriterPrefix {
    /// Abbreviates a writer id to its prefix.
    pub fn of(writer: WriterId) -> Self {
        Self((writer.0 >> (96 - PREFIX_BITS)) as u64)
    }

    fn of_parts(era: Era, random: u32) -> Self {
        Self(u64::from(era.0) << PREFIX_BITS | u64::from(random))
    }

    fn era(self) -> Era {
        Era((self.0 >> PREFIX_BITS) as u32)
    }

    fn random(self) -> u32 {
        self.0 as u32 & ((1 << PREFIX_BITS) - 1)
    }
}

/// Identifies a writer in a compact delta.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterRef {
    /// The full writer id.
    Full(WriterId),
    /// An abbreviated id, which the receiver must expand to a full id that it already knows.
    WriterPrefix(WriterPrefix),
}

/// A state delta whose writer ids may be abbreviated.
///
/// Decoding checks the same invariants as for [`Chunk`], except for the order of writers, which can
/// be checked only once the abbreviated ids are expanded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompactDelta {
    /// The cells of the entries, as in [`Chunk`].
    pub cells: Vec<Cell>,
    /// The writer, causal context and live entries of each part, as in [`ChunkPart`].
    pub parts: Vec<(WriterRef, Intervals, ChunkEntries)>,
    /// The checksum over the full ids of all writers, or 0 if none is abbreviated.
    pub check: u32,
}

impl CompactDelta {
    /// Converts a chunk to the compact form, abbreviating each writer id for which `knows` returns
    /// true.
    pub fn of(chunk: Chunk, mut knows: impl FnMut(WriterId) -> bool) -> Self {
        let check = writers_checksum(chunk.parts.iter().map(|part| part.writer));
        let parts = chunk.parts.into_iter().map(|part| {
            let name = if knows(part.writer) {
                WriterRef::WriterPrefix(WriterPrefix::of(part.writer))
            } else {
                WriterRef::Full(part.writer)
            };
            (name, part.context, part.entries)
        });
        let mut compact = Self { cells: chunk.cells, parts: parts.collect(), check };
        if !compact.has_prefixes() {
            compact.check = 0;
        }
        compact
    }

    fn has_prefixes(&self) -> bool {
        self.parts.iter().any(|(name, ..)| matches!(name, WriterRef::WriterPrefix(_)))
    }

    /// Returns whether the delta covers no dots.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns the number of live entries in the delta.
    pub fn entry_count(&self) -> usize {
        self.parts.iter().map(|(.., entries)| entries.len()).sum()
    }

    /// Expands each abbreviated writer id with `find`. Returns `None` if an id is unknown, or if
    /// the checksum shows that `find` picked the wrong writer.
    pub fn resolve(self, mut find: impl FnMut(WriterPrefix) -> Option<WriterId>) -> Option<Chunk> {
        let has_prefixes = self.has_prefixes();
        let part = |(name, context, entries)| {
            let writer = match name {
                WriterRef::Full(writer) => writer,
                WriterRef::WriterPrefix(prefix) => find(prefix)?,
            };
            Some(ChunkPart { writer, context, entries })
        };
        let parts: Vec<ChunkPart> = self.parts.into_iter().map(part).collect::<Option<_>>()?;
        let is_verified = !has_prefixes || writers_checksum(parts.iter().map(|part| part.writer)) == self.check;
        let is_in_order = parts.is_sorted_by(|a, b| a.writer < b.writer);
        (is_verified && is_in_order).then_some(Chunk { cells: self.cells, parts })
    }

    /// Appends the canonical encoding. Writer ids are encoded relative to the frame's `era`.
    pub fn write(&self, era: Era, out: &mut ByteWriter) {
        let (mut names, mut spans, mut cells) = (ByteWriter::new(), ByteWriter::new(), ByteWriter::new());
        let (mut numbers, mut lengths) = (CellRuns::default(), ByteWriter::new());
        for (name, context, entries) in &self.parts {
            write_name(&mut names, era, *name);
            write_context(&mut spans, context, entries);
            for entry in entries {
                numbers.add(entry.cell);
                lengths.number(entry.payload.len() as u64);
            }
        }
        let mut last = None;
        for cell in &self.cells {
            match sibling_field(last, cell) {
                Some(field) => {
                    cells.byte(1);
                    cells.text(field);
                }
                None => {
                    cells.byte(0);
                    write_cell(&mut cells, cell);
                }
            }
            last = Some(cell);
        }
        [names, spans, cells, numbers.end(), lengths].into_iter().for_each(|column| out.column(column));
        if self.has_prefixes() {
            out.raw(&self.check.to_be_bytes());
        }
        self.parts.iter().flat_map(|(.., entries)| entries).for_each(|entry| out.raw(&entry.payload));
    }

    /// Decodes a delta from the rest of `reader`. Fails if it violates an invariant or a limit.
    pub fn read(era: Era, reader: &mut ByteReader<'_>) -> Result<Self, CodecError> {
        let (cells, mut rest) = CompactPartReader::of(era, reader)?;
        let mut parts = Vec::with_capacity(rest.count);
        while let Some(part) = rest.read(&cells)? {
            parts.push(part);
        }
        Ok(Self { cells, parts, check: rest.check })
    }
}

/// Decodes a compact delta incrementally, one writer's part at a time.
#[derive(Clone)]
pub struct CompactPartReader<'a> {
    era: Era,
    names: ByteReader<'a>,
    spans: ByteReader<'a>,
    runs: CellRunReader<'a>,
    payloads: PayloadReader<'a>,
    /// The total number of writers in the delta.
    count: usize,
    /// The checksum over the full writer ids. See [`CompactDelta::check`].
    check: u32,
}

impl<'a> CompactPartReader<'a> {
    /// Consumes the rest of `reader`. Returns the delta's cells and a decoder that yields the data
    /// of one writer at a time.
    pub fn of(era: Era, reader: &mut ByteReader<'a>) -> Result<(Vec<Cell>, Self), CodecError> {
        let mut column = || reader.bytes().map(ByteReader::new);
        let (names, spans) = (column()?, column()?);
        let cells = read_cells(reader.bytes()?)?;
        let (numbers, lengths) = (ByteReader::new(reader.bytes()?), ByteReader::new(reader.bytes()?));
        let (mut ahead, mut count, mut has_prefixes) = (names.clone(), 0, false);
        while !ahead.is_empty() {
            let is_full = ahead.number()? & 1 == 1;
            ahead.take(if is_full { FULL_BYTES } else { PREFIX_BYTES })?;
            has_prefixes |= !is_full;
            count += 1;
        }
        if count == 0 {
            return Err(CodecError::Malformed("empty chunk"));
        }
        let check =
            if has_prefixes { u32::from_be_bytes(reader.take(4)?.try_into().expect("4 bytes were taken")) } else { 0 };
        let runs = CellRunReader { reader: numbers, run: None, used: 0, cells: cells.len() };
        let payloads = PayloadReader::of(lengths, ByteReader::new(reader.take(reader.len())?));
        Ok((cells, Self { era, names, spans, runs, payloads, count, check }))
    }

    /// Returns the total number of writers in the delta.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Skips validation of the remaining payloads, which an earlier pass has checked.
    pub fn trust(&mut self) {
        self.payloads.trust();
    }

    /// Decodes the next writer with its causal context and live entries, or returns `None` at the
    /// end.
    pub fn read(&mut self, cells: &[Cell]) -> Result<Option<(WriterRef, Intervals, ChunkEntries)>, CodecError> {
        let mut entries = ChunkEntries::new();
        let part = self.walk(cells, Some(&mut entries))?;
        Ok(part.map(|(name, context)| (name, context, entries)))
    }

    /// Decodes the next writer's data and appends its entries to `entries`. If `entries` is `None`,
    /// the entries are only validated.
    pub fn walk(
        &mut self,
        cells: &[Cell],
        mut entries: Option<&mut ChunkEntries>,
    ) -> Result<Option<(WriterRef, Intervals)>, CodecError> {
        if self.names.is_empty() {
            return self.end().map(|()| None);
        }
        let name = read_name(&mut self.names, self.era)?;
        let context = read_context(&mut self.spans, |seq| {
            let cell = self.runs.next()?;
            let payload = self.payloads.read(cells[cell as usize].leaf)?;
            if let Some(entries) = &mut entries {
                entries.push(ChunkEntry { seq, cell, payload: payload.into() });
            }
            Ok(())
        })?;
        Ok(Some((name, context)))
    }

    fn end(&self) -> Result<(), CodecError> {
        self.runs.end()?;
        self.spans.end()?;
        self.payloads.end()
    }
}

/// Computes the checksum over the full ids of writers that are sent abbreviated.
pub fn writers_checksum(writers: impl Iterator<Item = WriterId>) -> u32 {
    let mut all = Digest::default();
    writers.for_each(|writer| all.add(Digest::of(writer, 0)));
    // Fold the digest into 32 bits by combining the low halves of its two words.
    (all.0[0] ^ all.0[1]) as u32
}

/// Encodes a writer id as a tag followed by the id's random bits. The tag is twice the number of
/// hours from the id's creation to `era`, plus one if the id is not abbreviated.
fn write_name(out: &mut ByteWriter, era: Era, name: WriterRef) {
    let tag = |of: Era, is_full: bool| u64::from(era.0.wrapping_sub(of.0)) << 1 | u64::from(is_full);
    match name {
        WriterRef::Full(writer) => {
            out.number(tag(writer.era(), true));
            out.raw(&{ writer.0 }.to_be_bytes()[4..]);
        }
        WriterRef::WriterPrefix(prefix) => {
            out.number(tag(prefix.era(), false));
            out.raw(&prefix.random().to_be_bytes()[1..]);
        }
    }
}

fn read_name(reader: &mut ByteReader<'_>, era: Era) -> Result<WriterRef, CodecError> {
    let tag = reader.number()?;
    let back = u32::try_from(tag >> 1).map_err(|_| CodecError::Malformed("invalid writer era"))?;
    let of = Era(era.0.wrapping_sub(back));
    if tag & 1 == 1 {
        let mut id = [0; size_of::<WriterId>()];
        id[..4].copy_from_slice(&of.0.to_be_bytes());
        id[4..].copy_from_slice(reader.take(FULL_BYTES)?);
        Ok(WriterRef::Full(WriterId(u128::from_be_bytes(id))))
    } else {
        let random = reader.take(PREFIX_BYTES)?.iter().fold(0_u32, |random, byte| random << 8 | u32::from(*byte));
        Ok(WriterRef::WriterPrefix(WriterPrefix::of_parts(of, random)))
    }
}

/// Encodes a causal context and which of its dots are live.
///
/// The first number is twice the interval count, plus one if all dots are live. The intervals
/// follow. Unless all dots are live, the lengths of alternating runs of removed and live dots come
/// last.
fn write_context(out: &mut ByteWriter, context: &Intervals, entries: &[ChunkEntry]) {
    let all_live = context.len() == entries.len() as u64;
    out.number((context.interval_count() as u64) << 1 | u64::from(all_live));
    write_intervals(out, context);
    if all_live {
        return;
    }
    let mut runs: Vec<u64> = vec![0];
    let mut push = |count: u64, is_live: bool| {
        // Runs of removed dots are at even indices.
        if count > 0 && runs.len().is_multiple_of(2) != is_live {
            runs.push(0);
        }
        *runs.last_mut().expect("`runs` is never empty") += count;
    };
    let mut live = entries.iter().map(|entry| entry.seq).peekable();
    for (mut low, high) in context.iter() {
        while let Some(seq) = live.next_if(|seq| *seq <= high) {
            push(seq - low, false);
            push(1, true);
            low = seq + 1;
        }
        push(high + 1 - low, false);
    }
    runs.into_iter().for_each(|run| out.number(run));
}

/// Decodes the output of [`write_context`], and calls `live` for each live dot.
fn read_context(
    reader: &mut ByteReader<'_>,
    mut live: impl FnMut(u64) -> Result<(), CodecError>,
) -> Result<Intervals, CodecError> {
    let tag = reader.number()?;
    let context = read_intervals(reader, tag >> 1)?;
    if tag & 1 == 1 {
        context.iter().flat_map(|(low, high)| low..=high).try_for_each(&mut live)?;
        return Ok(context);
    }
    let mut left = context.len();
    let (mut is_live, mut is_first) = (false, true);
    let mut spans = context.iter();
    let mut span = spans.next();
    while left > 0 {
        let run = reader.number()?;
        if run > left || (run == 0 && !is_first) {
            return Err(CodecError::Malformed("invalid run of dots"));
        }
        if is_live && run == context.len() {
            return Err(CodecError::Malformed("non-canonical encoding of live dots"));
        }
        let mut rest = run;
        while rest > 0 {
            let (low, high) = span.expect("the run is within the context");
            let count = rest.min(high - low + 1);
            if is_live {
                (low..low + count).try_for_each(&mut live)?;
            }
            rest -= count;
            span = if count == high - low + 1 { spans.next() } else { Some((low + count, high)) };
        }
        left -= run;
        is_live = !is_live;
        is_first = false;
    }
    drop(spans);
    Ok(context)
}

/// Returns the last field name in `cell`'s path, if `cell` otherwise equals the previous cell,
/// `last`.
fn sibling_field<'a>(last: Option<&Cell>, cell: &'a Cell) -> Option<&'a str> {
    let last = last?;
    let (field, path) = cell.path.split_last()?;
    let (_, last_path) = last.path.split_last()?;
    let is_sibling = (&last.name, last.key_type, last.leaf, last.generation)
        == (&cell.name, cell.key_type, cell.leaf, cell.generation)
        && last_path == path;
    is_sibling.then_some(&**field)
}

fn read_cells(column: &[u8]) -> Result<Vec<Cell>, CodecError> {
    let mut reader = ByteReader::new(column);
    let mut cells: Vec<Cell> = Vec::new();
    while !reader.is_empty() {
        let cell = match (reader.byte()?, cells.last()) {
            (0, last) => {
                let cell = read_cell(&mut reader)?;
                if sibling_field(last, &cell).is_some() {
                    return Err(CodecError::Malformed("non-canonical encoding of a cell"));
                }
                cell
            }
            (1, Some(last)) if !last.path.is_empty() => {
                let mut cell = last.clone();
                cell.path.pop();
                cell.path.push(reader.text()?.into());
                cell
            }
            _ => return Err(CodecError::Malformed("invalid cell")),
        };
        if !cell.is_valid() {
            return Err(CodecError::Malformed("invalid cell"));
        }
        cells.push(cell);
    }
    reject_duplicates(cells)
}

/// Run-length encodes the cell index of each entry, as (kind, length) pairs. In a run of kind 0,
/// each entry refers to the next cell that no earlier entry has used. In a run of kind `n + 1`, all
/// entries refer to cell `n`.
#[derive(Default)]
struct CellRuns {
    out: ByteWriter,
    run: Option<(u64, u64)>,
    used: u32,
}

impl CellRuns {
    fn add(&mut self, cell: u32) {
        let kind = if cell == self.used { 0 } else { u64::from(cell) + 1 };
        self.used = self.used.max(cell + 1);
        match &mut self.run {
            Some((last, count)) if *last == kind => *count += 1,
            _ => {
                self.flush();
                self.run = Some((kind, 1));
            }
        }
    }

    fn flush(&mut self) {
        if let Some((kind, count)) = self.run.take() {
            self.out.number(kind);
            self.out.number(count);
        }
    }

    fn end(mut self) -> ByteWriter {
        self.flush();
        self.out
    }
}

#[derive(Clone)]
struct CellRunReader<'a> {
    reader: ByteReader<'a>,
    /// The current run of cell indices: its kind (see `CellRuns`) and the number of entries left.
    run: Option<(u64, u64)>,
    used: u32,
    cells: usize,
}

impl CellRunReader<'_> {
    fn next(&mut self) -> Result<u32, CodecError> {
        let broken = CodecError::Malformed(
            "a chunk's cells are not listed in the order in which its entries first refer to them",
        );
        let (kind, left) = match self.run {
            Some((kind, left)) if left > 0 => (kind, left),
            last => {
                let (kind, count) = (self.reader.number()?, self.reader.number()?);
                if count == 0 || last.is_some_and(|(last, _)| last == kind) {
                    return Err(broken);
                }
                (kind, count)
            }
        };
        self.run = Some((kind, left - 1));
        if kind == 0 {
            if self.used as usize == self.cells {
                return Err(broken);
            }
            self.used += 1;
            return Ok(self.used - 1);
        }
        if kind > u64::from(self.used) {
            return Err(broken);
        }
        Ok((kind - 1) as u32)
    }

    /// Fails if any run, cell or input is left unused.
    fn end(&self) -> Result<(), CodecError> {
        if self.run.is_some_and(|(_, left)| left > 0) {
            return Err(CodecError::Malformed("a run-length encoded list of cells is longer than the list of entries"));
        }
        if self.used as usize != self.cells {
            return Err(CodecError::Malformed("a chunk lists a cell that none of its entries refers to"));
        }
        self.reader.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::dot::Era;
    use crate::store::{DotRange, Store, Write};
    use crate::values::cell::DataType;

    const ERA: Era = Era(60_000);

    fn writer(random: u128) -> WriterId {
        WriterId(u128::from(ERA.0) << 96 | random)
    }

    /// Builds a chunk in which each writer adds three set elements, the last of which replaces the
    /// first.
    fn chunk(writers: &[WriterId]) -> Chunk {
        let mut store = Store::new();
        for writer in writers {
            let mut write = Write::begin(&mut store, *writer, usize::MAX);
            for element in [b"1", b"2", b"1"] {
                write.replace(&Cell::of_key("set", DataType::OrSet), element).expect("there is room");
            }
            write.commit();
        }
        store.walk_down(DotRange::ALL, None, usize::MAX).next().expect("there is a piece").chunk
    }

    fn round_trip(compact: &CompactDelta) -> CompactDelta {
        let mut out = ByteWriter::new();
        compact.write(ERA, &mut out);
        let bytes = out.into_bytes();
        let read = CompactDelta::read(ERA, &mut ByteReader::new(&bytes)).expect("the encoding is valid");
        assert_eq!(read, *compact);
        read
    }

    #[test]
    fn prefixes_of_known_writers_resolve() {
        let known = [writer(1 << 80), writer(2 << 80)];
        let chunk = chunk(&known);
        let full = CompactDelta::of(chunk.clone(), |_| false);
        let compact = CompactDelta::of(chunk.clone(), |_| true);
        let find = |prefix| known.into_iter().find(|writer| WriterPrefix::of(*writer) == prefix);
        assert_eq!(round_trip(&compact).resolve(find), Some(chunk.clone()));
        assert_eq!(round_trip(&full).resolve(|_| None), Some(chunk.clone()), "full ids need no lookup");
        assert_eq!(round_trip(&compact).resolve(|_| None), None);
        let length = |compact: &CompactDelta| {
            let mut out = ByteWriter::new();
            compact.write(ERA, &mut out);
            out.len()
        };
        assert!(length(&compact) + 2 * 9 - 4 == length(&full), "a prefix saves 9 bytes and the checksum takes 4");
        assert!(length(&full) < chunk.encode().len());
    }

    #[test]
    fn wrongly_resolved_prefix_fails_the_checksum() {
        let intended = writer(1 << 80);
        let other = writer((1 << 80) + 7);
        assert_eq!(WriterPrefix::of(intended), WriterPrefix::of(other));
        let compact = CompactDelta::of(chunk(&[intended]), |_| true);
        assert_eq!(round_trip(&compact).resolve(|_| Some(other)), None);
        assert!(round_trip(&compact).resolve(|_| Some(intended)).is_some());
    }

    #[test]
    fn writers_of_other_eras_round_trip() {
        let old = WriterId(7);
        let new = WriterId(u128::from(ERA.0 + 1) << 96 | 9);
        let chunk = chunk(&[old, new]);
        assert_eq!(round_trip(&CompactDelta::of(chunk.clone(), |_| false)).resolve(|_| None), Some(chunk));
    }
}
