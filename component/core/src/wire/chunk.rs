//! Chunks: deltas of a state. A chunk covers a set of dots and has the live entries among them; the entries of the
//! other dots are removed. Chunks can be joined in any order, any number of times.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use smallvec::SmallVec;

use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::intervals::{DotSet, Intervals};
use crate::structures::codec::{CodecError, Reader, Writer};
use crate::values::cell::{Cell, DataType, PATH_MAX_FIELDS};
use crate::values::payload::{self, Payload};

/// The bound of sequence numbers: a writer is used for little more than an hour, and sketches have 36 bits for them.
pub const SEQ_END: u64 = 1 << 36;

/// A chunk.
///
/// Invariant, which decoding checks: the parts ascend by writer; no part is empty; a part's entries ascend by sequence
/// number and are within its context; the cells stand in the order of their first use, and each is used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    /// The cells of the entries.
    pub cells: Vec<Cell>,
    /// The parts, one for each writer.
    pub parts: Vec<ChunkPart>,
}

/// The part of a chunk for one writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkPart {
    /// Whose dots.
    pub writer: WriterId,
    /// The dots that it covers.
    pub context: Intervals,
    /// Those of them that are live.
    pub entries: ChunkEntries,
}

/// The entries of a part. Nearly always there is one, which takes no heap memory.
pub type ChunkEntries = SmallVec<[ChunkEntry; 1]>;

/// A live entry in a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkEntry {
    /// The dot's sequence number.
    pub seq: u64,
    /// The cell's index in the chunk.
    pub cell: u32,
    /// The bytes.
    pub payload: Payload,
}

impl Chunk {
    /// Whether it covers no dot.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// How many live entries it brings: the *elements* of Enes et al. (ICDE 2019).
    pub fn entry_count(&self) -> usize {
        self.parts.iter().map(|part| part.entries.len()).sum()
    }

    /// The dots of its live entries.
    pub fn live(&self) -> impl Iterator<Item = Dot> + '_ {
        let dot = |writer| move |entry: &ChunkEntry| Dot { writer, seq: Seq(entry.seq) };
        self.parts.iter().flat_map(move |part| part.entries.iter().map(dot(part.writer)))
    }

    /// Restores the invariant about cells after parts were removed.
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

/// The first byte of an encoded chunk.
const FORMAT: u8 = 1;

impl Chunk {
    /// The canonical encoding: columns of writers and intervals, cells, sequence numbers, cell numbers, lengths; then
    /// the payloads, to the end.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new();
        self.write(&mut out);
        out.into_bytes()
    }

    /// Appends the same.
    pub fn write(&self, out: &mut Writer) {
        let mut parts = PartsWriter::default();
        self.parts.iter().for_each(|part| parts.add(part));
        parts.end(&self.cells, out);
    }
}

/// Encodes a chunk, part by part.
#[derive(Default)]
pub struct PartsWriter {
    dots: DotsWriter,
    seqs: Writer,
    numbers: Writer,
    lengths: Writer,
    payloads: Writer,
}

impl PartsWriter {
    /// Appends a part.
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

    /// Appends the chunk of these cells and all parts to `out`.
    pub fn end(self, cells: &[Cell], out: &mut Writer) {
        out.byte(FORMAT);
        // Reserved.
        out.byte(0);
        self.dots.end(out);
        let mut column = Writer::new();
        cells.iter().for_each(|cell| write_cell(&mut column, cell));
        [column, self.seqs, self.numbers, self.lengths].into_iter().for_each(|column| out.column(column));
        out.raw(&self.payloads.into_bytes());
    }
}

/// Walks an encoded chunk, part by part.
#[derive(Clone)]
pub struct Parts<'a> {
    dots: Dots<'a>,
    seqs: Reader<'a>,
    numbers: Reader<'a>,
    payloads: Payloads<'a>,
    cells_used: u32,
}

/// Walks the payloads of an encoded chunk.
#[derive(Clone)]
pub struct Payloads<'a> {
    lengths: Reader<'a>,
    /// One behind the other.
    all: Reader<'a>,
    /// Whether they were checked before: to check JSON again would take as long as all else.
    is_checked: bool,
}

impl<'a> Payloads<'a> {
    /// Of these lengths.
    pub fn of(lengths: Reader<'a>, all: Reader<'a>) -> Self {
        Self { lengths, all, is_checked: false }
    }

    /// Skips the checks of the rest.
    pub fn trust(&mut self) {
        self.is_checked = true;
    }

    /// The next one, of an entry of this type.
    #[inline]
    pub fn read(&mut self, leaf: DataType) -> Result<&'a [u8], CodecError> {
        let length = usize::try_from(self.lengths.number()?).map_err(|_| CodecError::Short)?;
        let payload = self.all.take(length)?;
        if !self.is_checked {
            payload::check(leaf, payload)?;
        }
        Ok(payload)
    }

    /// Ends the reading; an error if something is left.
    pub fn end(&self) -> Result<(), CodecError> {
        self.lengths.end().and_then(|()| self.all.end())
    }
}

impl<'a> Parts<'a> {
    /// Reads what precedes the parts. Gives the cells as well.
    pub fn of(bytes: &'a [u8]) -> Result<(Vec<Cell>, Self), CodecError> {
        let mut reader = Reader::new(bytes);
        match reader.byte()? {
            FORMAT => {}
            other => return Err(CodecError::Version(other)),
        }
        if reader.byte()? != 0 {
            return Err(CodecError::Broken("unsupported watermark"));
        }
        let dots = Dots::of(&mut reader)?;
        let cells = read_cells(reader.bytes()?)?;
        let mut column = || reader.bytes().map(Reader::new);
        let (seqs, numbers, lengths) = (column()?, column()?, column()?);
        Ok((cells, Self { dots, seqs, numbers, payloads: Payloads::of(lengths, reader), cells_used: 0 }))
    }

    /// How many parts are left.
    pub fn count(&self) -> usize {
        self.dots.count()
    }

    /// Skips the checks of the rest, which was read before.
    pub fn trust(&mut self) {
        self.payloads.trust();
    }

    /// The next part of a chunk with these cells, with its entries appended there; `None` at the end. Without `entries` they are
    /// only checked.
    pub fn walk(
        &mut self,
        cells: &[Cell],
        mut entries: Option<&mut ChunkEntries>,
    ) -> Result<Option<(WriterId, Intervals)>, CodecError> {
        let Some((writer, context)) = self.dots.read()? else { return self.end(cells).map(|()| None) };
        let count = self.seqs.number()?;
        if let Some(entries) = &mut entries {
            // Each takes at least one byte, so no count makes this allocate more than the input justifies.
            entries.reserve_exact(count.min(self.payloads.lengths.len() as u64) as usize);
        }
        let mut next = 1;
        for _ in 0..count {
            let seq = self.seqs.number()?.checked_add(next).filter(|seq| *seq < SEQ_END);
            let seq = seq.ok_or(CodecError::Broken("invalid sequence number"))?;
            next = seq + 1;
            let cell = self.numbers.small()?;
            if cell > self.cells_used || cell as usize >= cells.len() {
                return Err(CodecError::Broken("cells are not in order of first use"));
            }
            self.cells_used = self.cells_used.max(cell + 1);
            let payload = self.payloads.read(cells[cell as usize].leaf)?;
            if !context.contains(seq) {
                return Err(CodecError::Broken("an entry is not in its causal context"));
            }
            if let Some(entries) = &mut entries {
                entries.push(ChunkEntry { seq, cell, payload: payload.into() });
            }
        }
        Ok(Some((writer, context)))
    }

    fn end(&self, cells: &[Cell]) -> Result<(), CodecError> {
        if self.cells_used as usize != cells.len() {
            return Err(CodecError::Broken("a cell is not used"));
        }
        [&self.dots.spans, &self.seqs, &self.numbers].into_iter().try_for_each(Reader::end)?;
        self.payloads.end()
    }
}

/// Appends a set of dots: a column of writers and one of intervals.
pub fn write_dots<'a>(out: &mut Writer, dots: impl Iterator<Item = (WriterId, &'a Intervals)>) {
    let mut columns = DotsWriter::default();
    dots.for_each(|(writer, intervals)| columns.add(writer, intervals));
    columns.end(out);
}

#[derive(Default)]
struct DotsWriter {
    writers: Writer,
    spans: Writer,
}

impl DotsWriter {
    fn add(&mut self, writer: WriterId, intervals: &Intervals) {
        self.writers.wide(writer.0);
        self.spans.number(intervals.interval_count() as u64);
        write_intervals(&mut self.spans, intervals);
    }

    fn end(self, out: &mut Writer) {
        out.column(self.writers);
        out.column(self.spans);
    }
}

/// Reads a set of dots: writers ascending, none with an empty set.
pub fn read_dot_set(reader: &mut Reader<'_>) -> Result<DotSet, CodecError> {
    let mut dots = Dots::of(reader)?;
    let read: Result<DotSet, CodecError> = std::iter::from_fn(|| dots.read().transpose()).collect();
    dots.end()?;
    read
}

/// Walks a set of dots, writer by writer.
#[derive(Clone)]
struct Dots<'a> {
    writers: Reader<'a>,
    spans: Reader<'a>,
    /// The writer before.
    last: Option<WriterId>,
}

impl<'a> Dots<'a> {
    fn of(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        Ok(Self { writers: Reader::new(reader.bytes()?), spans: Reader::new(reader.bytes()?), last: None })
    }

    /// How many writers are to come.
    fn count(&self) -> usize {
        self.writers.len() / size_of::<WriterId>()
    }

    /// The next writer with its dots.
    fn read(&mut self) -> Result<Option<(WriterId, Intervals)>, CodecError> {
        if self.writers.is_empty() {
            return Ok(None);
        }
        let writer = WriterId(self.writers.wide()?);
        if self.last.replace(writer).is_some_and(|last| last >= writer) {
            return Err(CodecError::Broken("writers are not in ascending order"));
        }
        let count = self.spans.number()?;
        Ok(Some((writer, read_intervals(&mut self.spans, count)?)))
    }

    /// Ends the reading; an error if something is left.
    fn end(self) -> Result<(), CodecError> {
        self.spans.end()
    }
}

/// Appends the intervals of one writer's dots; their number is the caller's to write.
pub fn write_intervals(out: &mut Writer, intervals: &Intervals) {
    let mut least = 1;
    for (low, high) in intervals.iter() {
        out.number(low - least);
        out.number(high - low);
        // Intervals do not touch, so the next begins two higher at least.
        least = high + 2;
    }
}

/// Reads so many intervals; none is refused.
pub fn read_intervals(reader: &mut Reader<'_>, count: u64) -> Result<Intervals, CodecError> {
    if count == 0 {
        return Err(CodecError::Broken("a writer without dots"));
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
fn read_interval(reader: &mut Reader<'_>, least: u64) -> Result<(u64, u64), CodecError> {
    let low = least.checked_add(reader.number()?);
    let high = low.zip(Some(reader.number()?)).and_then(|(low, more)| low.checked_add(more));
    match (low, high) {
        (Some(low), Some(high)) if high < SEQ_END => Ok((low, high)),
        _ => Err(CodecError::Broken("invalid interval")),
    }
}

/// Marks the type of a key, other than a map, whose cell says when its entries end.
const EXPIRY: u8 = 0x80;
/// The same for a cell with baselines.
const BASELINE: u8 = 0x40;
/// The same for a cell with repeats.
const REPEAT: u8 = EXPIRY | BASELINE;

/// The same for a cell of folding.
const FOLD: u8 = 0x20;

/// Precedes the generation of a cell, unless that is 0. No type has this number.
const GENERATION: u8 = 0;

/// Appends a cell.
pub fn write_cell(out: &mut Writer, cell: &Cell) {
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
    let mut reader = Reader::new(column);
    let mut cells = Vec::new();
    while !reader.is_empty() {
        cells.push(read_cell(&mut reader)?);
    }
    all_different(cells)
}

/// Refuses a cell that is there twice.
pub fn all_different(cells: Vec<Cell>) -> Result<Vec<Cell>, CodecError> {
    let is_right = cells.iter().collect::<BTreeSet<_>>().len() == cells.len();
    if is_right { Ok(cells) } else { Err(CodecError::Broken("duplicate cell")) }
}

/// Reads a cell.
pub fn read_cell(reader: &mut Reader<'_>) -> Result<Cell, CodecError> {
    let (generation, number) = match reader.byte()? {
        GENERATION => match reader.number()? {
            0 => return Err(CodecError::Broken("invalid cell generation")),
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
        _ => return Err(CodecError::Broken("invalid cell")),
    };
    let mut path = Vec::new();
    if key_type.has_fields() {
        let fields = reader.small()? as usize;
        if fields > PATH_MAX_FIELDS {
            return Err(CodecError::Broken("a path is too long"));
        }
        for _ in 0..fields {
            path.push(reader.text()?.into());
        }
        leaf = type_of(reader.byte()?)?;
    }
    let cell = Cell { name, key_type, path, leaf, generation };
    if cell.is_valid() { Ok(cell) } else { Err(CodecError::Broken("invalid cell")) }
}

fn type_of(number: u8) -> Result<DataType, CodecError> {
    DataType::from_number(number).ok_or(CodecError::Broken("unsupported data type"))
}

/// Upper bounds for the bytes of an encoded chunk's parts: what every chunk has, a writer's part, an interval.
pub const CHUNK_BYTES: usize = 32;
/// See [`CHUNK_BYTES`].
pub const PART_BYTES: usize = 24;
/// See [`CHUNK_BYTES`]. Numbers up to 2^16 take 3 bytes, which nearly all are; those that are not have room in the slack
/// that frames have beyond what they are filled to.
pub const INTERVAL_BYTES: usize = 6;

/// An upper bound for the bytes that an entry takes in an encoded chunk; with the cell's, if it is the cell's first.
pub fn entry_wire_bytes(first_of: Option<&Cell>, payload_bytes: usize) -> usize {
    // Sequence number 3, cell number 3, length 5, and for a cell: types, lengths.
    payload_bytes + 11 + first_of.map_or(0, |cell| cell.text_bytes() + 8)
}
