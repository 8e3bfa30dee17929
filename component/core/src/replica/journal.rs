//! Produces state deltas for a host that persists every change before a response reveals it.
//!
//! A delta is computed by comparing the state with a summary of its previous version, so writes and
//! joins need not report to the journal. The entry of a dot never changes, which leaves two kinds
//! of change: a dot is seen for the first time, or its entry is removed.

use std::collections::BTreeMap;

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
        for (_, range) in store.changed_since(self.save_version) {
            let writer = range.low.writer;
            let (Some((low, high)), Some(seen)) = (range.span_of(writer), store.seen(writer)) else { continue };
            let seen = seen.clip(low, high);
            let dead = seen.subtract(&store.live_intervals(writer, low, high));
            let reported = self.writers.entry(writer).or_default();
            for (present, reported) in [(seen, &mut reported.seen), (dead, &mut reported.dead)] {
                let added = present.subtract(reported);
                reported.extend(&added);
                changed.extend_writer(writer, &added);
            }
        }
        self.writers.retain(|writer, _| store.seen(*writer).is_some());
        self.save_version = store.end_save_version();
        changed
    }
}
