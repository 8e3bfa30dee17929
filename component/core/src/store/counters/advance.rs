//! Updates the inline counter totals of many writers in one pass, and batches the resulting changes
//! to the state digest.

use crate::ids::digest::{Digest, DigestKeys, hash_seq};
use crate::ids::dot::WriterId;
use crate::store::writer::SAVE_BLOCK;
use crate::store::writer::{NEWEST_BITS, Writer};
use crate::store::writers::Writers;
use crate::wire::packed::PackedTotal;

impl Writers {
    /// Replaces the counter total stored inside each writer's struct, using [`Writer::advance`].
    /// Stops at the first update that is rejected or supersedes more than `reach_max` earlier dots,
    /// and returns the number of updates applied.
    pub(super) fn advance(
        &mut self,
        cell: u32,
        counts: &[PackedTotal],
        writers: &[u32],
        reach_max: u8,
        version: u32,
        batch: &mut AdvanceBatch<BATCH_STEPS>,
    ) -> usize {
        let mut done = 0;
        while let Some(writer) = writers.get(done) {
            let (first, slice) = self.page_mut(*writer);
            let rest = counts[done..].iter().zip(&writers[done..]);
            let more = advance_slice(slice, first, cell, rest, reach_max, version, batch);
            if more == 0 {
                break;
            }
            done += more;
        }
        done
    }
}

/// Applies counter updates to a contiguous slice of writers whose first index is `first`, and
/// returns the number applied. Not inlined, so that the loop variables stay in registers.
#[inline(never)]
fn advance_slice<'a>(
    slice: &mut [Writer],
    first: u32,
    cell: u32,
    counts: impl Iterator<Item = (&'a PackedTotal, &'a u32)>,
    reach_max: u8,
    version: u32,
    batch: &mut AdvanceBatch<BATCH_STEPS>,
) -> usize {
    let mut done = 0;
    for (count, writer) in counts {
        let Some(writer) = slice.get_mut(writer.wrapping_sub(first) as usize) else { break };
        // The cast is lossless because `gcounter` totals are never negative.
        if count.reach > reach_max
            || !writer.advance(cell, (count.reach.into(), count.seq.into()), count.total as u32, version, batch)
        {
            break;
        }
        done += 1;
    }
    done
}

/// Accumulates the effect of a batch of counter updates on the counter's value and on the state
/// digest.
#[derive(Debug)]
pub(super) struct AdvanceBatch<const STEPS: usize> {
    /// Number of dots added to the causal context.
    dots: u64,
    /// Amount by which the counter's value has grown.
    growth: i64,
    root: Digest,
    /// Changes that have not been added to the digest `root` yet, grouped by each writer's old and
    /// new sequence number. Many writers share the same pair of numbers, and a whole group needs
    /// only one hash computation.
    steps: [SeqStep; STEPS],
}

/// A group of writers that all advanced from the same old sequence number to the same new one.
#[derive(Clone, Copy, Debug, Default)]
struct SeqStep {
    /// The old and the new sequence number packed together, or 0 if the group is unused.
    dots: u32,
    writers: u32,
    keys: DigestKeys,
}

/// The number of groups in a large batch of counter updates. A writer's group is its new sequence
/// number modulo this value. If writers increment every ten seconds and started within ten minutes
/// of each other, their sequence numbers differ by at most 60 and do not collide.
const BATCH_STEPS: usize = 64;

impl<const STEPS: usize> AdvanceBatch<STEPS> {
    /// Creates an empty accumulator.
    pub fn new() -> Self {
        Self { dots: 0, growth: 0, root: Digest::default(), steps: [SeqStep::default(); STEPS] }
    }

    #[inline(always)]
    pub fn add(&mut self, writer: WriterId, before: u32, last: u32, growth: i64) {
        self.growth += growth;
        let place = last as usize % STEPS;
        // Both sequence numbers are below `SAVE_BLOCK`, so each fits in `NEWEST_BITS` bits.
        let dots = before << NEWEST_BITS | last;
        if self.steps[place].dots != dots {
            let full = std::mem::replace(&mut self.steps[place], SeqStep { dots, ..SeqStep::default() });
            self.flush_step(full);
        }
        let step = &mut self.steps[place];
        step.writers += 1;
        step.keys.add(DigestKeys::of(writer));
    }

    #[cold]
    fn flush_step(&mut self, step: SeqStep) {
        let (before, last) = (u64::from(step.dots >> NEWEST_BITS), u64::from(step.dots) % SAVE_BLOCK);
        self.dots += (last - before) * u64::from(step.writers);
        let mut change = hash_seq(last);
        change.subtract(hash_seq(before));
        // A writer's newest dot enters the digest three times: once as a live dot, and twice as the
        // end of the seen interval.
        self.root.add(change.with_keys(step.keys).times(3));
    }

    /// Returns the number of new dots, the growth of the counter, and the change to the state
    /// digest.
    pub fn finish(mut self) -> (u64, i64, Digest) {
        let steps = self.steps;
        steps.into_iter().filter(|step| step.writers > 0).for_each(|step| self.flush_step(step));
        (self.dots, self.growth, self.root)
    }
}
