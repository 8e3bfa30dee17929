//! Joins packed counter deltas, which carry the newest totals of many writers and identify each
//! writer by a short prefix of its id.

use std::hint::select_unpredictable;

use super::advance::AdvanceBatch;
use super::put::CounterUpdate;
use crate::ids::dot::WriterId;
use crate::store::Store;
use crate::store::known_cells::KnownCells;
use crate::store::state::JoinStats;
use crate::store::writer::Writer;
use crate::structures::pages::PAGE;
use crate::values::cell::DataType;
use crate::values::payload::total;
use crate::wire::chunk::{ChunkEntry, ChunkPart};
use crate::wire::packed::{PackedCounters, PackedGroup, PackedTotal, add_to_checksum, prefix_of};

impl Store {
    /// Joins a packed counter delta. Returns `None`, without joining anything, if a writer's id
    /// prefix is unknown or resolves to the wrong writer.
    pub fn join_packed(&mut self, packed: &PackedCounters) -> Option<JoinStats> {
        self.writers.note_scan();
        self.sort_writers();
        let mut resolved = Vec::with_capacity(packed.entry_count() + WINDOW);
        packed.groups.iter().try_for_each(|group| self.resolve(group, &mut resolved))?;
        let mut rest = &resolved[..];
        let mut joined = JoinStats::default();
        let mut cells = KnownCells::of(&packed.cells);
        for group in &packed.groups {
            for counts in group.by_cell() {
                let (writers, others) = rest.split_at(counts.len());
                rest = others;
                let has_records = |writer: &u32| self.has_deletion_records(self.writers.get(*writer).id());
                let can_advance = self.deleted_total_bytes() == 0 || !writers.iter().any(has_records);
                let mut next = 0;
                while next < counts.len() {
                    if can_advance {
                        let (counts, writers) = (&counts[next..], &writers[next..]);
                        next += self.advance_counts(counts, writers, group.covers_span, &mut cells, &mut joined);
                    }
                    if let Some(count) = counts.get(next) {
                        self.join_count(writers[next], *count, group.covers_span, &mut cells, &mut joined);
                        next += 1;
                    }
                }
            }
        }
        joined.removed += self.drop_summed_totals();
        Some(joined)
    }

    /// Applies consecutive updates of one `gcounter` to the totals stored inside the writers'
    /// structs. Stops at the first update that cannot be applied this way, and returns the number
    /// applied.
    fn advance_counts(
        &mut self,
        counts: &[PackedTotal],
        writers: &[u32],
        is_whole: bool,
        cells: &mut KnownCells<'_>,
        joined: &mut JoinStats,
    ) -> usize {
        let Some(number) = counts.first().map(|count| u32::from(count.cell)) else { return 0 };
        let Some(cell) = cells.find(self, number).filter(|_| cells.leaf(number) == DataType::GCounter) else {
            return 0;
        };
        let (reach_max, mut batch) = (if is_whole { u8::MAX } else { 1 }, AdvanceBatch::new());
        let advanced = self.writers.advance(cell, counts, writers, reach_max, self.save_version, &mut batch);
        self.note_advance(cell, batch, advanced, joined);
        advanced
    }

    fn join_count(
        &mut self,
        writer: u32,
        count: PackedTotal,
        is_whole: bool,
        cells: &mut KnownCells<'_>,
        joined: &mut JoinStats,
    ) {
        let leaf = cells.leaf(count.cell.into());
        let payload = total::payload(leaf, count.total.into());
        let (first, last) = count.span();
        let ends = [(first, first), (last, last)];
        let spans = if is_whole || count.reach < 2 { &[(first, last)][..] } else { &ends };
        let new = CounterUpdate { cell: count.cell.into(), leaf, seq: last, payload: &payload, spans };
        let id = self.writers.get(writer).id();
        if self.has_deletion_records(id) || !self.put_next(writer, &new, cells, joined) {
            let entries = [ChunkEntry { seq: last, cell: new.cell, payload: payload.clone() }].into();
            let part = ChunkPart { writer: id, context: spans.iter().copied().collect(), entries };
            let before = self.writers.get(writer).digest();
            self.join_part(writer, &part, cells, joined);
            self.refresh_from(before, writer);
        }
    }

    /// Looks up the writers that `group` identifies by id prefix, and appends their indices to
    /// `resolved`. Returns `None` if a prefix matches no writer or the group's checksum is wrong.
    fn resolve(&self, group: &PackedGroup, resolved: &mut Vec<u32>) -> Option<()> {
        let PackedGroup { era, prefix_bits: head_bits, prefixes: ref heads, check, .. } = *group;
        let first = u128::from(era.0) << 96;
        let known = self.writers.range(WriterId(first), WriterId(first | u128::MAX >> 32));
        let (mut next, mut sum) = (resolved.len(), 0);
        let end = next + heads.len();
        resolved.extend_from_slice(heads);
        resolved.extend([NO_HEAD; WINDOW]);
        let resolve = if heads.len() < self.writers.len() / SEARCH_COST { resolve_few } else { resolve_many };
        known.in_runs(|first, run| {
            if next < end {
                let window = resolved[next..].first_chunk_mut().expect("the buffer is padded by one window");
                let (found, with) = resolve(window, head_bits, run, first, sum);
                (next, sum) = (next + found, with);
            }
        });
        resolved.truncate(end);
        // An id prefix that matches several writers was resolved to the first of them. The checksum
        // detects if that was the wrong writer.
        (next == end && sum == check).then_some(())
    }

    /// Returns how many random id bits (1 to 33) are needed to distinguish `writer` from all other
    /// known writers created in the same era.
    pub fn head_bits(&self, writer: WriterId) -> u32 {
        let common_bits = |other: WriterId| ((other.0 ^ writer.0) << 32).leading_zeros().min(u32::BITS);
        let neighbours = self.writers.neighbours(writer).into_iter().flatten();
        neighbours.filter(|other| other.era() == writer.era()).map(common_bits).max().unwrap_or(0) + 1
    }
}

/// Number of writers that a linear scan visits in the time of one binary search.
const SEARCH_COST: usize = 16;

/// Length of the buffer of id prefixes that is matched against `PAGE` writers at a time: one prefix
/// per writer, plus two that the loop reads ahead.
const WINDOW: usize = PAGE + 2;
/// Sentinel that terminates the list of id prefixes. A writer whose id really has this prefix
/// (probability 2^-32) may match the sentinel. The delta then fails its checksum, and repair
/// delivers its totals instead.
const NO_HEAD: u32 = u32::MAX;

/// Replaces id prefixes in `heads` with writer indices by scanning `run`, a slice of up to [`PAGE`]
/// writers that starts at index `first`. Returns the number resolved and the updated checksum. Not
/// inlined, so that the loop variables stay in registers.
#[inline(never)]
fn resolve_many(heads: &mut [u32; WINDOW], head_bits: u8, run: &[Writer], first: u32, mut check: u32) -> (usize, u32) {
    let [mut head, mut next, ..] = *heads;
    let mut found = 0;
    for (index, writer) in (first..).zip(run) {
        // Matches occur at random, so this loop is branchless: a branch would be mispredicted half
        // of the time.
        let is_match = head == prefix_of(writer.id(), head_bits);
        // The modulo never changes the value. It only lets the compiler omit a bounds check.
        let place = found % PAGE;
        heads[place] = index;
        check = select_unpredictable(is_match, add_to_checksum(check, writer.id()), check);
        head = select_unpredictable(is_match, next, head);
        next = select_unpredictable(is_match, heads[place + 2], next);
        found += usize::from(is_match);
    }
    // The branchless loop writes a writer index to `heads[found]` even without a match, overwriting
    // the next id prefix to look up. Restore that prefix, since its writer may be in the next slice
    // of writers.
    heads[found] = head;
    (found, check)
}

/// Resolves id prefixes like `resolve_many`, but with a binary search for each, which is faster if
/// there are few.
fn resolve_few(heads: &mut [u32; WINDOW], head_bits: u8, run: &[Writer], first: u32, mut check: u32) -> (usize, u32) {
    let (mut found, mut from) = (0, 0);
    let last = run.last().map(|writer| prefix_of(writer.id(), head_bits));
    while last.is_some_and(|last| heads[found] <= last) {
        from += run[from..].partition_point(|writer| prefix_of(writer.id(), head_bits) < heads[found]);
        let Some(writer) = run.get(from).filter(|writer| prefix_of(writer.id(), head_bits) == heads[found]) else {
            break;
        };
        heads[found] = first + from as u32;
        check = add_to_checksum(check, writer.id());
        found += 1;
    }
    (found, check)
}
