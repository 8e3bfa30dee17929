//! Chunks, the encoding of state deltas. A chunk covers a set of dots and holds the live entries
//! among them. The other dots are removals. Chunks can be joined in any order and any number of
//! times.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use smallvec::SmallVec;

use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::intervals::{DotSet, Intervals};
use crate::structures::codec::{ByteReader, ByteWriter, CodecError};
use crate::values::cell::{Cell, DataType, PATH_MAX_FIELDS};
use crate::values::payload::{self, Payload};

/// The exclusive upper bound on sequence numbers. Set reconciliation encodes them in 36 bits, which
/// is enough because a writer id is used for about an hour at most.
pub const SEQ_END: u64 = 1 << 36;

/// A state delta: a causal context and the live entries within it, grouped by writer.
///
/// Decoding checks these invariants:
///
/// - The parts are sorted by writer, and none is empty.
/// - A part's entries are sorted by sequence number and lie within its context.
/// - The cells are in order of first use, and each is used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    /// The cells that the entries refer to by index.
    pub cells: Vec<Cell>,
    /// The causal context and live entries, split into one part per writer.
    pub parts: Vec<ChunkPart>,
}

/// The part of a chunk for one writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkPart {
    /// The writer of all dots in this part.
    pub writer: WriterId,
    /// The sequence numbers that this part covers, both live and removed.
    pub context: Intervals,
    /// The live entries among the covered dots.
    pub entries: ChunkEntries,
}

/// One writer's entries in a chunk. There is nearly always just one, which is stored inline.
pub type ChunkEntries = SmallVec<ChunkEntry, 1>;

/// A live entry in a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkEntry {
    /// The dot's sequence number.
    pub seq: u64,
    /// The cell's index in the chunk.
    pub cell: u32,
    /// The entry's encoded value.
    pub payload: Payload,
}

impl Chunk {
    /// Returns whether the chunk covers no dots.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns the number of live entries.
    pub fn entry_count(&self) -> usize {
        self.parts.iter().map(|part| part.entries.len()).sum()
    }

    /// Returns the dots of the live entries.
    pub fn live(&self) -> impl Iterator<Item = Dot> + '_ {
        let dot = |writer| move |entry: &ChunkEntry| Dot { writer, seq: Seq(entry.seq) };
        self.parts.iter().flat_map(move |part| part.entries.iter().map(dot(part.writer)))
    }

    /// Drops unused cells and renumbers the rest in order of first use. Call this after removing a
    /// writer's entries from the chunk.
    pub fn put_cells_in_order(&mut self) {
        let mut numbers: BTreeMap<u32, u32> = BTreeMap::new();
        let before = std::mem::take(&mut self.cells);
        for entry in self.parts.iter_mut().flat_map(|part| &mut part.entries) {
            entry.cell = *numbers.entry(entry.cell).or_insert_with_key(|cell| {
                self.cells.push(before[*cell as usize].clone());
                (self.cells.len() - 1) as u32
            });
        }
    }
}

/// The format version, which is the first byte of an encoded chunk.
const FORMAT: u8 = 1;

impl Chunk {
    /// Returns the canonical encoding. It has columns for writers, intervals, cells, sequence
    /// numbers, cell indices and payload lengths, followed by the payloads.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = ByteWriter::new();
        self.write(&mut out);
        out.into_bytes()
    }

    /// Appends the canonical encoding to `out`.
    pub fn write(&self, out: &mut ByteWriter) {
        let payload_bytes = self.parts.iter().flat_map(|part| &part.entries).map(|entry| entry.payload.len()).sum();
        let mut parts = PartsWriter { payloads: ByteWriter::with_capacity(payload_bytes), ..PartsWriter::default() };
        self.parts.iter().for_each(|part| parts.add(part));
        parts.end(&self.cells, out);
    }
}

/// Encodes a chunk incrementally, one writer's part at a time.
#[derive(Default)]
pub struct PartsWriter {
    dots: DotsWriter,
    seqs: ByteWriter,
    numbers: ByteWriter,
    lengths: ByteWriter,
    payloads: ByteWriter,
}

impl PartsWriter {
    /// Appends one writer's causal context and entries.
    pub fn add(&mut self, part: &ChunkPart) {
        self.dots.add(part.writer, &part.context);
        self.seqs.number(part.entries.len() as u64);
        let mut next = 1;
        for entry in &part.entries {
            self.seqs.number(entry.seq - next);
            next = entry.seq + 1;
            self.numbers.number(entry.cell.into());
            self.lengths.number(entry.payload.len() as u64);
            self.payloads.raw(&entry.payload);
        }
    }

    /// Finishes the chunk with the given cells and appends it to `out`.
    pub fn end(self, cells: &[Cell], out: &mut ByteWriter) {
        out.byte(FORMAT);
        // The second byte is reserved and always 0.
        out.byte(0);
        self.dots.end(out);
        let mut column = ByteWriter::with_capacity(cells.iter().map(|cell| cell.name.len() + 2).sum());
        cells.iter().for_each(|cell| write_cell(&mut column, cell));
        [column, self.seqs, self.numbers, self.lengths].into_iter().for_each(|column| out.column(column));
        out.raw(&self.payloads.into_bytes());
    }
}

/// Decodes a chunk incrementally, one writer's part at a time.
#[derive(Clone)]
pub struct ChunkPartReader<'a> {
    dots: DotSetReader<'a>,
    seqs: ByteReader<'a>,
    numbers: ByteReader<'a>,
    payloads: PayloadReader<'a>,
    cells_used: u32,
}

/// Reads the payloads of an encoded chunk in order.
#[derive(Clone)]
pub struct PayloadReader<'a> {
    lengths: ByteReader<'a>,
    /// The concatenated payloads.
    all: ByteReader<'a>,
    /// Whether the payloads were already validated. Validating JSON again would double the decoding
    /// time.
    is_checked: bool,
}

impl<'a> PayloadReader<'a> {
    /// Creates a reader from the column of lengths and the concatenated payloads.
    pub fn of(lengths: ByteReader<'a>, all: ByteReader<'a>) -> Self {
        Self { lengths, all, is_checked: false }
    }

    /// Skips validation of the remaining payloads.
    pub fn trust(&mut self) {
        self.is_checked = true;
    }

    /// Reads the next payload and validates it for the type `leaf`.
    #[inline]
    pub fn read(&mut self, leaf: DataType) -> Result<&'a [u8], CodecError> {
        let length = usize::try_from(self.lengths.number()?).map_err(|_| CodecError::Truncated)?;
        let payload = self.all.take(length)?;
        if !self.is_checked {
            payload::check(leaf, payload)?;
        }
        Ok(payload)
    }

    /// Fails if any lengths or payload bytes are left unread.
    pub fn end(&self) -> Result<(), CodecError> {
        self.lengths.end().and_then(|()| self.all.end())
    }
}

impl<'a> ChunkPartReader<'a> {
    /// Decodes the header of a chunk, and returns its cells and a decoder for its parts.
    pub fn of(bytes: &'a [u8]) -> Result<(Vec<Cell>, Self), CodecError> {
        let mut reader = ByteReader::new(bytes);
        match reader.byte()? {
            FORMAT => {}
            other => return Err(CodecError::Version(other)),
        }
        if reader.byte()? != 0 {
            return Err(CodecError::Malformed("unsupported watermark"));
        }
        let dots = DotSetReader::of(&mut reader)?;
        let cells = read_cells(reader.bytes()?)?;
        let mut column = || reader.bytes().map(ByteReader::new);
        let (seqs, numbers, lengths) = (column()?, column()?, column()?);
        Ok((cells, Self { dots, seqs, numbers, payloads: PayloadReader::of(lengths, reader), cells_used: 0 }))
    }

    /// Returns the number of writers left to decode.
    pub fn count(&self) -> usize {
        self.dots.count()
    }

    /// Skips validation of the remaining payloads, which an earlier pass has checked.
    pub fn trust(&mut self) {
        self.payloads.trust();
    }

    /// Decodes the next writer's data and appends its entries to `entries`, or only validates them
    /// if `entries` is `None`. Returns `None` at the end.
    pub fn walk(
        &mut self,
        cells: &[Cell],
        mut entries: Option<&mut ChunkEntries>,
    ) -> Result<Option<(WriterId, Intervals)>, CodecError> {
        let Some((writer, context)) = self.dots.read()? else { return self.end(cells).map(|()| None) };
        let count = self.seqs.number()?;
        if let Some(entries) = &mut entries {
            // Each entry takes at least one input byte, so a forged count cannot cause a large
            // allocation.
            entries.reserve_exact(count.min(self.payloads.lengths.len() as u64) as usize);
        }
        let mut next = 1;
        for _ in 0..count {
            let seq = self.seqs.number()?.checked_add(next).filter(|seq| *seq < SEQ_END);
            let seq = seq.ok_or(CodecError::Malformed("invalid sequence number"))?;
            next = seq + 1;
            let cell = self.numbers.small()?;
            if cell > self.cells_used || cell as usize >= cells.len() {
                return Err(CodecError::Malformed(
                    "a chunk's cells are not listed in the order in which its entries first refer to them",
                ));
            }
            self.cells_used = self.cells_used.max(cell + 1);
            let payload = self.payloads.read(cells[cell as usize].leaf)?;
            if !context.contains(seq) {
                return Err(CodecError::Malformed("an entry's dot is missing from the chunk's causal context"));
            }
            if let Some(entries) = &mut entries {
                entries.push(ChunkEntry { seq, cell, payload: payload.into() });
            }
        }
        Ok(Some((writer, context)))
    }

    fn end(&self, cells: &[Cell]) -> Result<(), CodecError> {
        if self.cells_used as usize != cells.len() {
            return Err(CodecError::Malformed("a chunk lists a cell that none of its entries refers to"));
        }
        [&self.dots.spans, &self.seqs, &self.numbers].into_iter().try_for_each(ByteReader::end)?;
        self.payloads.end()
    }
}

/// Encodes a set of dots as a column of writers and a column of intervals.
pub fn write_dots<'a>(out: &mut ByteWriter, dots: impl Iterator<Item = (WriterId, &'a Intervals)>) {
    let mut columns = DotsWriter::default();
    dots.for_each(|(writer, intervals)| columns.add(writer, intervals));
    columns.end(out);
}

#[derive(Default)]
struct DotsWriter {
    writers: ByteWriter,
    spans: ByteWriter,
}

impl DotsWriter {
    fn add(&mut self, writer: WriterId, intervals: &Intervals) {
        self.writers.wide(writer.0);
        self.spans.number(intervals.interval_count() as u64);
        write_intervals(&mut self.spans, intervals);
    }

    fn end(self, out: &mut ByteWriter) {
        out.column(self.writers);
        out.column(self.spans);
    }
}

/// Decodes a set of dots. The writers must be in ascending order, and each must have at least one
/// dot.
pub fn read_dot_set(reader: &mut ByteReader<'_>) -> Result<DotSet, CodecError> {
    let mut dots = DotSetReader::of(reader)?;
    let read: Result<DotSet, CodecError> = std::iter::from_fn(|| dots.read().transpose()).collect();
    dots.end()?;
    read
}

/// Decodes a set of dots incrementally, one writer at a time.
#[derive(Clone)]
struct DotSetReader<'a> {
    writers: ByteReader<'a>,
    spans: ByteReader<'a>,
    /// The previous writer, used to check that writers are in ascending order.
    last: Option<WriterId>,
}

impl<'a> DotSetReader<'a> {
    fn of(reader: &mut ByteReader<'a>) -> Result<Self, CodecError> {
        Ok(Self { writers: ByteReader::new(reader.bytes()?), spans: ByteReader::new(reader.bytes()?), last: None })
    }

    /// Returns the number of writers left to decode.
    fn count(&self) -> usize {
        self.writers.len() / size_of::<WriterId>()
    }

    /// Decodes the next writer and its dots, or returns `None` at the end.
    fn read(&mut self) -> Result<Option<(WriterId, Intervals)>, CodecError> {
        if self.writers.is_empty() {
            return Ok(None);
        }
        let writer = WriterId(self.writers.wide()?);
        if self.last.replace(writer).is_some_and(|last| last >= writer) {
            return Err(CodecError::Malformed("a chunk's writer ids are not in ascending order"));
        }
        let count = self.spans.number()?;
        Ok(Some((writer, read_intervals(&mut self.spans, count)?)))
    }

    /// Fails if any intervals are left unread.
    fn end(self) -> Result<(), CodecError> {
        self.spans.end()
    }
}

/// Appends the intervals of one writer's dots. The caller must encode their count.
pub fn write_intervals(out: &mut ByteWriter, intervals: &Intervals) {
    let mut least = 1;
    for (low, high) in intervals.iter() {
        out.number(low - least);
        out.number(high - low);
        // Intervals are never adjacent, so the next one starts at `high + 2` or later.
        least = high + 2;
    }
}

/// Decodes `count` intervals. Fails if `count` is 0.
pub fn read_intervals(reader: &mut ByteReader<'_>, count: u64) -> Result<Intervals, CodecError> {
    if count == 0 {
        return Err(CodecError::Malformed("a writer without dots"));
    }
    let (low, high) = read_interval(reader, 1)?;
    let mut intervals = Intervals::span(low, high);
    let mut last = high;
    for _ in 1..count {
        let (low, high) = read_interval(reader, last + 2)?;
        intervals.insert_span(low, high);
        last = high;
    }
    Ok(intervals)
}

/// Reads an interval that begins at `least` or later.
fn read_interval(reader: &mut ByteReader<'_>, least: u64) -> Result<(u64, u64), CodecError> {
    let low = least.checked_add(reader.number()?);
    let high = low.zip(Some(reader.number()?)).and_then(|(low, more)| low.checked_add(more));
    match (low, high) {
        (Some(low), Some(high)) if high < SEQ_END => Ok((low, high)),
        _ => Err(CodecError::Malformed("invalid interval")),
    }
}

/// Flag set in the byte that encodes the key's type, if the cell holds TTL deadlines. Maps and
/// pairs do not use this flag, because they encode the entry type in a separate byte.
const EXPIRY: u8 = 0x80;
/// Like `EXPIRY`, but for a cell that records the amounts deleted from a counter.
const BASELINE: u8 = 0x40;
/// Like `EXPIRY`, but for a cell whose entries cancel duplicate increments from retried requests.
const REPEAT: u8 = EXPIRY | BASELINE;

/// Like `EXPIRY`, but for a cell with records about folded writers.
const FOLD: u8 = 0x20;

/// Tag byte that precedes a cell's `generation` field. Both are omitted if the field is 0. The tag
/// cannot be mistaken for a data type, since no type has the number 0.
const GENERATION: u8 = 0;

/// Appends the encoding of a cell.
pub fn write_cell(out: &mut ByteWriter, cell: &Cell) {
    if cell.generation > 0 {
        out.byte(GENERATION);
        out.number(cell.generation);
    }
    let mark = match cell.leaf {
        DataType::Expiry if !cell.key_type.has_fields() => EXPIRY,
        DataType::Baseline if !cell.key_type.has_fields() => BASELINE,
        DataType::Repeat if !cell.key_type.has_fields() => REPEAT,
        DataType::Fold if !cell.key_type.has_fields() => FOLD,
        _ => 0,
    };
    out.byte(cell.key_type as u8 | mark);
    out.text(&cell.name);
    if cell.key_type.has_fields() {
        out.number(cell.path.len() as u64);
        cell.path.iter().for_each(|field| out.text(field));
        out.byte(cell.leaf as u8);
    }
}

fn read_cells(column: &[u8]) -> Result<Vec<Cell>, CodecError> {
    let mut reader = ByteReader::new(column);
    let mut cells = Vec::new();
    while !reader.is_empty() {
        cells.push(read_cell(&mut reader)?);
    }
    reject_duplicates(cells)
}

/// Returns `cells` unchanged, or an error if it contains a duplicate.
pub fn reject_duplicates(cells: Vec<Cell>) -> Result<Vec<Cell>, CodecError> {
    let is_unique = cells.iter().collect::<BTreeSet<_>>().len() == cells.len();
    if is_unique { Ok(cells) } else { Err(CodecError::Malformed("duplicate cell")) }
}

/// Decodes and validates a cell.
pub fn read_cell(reader: &mut ByteReader<'_>) -> Result<Cell, CodecError> {
    let (generation, number) = match reader.byte()? {
        GENERATION => match reader.number()? {
            0 => return Err(CodecError::Malformed("invalid cell generation")),
            generation => (generation, reader.byte()?),
        },
        number => (0, number),
    };
    let key_type = type_of(number & !(EXPIRY | BASELINE | FOLD))?;
    let name: Rc<str> = reader.text()?.into();
    let mut leaf = match number & (EXPIRY | BASELINE | FOLD) {
        0 => key_type,
        EXPIRY if !key_type.has_fields() => DataType::Expiry,
        BASELINE if !key_type.has_fields() => DataType::Baseline,
        FOLD if !key_type.has_fields() => DataType::Fold,
        REPEAT if !key_type.has_fields() => DataType::Repeat,
        _ => return Err(CodecError::Malformed("invalid cell")),
    };
    let mut path = Vec::new();
    if key_type.has_fields() {
        let fields = reader.small()? as usize;
        if fields > PATH_MAX_FIELDS {
            return Err(CodecError::Malformed("a path into a nested map has too many fields"));
        }
        for _ in 0..fields {
            path.push(reader.text()?.into());
        }
        leaf = type_of(reader.byte()?)?;
    }
    let cell = Cell { name, key_type, path, leaf, generation };
    if cell.is_valid() { Ok(cell) } else { Err(CodecError::Malformed("invalid cell")) }
}

fn type_of(number: u8) -> Result<DataType, CodecError> {
    DataType::from_number(number).ok_or(CodecError::Malformed("unsupported data type"))
}

/// An upper bound on the fixed overhead of an encoded chunk, in bytes.
pub const CHUNK_BYTES: usize = 32;
/// An upper bound on the overhead of each writer's part in an encoded chunk, in bytes.
pub const PART_BYTES: usize = 24;
/// The bytes budgeted for each interval in an encoded chunk. An interval is encoded as a gap and a
/// length, which are nearly always below 2^16 and take at most 3 bytes each. Larger numbers are
/// safe too, because a frame may exceed its target size by a margin.
pub const INTERVAL_BYTES: usize = 6;

/// Returns an upper bound on the encoded size of an entry. If the entry is the first in its cell,
/// pass the cell as `first_of` to include its size.
pub fn entry_wire_bytes(first_of: Option<&Cell>, payload_bytes: usize) -> usize {
    // 3 bytes for the sequence number, 3 for the cell index and 5 for the length. A cell adds 8 for
    // its types and lengths.
    payload_bytes + 11 + first_of.map_or(0, |cell| cell.text_bytes() + 8)
}
