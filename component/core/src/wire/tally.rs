//! Packed counter deltas: the latest counter totals of many writers at a few bits each, for
//! receivers that already know the writers. They make up most of a combined frame when many
//! replicas increment counters.
//!
//! A writer is identified by the shortest prefix of its id that is unique among the writers that
//! the sender knows. The receiver may know other writers, so a checksum over the full ids verifies
//! the resolution. Prefixes are sorted and delta-encoded.

use std::collections::BTreeSet;
use std::rc::Rc;

use crate::ids::dot::{Era, WriterId};
use crate::structures::codec::{CodecError, Reader, Writer};
use crate::structures::rice::{BitReader, BitWriter, Column};
use crate::values::cell::{Cell, DataType};
use crate::values::payload::total;
use crate::wire::chunk::{Chunk, ChunkPart, read_cell, write_cell};

/// A packed counter delta, which holds the latest counter totals of many writers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The counter cells that the totals refer to, at most [`CELLS_MAX`].
    pub cells: Vec<Cell>,
    /// The totals, grouped by the era and prefix length of their writers.
    pub groups: Vec<Group>,
}

/// The totals of writers that share an era and a prefix length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The era of all writers in the group.
    pub era: Era,
    /// The length of each writer prefix in bits, from 1 to 32.
    pub head_bits: u8,
    /// Whether each total also removes all dots between the entry that it replaces and its own.
    pub is_whole: bool,
    /// The checksum over the full writer ids. See [`check_of`].
    pub check: u32,
    /// The leading random bits of each writer id, in strictly ascending order.
    pub heads: Vec<u32>,
    /// The total of each writer, in the order of `prefixes`.
    pub counts: Vec<Count>,
    columns: Columns,
}

/// A writer's newest entry in a counter. The fields are narrow because a frame may hold very many.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// The writer's total in the counter.
    pub total: i32,
    /// The sequence number of the entry.
    pub seq: u16,
    /// The distance back to the sequence number of the replaced entry, or 0 if there is none.
    pub reach: u8,
    /// The index of the counter in the delta's `cells`.
    pub cell: u8,
}

/// The maximum number of counters in a packed delta.
pub const CELLS_MAX: usize = 1 << u8::BITS;
/// The minimum number of writers worth packing, since a group has about 25 bytes of overhead.
const GROUP_MIN: usize = 2;

/// The maximum size of a packed total: 32 bits each for prefix gap and total, 16 for the sequence
/// number, 8 each for the other two fields, plus coding overhead.
pub const COUNT_BYTES: usize = 13;

/// The Rice coding parameters for each column of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Columns {
    step: Column,
    seq: Column,
    ahead: Column,
    reach: Column,
    cell: Column,
}

/// Returns the first `bits` bits of a writer id's random part.
pub fn head_of(writer: WriterId, bits: u8) -> u32 {
    (writer.0 >> 64) as u32 >> (u32::BITS - u32::from(bits))
}

/// Adds a writer to a group's checksum, which is the wrapping sum of the low 32 bits of the ids.
pub fn check_of(others: u32, writer: WriterId) -> u32 {
    others.wrapping_add(writer.0 as u32)
}

impl Count {
    /// Returns the first and last sequence number that this total covers.
    pub fn span(self) -> (u64, u64) {
        (u64::from(self.seq) - u64::from(self.reach), self.seq.into())
    }

    /// Returns the total minus the sequence number, modulo 2^32. This compresses well, since it is
    /// equal for all writers that increment one counter by one.
    fn ahead(&self) -> u32 {
        (self.total as u32).wrapping_sub(self.seq.into())
    }
}

/// A chunk part that can be packed, with the minimum prefix length for its writer.
struct Told {
    writer: WriterId,
    bits: u8,
    is_whole: bool,
    count: Count,
}

impl Tally {
    /// Returns whether the delta holds no totals.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Returns the number of totals, each of which is one live entry.
    pub fn entry_count(&self) -> usize {
        self.groups.iter().map(|group| group.counts.len()).sum()
    }

    /// Moves the packable counter totals out of `chunk` into a packed delta.
    ///
    /// `prefix_bits` returns the prefix length that makes a writer unique in its era, or `None` to
    /// leave the writer in the chunk.
    pub fn take(chunk: &mut Chunk, head_bits: impl Fn(WriterId) -> Option<u32>) -> Self {
        let mut cells: Vec<u32> = Vec::new();
        let mut told = Vec::new();
        for (at, part) in chunk.parts.iter().enumerate() {
            if let Some((is_whole, cell, count)) = count_of(chunk, part)
                && let Some(bits @ 1..=u32::BITS) = head_bits(part.writer)
            {
                // Index the counters in order of appearance. Totals of counters beyond `CELLS_MAX`
                // stay in the chunk.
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
            chunk.parts.retain(|_| !taken.contains(&at.next().expect("the range is unbounded")));
            chunk.put_cells_in_order();
        }
        tally
    }

    /// Appends the encoding that [`Self::read`] decodes.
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

    /// Decodes a packed delta from the rest of `reader`. Fails if it violates a limit.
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

/// Returns the length in bytes of the common prefix of two names, leaving at least one character of
/// `name`.
fn alike(last: &str, name: &str) -> usize {
    let pairs = name.char_indices().zip(last.chars());
    let own = pairs.take_while(|((_, a), b)| a == b).map(|((at, a), _)| at + a.len_utf8()).last().unwrap_or(0);
    own.min(name.char_indices().next_back().map_or(0, |(at, _)| at))
}

/// Returns whether a chunk part is a single counter total that can be packed.
pub fn can_tell(chunk: &Chunk, part: &ChunkPart) -> bool {
    count_of(chunk, part).is_some()
}

/// Converts a chunk part that holds a single counter total. Returns whether the part covers every
/// dot in its span, the index of its cell in the chunk, and the total with its `cell` field unset.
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
    // Clear the flag if no dots lie between the two entries, so that the encoding is canonical.
    Some((is_whole && reach > 1, entry.cell, Count { total, seq, reach, ..Count::default() }))
}

/// Returns the prefix length with the smallest estimated size. Writers that need longer prefixes go
/// into another group.
fn cheapest_bits(told: &[&(usize, Told)]) -> u8 {
    let mut of_bits = [0_usize; u32::BITS as usize + 1];
    told.iter().for_each(|(_, told)| of_bits[usize::from(told.bits)] += 1);
    let mut named = 0;
    let cost = |(bits, count): (usize, &usize)| {
        named += count;
        let others = told.len() - named;
        // Estimate 48 bits for each writer that needs a longer prefix, and 200 bits for the extra
        // group.
        (named * bits + if others > 0 { others * 48 + 200 } else { 0 }, bits)
    };
    let (_, bits) = of_bits.iter().enumerate().map(cost).skip(1).min().expect("the histogram is not empty");
    bits as u8
}

impl Group {
    /// Builds a group from `candidates`, which must be sorted by writer.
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

    /// Returns the totals in consecutive runs that belong to the same counter.
    pub fn by_cell(&self) -> impl Iterator<Item = &[Count]> {
        // Fast path: the cell column is nearly always constant, which makes the whole group one
        // run.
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
        // Prefill the `reach` and `cell` columns, which are nearly always constant. If a cast
        // truncates, validation below rejects the group.
        let [reach, cell] = [columns.reach, columns.cell].map(|column| column.only().unwrap_or_default() as u8);
        let (mut heads, mut counts) = (vec![0; count], vec![Count { reach, cell, ..Count::default() }; count]);
        let mut bits = BitReader::new(bytes);
        // Sums of 32-bit gaps cannot overflow 64 bits, so checking the last prefix bounds them all.
        let end = bits.column(columns.step, &mut heads, 0_u64, |next, head, step| {
            let this = next + u64::from(step);
            // If this cast truncates, validation below rejects the group.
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

/// Returns the maximum number of totals accepted in `bytes`: one per two bits, plus a margin.
/// Random ids cannot be packed more densely, so a denser frame is an attempt to make the receiver
/// allocate.
fn counts_max(bytes: usize) -> usize {
    4 * bytes + 64
}

/// Returns the gaps between ascending prefixes.
fn steps(heads: &[u32]) -> impl Iterator<Item = u32> + '_ {
    let mut next = 0_u32;
    heads.iter().map(move |head| {
        let step = head - next;
        next = head.wrapping_add(1);
        step
    })
}
