//! Produces state deltas for a host that persists every change before a response reveals it.
//!
//! The entry of a dot never changes, which leaves two kinds of change: a dot is seen for the first
//! time, or its entry is removed. The first is found by comparing the causal context with its
//! previous version, and the store records the second.

use std::collections::{BTreeMap, BTreeSet};

use super::node::Node;
use crate::effect::Part;
use crate::ids::digest::Digest;
use crate::ids::dot::WriterId;
use crate::ids::intervals::{DotSet, Intervals};
use crate::store::{DotRange, Store};
use crate::wire::chunk::Chunk;

/// The maximum size of a journal delta, as a multiple of the frame size. It leaves room for the
/// largest write and its bookkeeping entries.
const DELTA_MAX_FRAMES: usize = 4;

/// A summary of the store's dots when the last journal delta was taken, used to compute the next
/// delta.
#[derive(Debug, Default)]
pub struct DeltaJournal {
    digest: Option<Digest>,
    save_version: u64,
    writers: BTreeMap<WriterId, Reported>,
}

/// The dots of one writer that earlier journal deltas have included.
#[derive(Debug, Default)]
struct Reported {
    seen: Intervals,
    dead: Intervals,
    /// The dots that the store had seen then. A sibling may have stored others.
    examined: Intervals,
}

impl Reported {
    /// Returns the dots of `writer` that were first seen or removed since the last call.
    fn advance(&mut self, store: &Store, writer: WriterId, unlinked: Option<&Intervals>) -> Intervals {
        let Some(seen) = store.seen(writer) else { return Intervals::default() };
        let mut candidates = seen.subtract(&self.examined);
        self.examined = seen.clone().into_owned();
        unlinked.into_iter().for_each(|seqs| candidates.extend(&seqs.intersect(&seen)));
        // A replaced inline total was its writer's only entry, so it precedes all live ones.
        let mut dead = seen.clip(0, store.live(writer).next().map_or(u64::MAX, |first| first - 1));
        for (low, high) in candidates.iter() {
            dead.extend(&Intervals::span(low, high).subtract(&store.live_intervals(writer, low, high)));
        }
        let mut changed = insert_new(&mut self.seen, &candidates);
        changed.extend(&insert_new(&mut self.dead, &dead));
        changed
    }
}

/// Inserts `seqs` into `all`, and returns those that were new.
fn insert_new(all: &mut Intervals, seqs: &Intervals) -> Intervals {
    let mut new = Intervals::default();
    for (low, high) in seqs.iter() {
        new.extend(&Intervals::span(low, high).subtract(&all.clip(low, high)));
    }
    all.extend(&new);
    new
}

impl DeltaJournal {
    pub fn reset(&mut self, node: &mut Node) {
        self.advance(&mut node.store);
    }

    /// Omits the changes in `chunk` from later deltas.
    pub fn note_stored(&mut self, chunk: &Chunk) {
        for part in &chunk.parts {
            let live = part.entries.iter().map(|entry| (entry.seq, entry.seq));
            let reported = self.writers.entry(part.writer).or_default();
            reported.seen.extend(&part.context);
            reported.dead.extend(&part.context.subtract(&live.collect()));
        }
    }

    pub fn take(&mut self, node: &mut Node) -> Option<Vec<Part>> {
        let dots = self.advance(&mut node.store);
        let max_bytes = DELTA_MAX_FRAMES * node.frame_max_bytes();
        if node.store.split_down(DotRange::ALL, Some(&dots), max_bytes).nth(1).is_some() {
            return None;
        }
        let part = |(writer, seqs): (WriterId, Intervals)| Part {
            key: format!("{:032x}-delta", { writer.0 }),
            chunk: node.store.extract(&DotSet::from_iter([(writer, seqs)])).encode(),
        };
        Some(dots.into_iter().map(part).collect())
    }

    /// Returns the dots that were first seen or removed since the last call.
    fn advance(&mut self, store: &mut Store) -> DotSet {
        let mut changed = DotSet::default();
        if self.digest.replace(store.root()) == Some(store.root()) {
            return changed;
        }
        let unlinked = store.take_unlinked();
        let writers = BTreeSet::from_iter(store.changed_since(self.save_version).map(|(_, range)| range.low.writer));
        for writer in writers {
            let reported = self.writers.entry(writer).or_default();
            changed.extend_writer(writer, &reported.advance(store, writer, unlinked.of(writer)));
        }
        if self.writers.len() > store.writer_count() {
            self.writers.retain(|writer, _| store.seen(*writer).is_some());
        }
        self.save_version = store.end_save_version();
        changed
    }
}
