//! Packed counter deltas: a compact encoding of counter updates from many writers, for receivers
//! that already know those writers. Each writer's running total takes only a few bits. When one
//! replica merges its peers' counter increments into a single broadcast, these totals make up most
//! of that broadcast.
//!
//! A writer is identified by the shortest prefix of its id that is unique among the writers that
//! the sender knows. The receiver may know other writers with the same prefix, so a checksum over
//! the full ids verifies that it has matched the right ones. Prefixes are sorted and delta-encoded.

use std::collections::BTreeSet;
use std::rc::Rc;

use crate::ids::dot::{Era, WriterId};
use crate::structures::codec::{ByteReader, ByteWriter, CodecError};
use crate::structures::rice::{BitReader, BitWriter, Column};
use crate::values::cell::{Cell, DataType};
use crate::values::payload::total;
use crate::wire::chunk::{Chunk, ChunkPart, read_cell, write_cell};

/// A packed counter delta, which holds the latest counter totals of many writers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PackedCounters {
    /// The location (key, path and type) of each counter in this delta. There are at most
    /// [`CELLS_MAX`].
    pub cells: Vec<Cell>,
    /// The totals, grouped by the era and prefix length of their writer ids.
    pub groups: Vec<PackedGroup>,
}

/// The counter totals of writers whose ids were created in the same hour and are abbreviated to the
/// same number of bits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedGroup {
    /// The hour in which all writer ids in the group were created.
    pub era: Era,
    /// The length of each writer prefix in bits, from 1 to 32.
    pub prefix_bits: u8,
    /// Each total replaces an earlier entry of its writer. If this is set, the writer's dots
    /// between the replaced entry and the new entry also count as removed.
    pub covers_span: bool,
    /// The checksum over the full writer ids. See [`add_to_checksum`].
    pub check: u32,
    /// The leading random bits of each writer id, in strictly ascending order.
    pub prefixes: Vec<u32>,
    /// The total of each writer, in the order of `prefixes`.
    pub counts: Vec<PackedTotal>,
    columns: PackedColumns,
}

/// A writer's newest entry in a counter. The fields use small integer types to save memory, because
/// one frame may hold thousands of these entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PackedTotal {
    /// The writer's total in the counter.
    pub total: i32,
    /// The sequence number of the entry.
    pub seq: u16,
    /// `seq` minus the sequence number of the entry that this total replaces, or 0 if it replaces
    /// none.
    pub reach: u8,
    /// The index of the counter in the delta's `cells`.
    pub cell: u8,
}

/// The maximum number of counters in a packed delta.
pub const CELLS_MAX: usize = 1 << u8::BITS;
/// The minimum number of writers in a packed group. Each group has about 25 bytes of overhead, so a
/// smaller group is not worth packing.
const GROUP_MIN: usize = 2;

/// The maximum encoded size of one writer's total, in bytes: 32 bits each for the difference from
/// the previous id prefix and for `total`, 16 for `seq`, 8 each for `reach` and `cell`, plus coding
/// overhead.
pub const COUNT_BYTES: usize = 13;

/// The Rice coding parameters of a group. Each field of the totals is encoded as a separate column,
/// with its own parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PackedColumns {
    step: Column,
    seq: Column,
    ahead: Column,
    reach: Column,
    cell: Column,
}

/// Returns the first `bits` bits of a writer id's random part.
pub fn prefix_of(writer: WriterId, bits: u8) -> u32 {
    (writer.0 >> 64) as u32 >> (u32::BITS - u32::from(bits))
}

/// Adds a writer to a group's checksum, which is the wrapping sum of the low 32 bits of the ids.
pub fn add_to_checksum(others: u32, writer: WriterId) -> u32 {
    others.wrapping_add(writer.0 as u32)
}

impl PackedTotal {
    /// Returns the sequence numbers of the replaced entry and of this entry. They are equal if no
    /// entry was replaced.
    pub fn span(self) -> (u64, u64) {
        (u64::from(self.seq) - u64::from(self.reach), self.seq.into())
    }

    /// Returns the total minus the sequence number, modulo 2^32. This compresses better than the
    /// total: it is 0 for every writer that has only ever incremented this counter by one.
    fn ahead(&self) -> u32 {
        (self.total as u32).wrapping_sub(self.seq.into())
    }
}

/// One writer's counter total that can be packed. `bits` is the length of the shortest id prefix
/// that identifies the writer.
struct PackCandidate {
    writer: WriterId,
    bits: u8,
    covers_span: bool,
    count: PackedTotal,
}

impl PackedCounters {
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
    /// `prefix_bits` returns how many bits of a writer's id distinguish it from the other ids
    /// created in the same hour, or `None` to leave that writer's data in the chunk.
    pub fn take(chunk: &mut Chunk, prefix_bits: impl Fn(WriterId) -> Option<u32>) -> Self {
        let mut cells: Vec<u32> = Vec::new();
        let mut candidates = Vec::new();
        for (at, part) in chunk.parts.iter().enumerate() {
            if let Some((covers_span, cell, count)) = count_of(chunk, part)
                && let Some(bits @ 1..=u32::BITS) = prefix_bits(part.writer)
            {
                // Index the counters in order of appearance. Totals of counters beyond `CELLS_MAX`
                // stay in the chunk.
                let number = cells.iter().position(|other| *other == cell).unwrap_or(cells.len());
                let Ok(number) = u8::try_from(number) else { continue };
                if usize::from(number) == cells.len() {
                    cells.push(cell);
                }
                let count = PackedTotal { cell: number, ..count };
                candidates.push((at, PackCandidate { writer: part.writer, bits: bits as u8, covers_span, count }));
            }
        }
        let mut packed = Self::default();
        let mut taken = BTreeSet::new();
        candidates.sort_by_key(|(_, candidates)| (candidates.covers_span, candidates.writer));
        for similar in
            candidates.chunk_by(|(_, a), (_, b)| (a.covers_span, a.writer.era()) == (b.covers_span, b.writer.era()))
        {
            let mut rest: Vec<&(usize, PackCandidate)> = similar.iter().collect();
            while rest.len() >= GROUP_MIN {
                let bits = cheapest_bits(&rest);
                let (now, later): (Vec<_>, Vec<_>) =
                    rest.into_iter().partition(|(_, candidates)| candidates.bits <= bits);
                rest = later;
                let group = PackedGroup::of(bits, now.iter().map(|(_, candidates)| candidates));
                if group.counts.len() <= counts_max(group.bits().len()) {
                    taken.extend(now.iter().map(|(at, _)| *at));
                    packed.groups.push(group);
                }
            }
        }
        if !taken.is_empty() {
            packed.cells = cells.iter().map(|cell| chunk.cells[*cell as usize].clone()).collect();
            let mut at = 0..;
            chunk.parts.retain(|_| !taken.contains(&at.next().expect("the range is unbounded")));
            chunk.put_cells_in_order();
        }
        packed
    }

    /// Appends the encoding that [`Self::read`] decodes.
    pub fn write(&self, out: &mut ByteWriter) {
        if self.is_empty() {
            return;
        }
        let (mut cells, mut last) = (ByteWriter::new(), "");
        for cell in &self.cells {
            let shared_len = common_prefix_len(last, &cell.name);
            cells.number(shared_len as u64);
            write_cell(&mut cells, &Cell { name: cell.name[shared_len..].into(), ..cell.clone() });
            last = &cell.name;
        }
        out.column(cells);
        self.groups.iter().for_each(|group| group.write(out));
    }

    /// Decodes a packed delta from the rest of `reader`. Fails if it violates a limit.
    pub fn read(reader: &mut ByteReader<'_>) -> Result<Self, CodecError> {
        if reader.is_empty() {
            return Ok(Self::default());
        }
        let mut column = ByteReader::new(reader.bytes()?);
        let mut cells: Vec<Cell> = Vec::new();
        while !column.is_empty() {
            let last = cells.last().map_or("", |last| &last.name);
            let shared = usize::try_from(column.number()?).ok().and_then(|shared| last.get(..shared));
            let rest = read_cell(&mut column)?;
            let name: Rc<str> = shared.map(|shared| [shared, &rest.name].concat()).unwrap_or_default().into();
            let is_valid = shared.is_some_and(|shared| common_prefix_len(last, &name) == shared.len());
            let cell = Cell { name, ..rest };
            if !is_valid || !cell.is_valid() {
                return Err(CodecError::Malformed("invalid counter name"));
            }
            cells.push(cell);
        }
        let is_valid = cells.len() <= CELLS_MAX && cells.iter().all(|cell| cell.leaf.is_counter());
        if !is_valid || cells.iter().collect::<BTreeSet<_>>().len() != cells.len() {
            return Err(CodecError::Malformed("invalid counters in a packed counter delta"));
        }
        let mut groups = vec![PackedGroup::read(reader, &cells)?];
        while !reader.is_empty() {
            groups.push(PackedGroup::read(reader, &cells)?);
        }
        Ok(Self { cells, groups })
    }
}

/// Returns the length in bytes of the common prefix of `last` and `name`. The prefix never includes
/// the final character of `name`.
fn common_prefix_len(last: &str, name: &str) -> usize {
    let pairs = name.char_indices().zip(last.chars());
    let own = pairs.take_while(|((_, a), b)| a == b).map(|((at, a), _)| at + a.len_utf8()).last().unwrap_or(0);
    own.min(name.char_indices().next_back().map_or(0, |(at, _)| at))
}

/// Returns whether a chunk part is a single counter total that can be packed.
pub fn can_pack(chunk: &Chunk, part: &ChunkPart) -> bool {
    count_of(chunk, part).is_some()
}

/// Converts one writer's part of a chunk to a packed total, or returns `None` if the part is not a
/// single packable counter entry.
///
/// The tuple holds the value for `PackedGroup::covers_span`, the counter's index in `chunk.cells`,
/// and the total with its `cell` field unset.
fn count_of(chunk: &Chunk, part: &ChunkPart) -> Option<(bool, u32, PackedTotal)> {
    let [entry] = &part.entries[..] else { return None };
    let leaf = chunk.cells[entry.cell as usize].leaf;
    if !leaf.is_counter() || entry.seq != part.context.max() {
        return None;
    }
    let mut spans = part.context.iter();
    let (covers_span, first) = match (spans.next()?, spans.next(), spans.next()) {
        ((first, _), None, None) => (true, first),
        ((first, last), Some((next, _)), None) if first == last && next == entry.seq => (false, first),
        _ => return None,
    };
    let total = i32::try_from(total::amount(leaf, &entry.payload)).ok()?;
    // The receiver would rebuild a total of 0 as a restart marker.
    if total == 0 && !total::is_marker(&entry.payload) {
        return None;
    }
    let seq = u16::try_from(entry.seq).ok()?;
    let reach = u8::try_from(entry.seq - first).ok()?;
    // With no dots between the replaced entry and the new one, `covers_span` makes no difference.
    // Clear it, so that the encoding is canonical.
    Some((covers_span && reach > 1, entry.cell, PackedTotal { total, seq, reach, ..PackedTotal::default() }))
}

/// Returns the length of the writer id prefixes that minimizes the estimated encoded size. Writers
/// that need longer prefixes go into another group.
fn cheapest_bits(candidate: &[&(usize, PackCandidate)]) -> u8 {
    let mut of_bits = [0_usize; u32::BITS as usize + 1];
    candidate.iter().for_each(|(_, candidate)| of_bits[usize::from(candidate.bits)] += 1);
    let mut named = 0;
    let cost = |(bits, count): (usize, &usize)| {
        named += count;
        let others = candidate.len() - named;
        // Estimate 48 bits for each writer that needs a longer prefix, and 200 bits for the extra
        // group.
        (named * bits + if others > 0 { others * 48 + 200 } else { 0 }, bits)
    };
    let (_, bits) = of_bits.iter().enumerate().map(cost).skip(1).min().expect("the histogram is not empty");
    bits as u8
}

impl PackedGroup {
    /// Builds a group from `candidates`, which must be sorted by writer.
    fn of<'a>(prefix_bits: u8, candidates: impl Iterator<Item = &'a PackCandidate> + Clone) -> Self {
        let first = candidates.clone().next().expect("no group is empty");
        let (era, covers_span) = (first.writer.era(), first.covers_span);
        let check = candidates.clone().map(|candidates| candidates.writer).fold(0, add_to_checksum);
        let prefixes: Vec<u32> =
            candidates.clone().map(|candidates| prefix_of(candidates.writer, prefix_bits)).collect();
        let counts: Vec<PackedTotal> = candidates.map(|candidates| candidates.count).collect();
        let column = |of: fn(&PackedTotal) -> u32| Column::of(&mut counts.iter().map(of).collect::<Vec<u32>>());
        let columns = PackedColumns {
            step: Column::of(&mut steps(&prefixes).collect::<Vec<u32>>()),
            seq: column(|count| count.seq.into()),
            ahead: column(PackedTotal::ahead),
            reach: column(|count| count.reach.into()),
            cell: column(|count| count.cell.into()),
        };
        Self { era, prefix_bits, covers_span, check, prefixes, counts, columns }
    }

    fn write(&self, out: &mut ByteWriter) {
        out.number(self.era.0.into());
        out.byte(self.prefix_bits);
        out.flag(self.covers_span);
        out.raw(&self.check.to_be_bytes());
        out.number(self.counts.len() as u64);
        let PackedColumns { step, seq, ahead, reach, cell } = self.columns;
        [step, seq, ahead, reach, cell].into_iter().for_each(|column| column.write(out));
        out.bytes(&self.bits());
    }

    fn bits(&self) -> Vec<u8> {
        let PackedColumns { step, seq, ahead, reach, cell } = self.columns;
        let mut bits = BitWriter::default();
        let counts = || self.counts.iter();
        bits.column(step, steps(&self.prefixes));
        bits.column(seq, counts().map(|count| count.seq.into()));
        bits.column(ahead, counts().map(PackedTotal::ahead));
        bits.column(reach, counts().map(|count| count.reach.into()));
        bits.column(cell, counts().map(|count| count.cell.into()));
        bits.into_bytes()
    }

    /// Returns the totals in consecutive runs that belong to the same counter.
    pub fn by_cell(&self) -> impl Iterator<Item = &[PackedTotal]> {
        // Fast path: all totals in a group nearly always belong to the same counter, and then form
        // a single run.
        let of_one = self.columns.cell.only().map(|_| &self.counts[..]);
        let others = if of_one.is_some() { &[] } else { &self.counts[..] };
        of_one.into_iter().chain(others.chunk_by(|a, b| a.cell == b.cell))
    }

    fn read(reader: &mut ByteReader<'_>, cells: &[Cell]) -> Result<Self, CodecError> {
        let era = Era(reader.small()?);
        let (prefix_bits, covers_span) = (reader.byte()?, reader.flag()?);
        if !(1..=32).contains(&prefix_bits) {
            return Err(CodecError::Malformed("invalid writer prefixes in a packed counter delta"));
        }
        let check = u32::from_be_bytes(reader.take(4)?.try_into().expect("4 bytes were taken"));
        let count = reader.number()?;
        let mut column = || Column::read(reader);
        let columns =
            PackedColumns { step: column()?, seq: column()?, ahead: column()?, reach: column()?, cell: column()? };
        let bytes = reader.bytes()?;
        let count = usize::try_from(count).ok().filter(|count| (1..=counts_max(bytes.len())).contains(count));
        let count = count.ok_or(CodecError::Malformed("invalid length of a packed counter delta"))?;
        // The `reach` and `cell` fields are nearly always the same for all totals, so fill them in
        // up front. If a cast truncates, the validation below rejects the group.
        let [reach, cell] = [columns.reach, columns.cell].map(|column| column.only().unwrap_or_default() as u8);
        let (mut prefixes, mut counts) =
            (vec![0; count], vec![PackedTotal { reach, cell, ..PackedTotal::default() }; count]);
        let mut bits = BitReader::new(bytes);
        // Each prefix is the sum of the 32-bit differences up to it. Summed as `u64`, they cannot
        // overflow, so the last prefix is the largest and only it needs a range check.
        let end = bits.column(columns.step, &mut prefixes, 0_u64, |next, prefix, step| {
            let this = next + u64::from(step);
            // If this cast truncates, validation below rejects the group.
            *prefix = this as u32;
            this + 1
        });
        // Each column is reduced to a summary while it is decoded, such as its minimum or bitwise
        // OR. The summaries are checked below to detect values that are out of range.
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
        // A grow-only counter cannot have a negative total.
        let has_valid_sign =
            |count: &PackedTotal| count.total >= 0 || cells[usize::from(count.cell)].leaf != DataType::GCounter;
        let is_valid = end <= 1 << prefix_bits
            && dots <= u16::MAX.into()
            && are_within
            && (last_cell as usize) < cells.len()
            && (signs >= 0 || counts.iter().all(has_valid_sign));
        if !is_valid {
            return Err(CodecError::Malformed("invalid count"));
        }
        Ok(Self { era, prefix_bits, covers_span, check, prefixes, counts, columns })
    }
}

/// Returns the maximum number of counter totals that an encoding of `bytes` bytes may declare: one
/// per two bits, plus a margin. Random writer ids cannot be packed more densely, so a higher count
/// must be forged. Accepting it could force a huge allocation.
fn counts_max(bytes: usize) -> usize {
    4 * bytes + 64
}

/// Returns the gaps between ascending prefixes.
fn steps(prefixes: &[u32]) -> impl Iterator<Item = u32> + '_ {
    let mut next = 0_u32;
    prefixes.iter().map(move |prefix| {
        let step = prefix - next;
        next = prefix.wrapping_add(1);
        step
    })
}
