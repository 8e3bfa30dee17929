//! Tallies: the latest counts of many writers, a few bits each, for replicas that know these writers. Most of a
//! combined frame is a tally where many replicas count.
//!
//! A writer is identified by the shortest head of its id that is unique among the writers that the sender knows. The
//! receiver may know others, so a check over the full ids shows whether all were resolved correctly. Heads ascend, and
//! their differences are encoded.

use std::collections::BTreeSet;
use std::rc::Rc;

use crate::ids::dot::{Era, WriterId};
use crate::structures::codec::{CodecError, Reader, Writer};
use crate::structures::rice::{BitReader, BitWriter, Column};
use crate::values::cell::{Cell, DataType};
use crate::values::payload::total;
use crate::wire::chunk::{Chunk, ChunkPart, read_cell, write_cell};

/// The latest counts of many writers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The counters, at most [`CELLS_MAX`].
    pub cells: Vec<Cell>,
    /// The writers, by the length of their heads.
    pub groups: Vec<Group>,
}

/// Writers with heads of the same length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Their era.
    pub era: Era,
    /// The length of a head in bits: 1 to 32.
    pub head_bits: u8,
    /// Whether a count covers also the dots between its two, as removed.
    pub is_whole: bool,
    /// Over the full ids; see [`check_of`].
    pub check: u32,
    /// The first random bits of each id, strictly ascending.
    pub heads: Vec<u32>,
    /// Their counts.
    pub counts: Vec<Count>,
    columns: Columns,
}

/// The newest entry of a writer in a counter. Small, since a frame may have very many.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// The total of the writer.
    pub total: i32,
    /// The sequence number of the entry.
    pub seq: u16,
    /// The distance to the sequence number of the entry that it replaces; 0: none.
    pub reach: u8,
    /// The counter's index in the tally.
    pub cell: u8,
}

/// The most counters of a tally.
pub const CELLS_MAX: usize = 1 << u8::BITS;
/// Fewer writers than this stay in the chunk: a group takes some 25 bytes besides them.
const GROUP_MIN: usize = 2;

/// The most bytes of a count: 32 bits of step and total each, 16 of sequence number, 8 of the rest each, and a little more of each.
pub const COUNT_BYTES: usize = 13;

/// The encodings of the columns of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Columns {
    step: Column,
    seq: Column,
    ahead: Column,
    reach: Column,
    cell: Column,
}

/// The first bits of an id's random part.
pub fn head_of(writer: WriterId, bits: u8) -> u32 {
    (writer.0 >> 64) as u32 >> (u32::BITS - u32::from(bits))
}

/// Adds a writer to the check of a group: the sum of the last bits of the ids.
pub fn check_of(others: u32, writer: WriterId) -> u32 {
    others.wrapping_add(writer.0 as u32)
}

impl Count {
    /// The first and the last sequence number that it covers.
    pub fn span(self) -> (u64, u64) {
        (u64::from(self.seq) - u64::from(self.reach), self.seq.into())
    }

    /// The difference between total and sequence number, modulo 2^32. It is the same for all writers that count one
    /// thing in steps of one.
    fn ahead(&self) -> u32 {
        (self.total as u32).wrapping_sub(self.seq.into())
    }
}

/// A part of a chunk that fits a tally, and the least length of the head.
struct Told {
    writer: WriterId,
    bits: u8,
    is_whole: bool,
    count: Count,
}

impl Tally {
    /// Whether it has no count.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// How many live entries it brings.
    pub fn entry_count(&self) -> usize {
        self.groups.iter().map(|group| group.counts.len()).sum()
    }

    /// Moves what fits a tally out of a chunk. `head_bits` gives the length of the head that makes a writer unique in
    /// its era; `None`: it stays in the chunk.
    pub fn take(chunk: &mut Chunk, head_bits: impl Fn(WriterId) -> Option<u32>) -> Self {
        let mut cells: Vec<u32> = Vec::new();
        let mut told = Vec::new();
        for (at, part) in chunk.parts.iter().enumerate() {
            if let Some((is_whole, cell, count)) = count_of(chunk, part)
                && let Some(bits @ 1..=u32::BITS) = head_bits(part.writer)
            {
                // The first counters, as many as fit.
                let number = cells.iter().position(|other| *other == cell).unwrap_or(cells.len());
                let Ok(number) = u8::try_from(number) else { continue };
                if usize::from(number) == cells.len() {
                    cells.push(cell);
                }
                let count = Count { cell: number, ..count };
                told.push((at, Told { writer: part.writer, bits: bits as u8, is_whole, count }));
            }
        }
        let mut tally = Self::default();
        let mut taken = BTreeSet::new();
        told.sort_by_key(|(_, told)| (told.is_whole, told.writer));
        for alike in told.chunk_by(|(_, a), (_, b)| (a.is_whole, a.writer.era()) == (b.is_whole, b.writer.era())) {
            let mut rest: Vec<&(usize, Told)> = alike.iter().collect();
            while rest.len() >= GROUP_MIN {
                let bits = cheapest_bits(&rest);
                let (now, later): (Vec<_>, Vec<_>) = rest.into_iter().partition(|(_, told)| told.bits <= bits);
                rest = later;
                let group = Group::of(bits, now.iter().map(|(_, told)| told));
                if group.counts.len() <= counts_max(group.bits().len()) {
                    taken.extend(now.iter().map(|(at, _)| *at));
                    tally.groups.push(group);
                }
            }
        }
        if !taken.is_empty() {
            tally.cells = cells.iter().map(|cell| chunk.cells[*cell as usize].clone()).collect();
            let mut at = 0..;
            chunk.parts.retain(|_| !taken.contains(&at.next().expect("it has no end")));
            chunk.put_cells_in_order();
        }
        tally
    }

    /// Appends what [`Self::read`] reads.
    pub fn write(&self, out: &mut Writer) {
        if self.is_empty() {
            return;
        }
        let (mut cells, mut last) = (Writer::new(), "");
        for cell in &self.cells {
            let alike = alike(last, &cell.name);
            cells.number(alike as u64);
            write_cell(&mut cells, &Cell { name: cell.name[alike..].into(), ..cell.clone() });
            last = &cell.name;
        }
        out.column(cells);
        self.groups.iter().for_each(|group| group.write(out));
    }

    /// Reads to the end; whatever breaks a bound is refused.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        if reader.is_empty() {
            return Ok(Self::default());
        }
        let mut column = Reader::new(reader.bytes()?);
        let mut cells: Vec<Cell> = Vec::new();
        while !column.is_empty() {
            let last = cells.last().map_or("", |last| &last.name);
            let shared = usize::try_from(column.number()?).ok().and_then(|shared| last.get(..shared));
            let rest = read_cell(&mut column)?;
            let name: Rc<str> = shared.map(|shared| [shared, &rest.name].concat()).unwrap_or_default().into();
            let is_right = shared.is_some_and(|shared| alike(last, &name) == shared.len());
            let cell = Cell { name, ..rest };
            if !is_right || !cell.is_valid() {
                return Err(CodecError::Broken("invalid counter name"));
            }
            cells.push(cell);
        }
        let is_right = cells.len() <= CELLS_MAX && cells.iter().all(|cell| cell.leaf.is_counter());
        if !is_right || cells.iter().collect::<BTreeSet<_>>().len() != cells.len() {
            return Err(CodecError::Broken("invalid counters in a packed counter delta"));
        }
        let mut groups = vec![Group::read(reader, &cells)?];
        while !reader.is_empty() {
            groups.push(Group::read(reader, &cells)?);
        }
        Ok(Self { cells, groups })
    }
}

/// The length of the common prefix of two names, in bytes. At least one character of the name is left.
fn alike(last: &str, name: &str) -> usize {
    let pairs = name.char_indices().zip(last.chars());
    let own = pairs.take_while(|((_, a), b)| a == b).map(|((at, a), _)| at + a.len_utf8()).last().unwrap_or(0);
    own.min(name.char_indices().next_back().map_or(0, |(at, _)| at))
}

/// Whether a part of a chunk fits a tally.
pub fn can_tell(chunk: &Chunk, part: &ChunkPart) -> bool {
    count_of(chunk, part).is_some()
}

/// The count in a part, if it is a single one: whether it covers all dots in its span, the number of its cell in the
/// chunk, and the count itself, yet without writer and counter.
fn count_of(chunk: &Chunk, part: &ChunkPart) -> Option<(bool, u32, Count)> {
    let [entry] = &part.entries[..] else { return None };
    let leaf = chunk.cells[entry.cell as usize].leaf;
    if !leaf.is_counter() || entry.seq != part.context.max() {
        return None;
    }
    let mut spans = part.context.iter();
    let (is_whole, first) = match (spans.next()?, spans.next(), spans.next()) {
        ((first, _), None, None) => (true, first),
        ((first, last), Some((next, _)), None) if first == last && next == entry.seq => (false, first),
        _ => return None,
    };
    let total = i32::try_from(total::amount(leaf, &entry.payload)).ok()?;
    let seq = u16::try_from(entry.seq).ok()?;
    let reach = u8::try_from(entry.seq - first).ok()?;
    // Adjacent dots have a single encoding.
    Some((is_whole && reach > 1, entry.cell, Count { total, seq, reach, ..Count::default() }))
}

/// The best length of heads for most of these writers; the others form another group.
fn cheapest_bits(told: &[&(usize, Told)]) -> u8 {
    let mut of_bits = [0_usize; u32::BITS as usize + 1];
    told.iter().for_each(|(_, told)| of_bits[usize::from(told.bits)] += 1);
    let mut named = 0;
    let cost = |(bits, count): (usize, &usize)| {
        named += count;
        let others = told.len() - named;
        // Estimated bits: twice as many for each of the others, and the size of another group.
        (named * bits + if others > 0 { others * 48 + 200 } else { 0 }, bits)
    };
    let (_, bits) = of_bits.iter().enumerate().map(cost).skip(1).min().expect("there are lengths");
    bits as u8
}

impl Group {
    /// `told` ascends by writer.
    fn of<'a>(head_bits: u8, told: impl Iterator<Item = &'a Told> + Clone) -> Self {
        let first = told.clone().next().expect("no group is empty");
        let (era, is_whole) = (first.writer.era(), first.is_whole);
        let check = told.clone().map(|told| told.writer).fold(0, check_of);
        let heads: Vec<u32> = told.clone().map(|told| head_of(told.writer, head_bits)).collect();
        let counts: Vec<Count> = told.map(|told| told.count).collect();
        let column = |of: fn(&Count) -> u32| Column::of(&mut counts.iter().map(of).collect::<Vec<u32>>());
        let columns = Columns {
            step: Column::of(&mut steps(&heads).collect::<Vec<u32>>()),
            seq: column(|count| count.seq.into()),
            ahead: column(Count::ahead),
            reach: column(|count| count.reach.into()),
            cell: column(|count| count.cell.into()),
        };
        Self { era, head_bits, is_whole, check, heads, counts, columns }
    }

    fn write(&self, out: &mut Writer) {
        out.number(self.era.0.into());
        out.byte(self.head_bits);
        out.flag(self.is_whole);
        out.raw(&self.check.to_be_bytes());
        out.number(self.counts.len() as u64);
        let Columns { step, seq, ahead, reach, cell } = self.columns;
        [step, seq, ahead, reach, cell].into_iter().for_each(|column| column.write(out));
        out.bytes(&self.bits());
    }

    fn bits(&self) -> Vec<u8> {
        let Columns { step, seq, ahead, reach, cell } = self.columns;
        let mut bits = BitWriter::default();
        let counts = || self.counts.iter();
        bits.column(step, steps(&self.heads));
        bits.column(seq, counts().map(|count| count.seq.into()));
        bits.column(ahead, counts().map(Count::ahead));
        bits.column(reach, counts().map(|count| count.reach.into()));
        bits.column(cell, counts().map(|count| count.cell.into()));
        bits.into_bytes()
    }

    /// The counts, in runs of the same counter.
    pub fn by_cell(&self) -> impl Iterator<Item = &[Count]> {
        // Nearly always there is one counter, which the column shows.
        let of_one = self.columns.cell.only().map(|_| &self.counts[..]);
        let others = if of_one.is_some() { &[] } else { &self.counts[..] };
        of_one.into_iter().chain(others.chunk_by(|a, b| a.cell == b.cell))
    }

    fn read(reader: &mut Reader<'_>, cells: &[Cell]) -> Result<Self, CodecError> {
        let era = Era(reader.small()?);
        let (head_bits, is_whole) = (reader.byte()?, reader.flag()?);
        if !(1..=32).contains(&head_bits) {
            return Err(CodecError::Broken("invalid writer prefixes in a packed counter delta"));
        }
        let check = u32::from_be_bytes(reader.take(4)?.try_into().expect("4 bytes were taken"));
        let count = reader.number()?;
        let mut column = || Column::read(reader);
        let columns = Columns { step: column()?, seq: column()?, ahead: column()?, reach: column()?, cell: column()? };
        let bytes = reader.bytes()?;
        let count = usize::try_from(count).ok().filter(|count| (1..=counts_max(bytes.len())).contains(count));
        let count = count.ok_or(CodecError::Broken("invalid length of a packed counter delta"))?;
        // Constant columns, as the last two nearly always are, are filled in first. The casts hold, or nothing of this is used.
        let [reach, cell] = [columns.reach, columns.cell].map(|column| column.only().unwrap_or_default() as u8);
        let (mut heads, mut counts) = (vec![0; count], vec![Count { reach, cell, ..Count::default() }; count]);
        let mut bits = BitReader::new(bytes);
        // Sums of 32-bit numbers do not overflow 64 bits, so the last head shows whether all are in bounds.
        let end = bits.column(columns.step, &mut heads, 0_u64, |next, head, step| {
            let this = next + u64::from(step);
            // The cast holds, or nothing of this is used.
            *head = this as u32;
            this + 1
        });
        // Each accumulator below shows whether any row is out of bounds.
        let (dots, least) = bits.column(columns.seq, &mut counts, (0, u32::MAX), |(dots, least), count, seq| {
            count.seq = seq as u16;
            (dots | seq, least.min(seq))
        });
        let signs = bits.column(columns.ahead, &mut counts, 0, |signs, count, ahead| {
            count.total = ahead.wrapping_add(count.seq.into()) as i32;
            signs | count.total
        });
        let is_within = |reach, seq| reach < seq && reach <= u8::MAX.into();
        let are_within = match columns.reach.only() {
            Some(reach) => is_within(reach, least),
            None => bits.column(columns.reach, &mut counts, true, |are_within, count, reach| {
                count.reach = reach as u8;
                are_within & is_within(reach, count.seq.into())
            }),
        };
        let last_cell = columns.cell.only().unwrap_or_else(|| {
            bits.column(columns.cell, &mut counts, 0, |last, count, cell| {
                count.cell = cell as u8;
                cell.max(last)
            })
        });
        bits.end()?;
        // Only a `pncounter` has negative totals.
        let can_be = |count: &Count| count.total >= 0 || cells[usize::from(count.cell)].leaf != DataType::GCounter;
        let is_right = end <= 1 << head_bits
            && dots <= u16::MAX.into()
            && are_within
            && (last_cell as usize) < cells.len()
            && (signs >= 0 || counts.iter().all(can_be));
        if !is_right {
            return Err(CodecError::Broken("invalid count"));
        }
        Ok(Self { era, head_bits, is_whole, check, heads, counts, columns })
    }
}

/// The most counts accepted in so many bytes: two bits each, and some more. Ids are random, so real counts take more; a
/// frame with less is hostile, and would make its receiver allocate.
fn counts_max(bytes: usize) -> usize {
    4 * bytes + 64
}

/// The gaps between ascending heads.
fn steps(heads: &[u32]) -> impl Iterator<Item = u32> + '_ {
    let mut next = 0_u32;
    heads.iter().map(move |head| {
        let step = head - next;
        next = head.wrapping_add(1);
        step
    })
}
