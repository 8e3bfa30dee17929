//! Sends the writes that the broker had not confirmed when a long freeze made the replica reset.
//!
//! They keep their dots, timestamps and causal context, as if their frames had only been delayed.
//! They therefore cannot remove or overwrite anything that was written during the freeze.

use super::folding::Rescue;
use super::node::Node;
use crate::ids::dot::Dot;
use crate::ids::intervals::Intervals;
use crate::spread::outbox::PendingWrite;
use crate::store::{EntryRef, Store};
use crate::time::Turn;
use crate::wire::chunk::Chunk;

/// The unconfirmed writes of earlier incarnations, oldest first, each with its delta.
#[derive(Default)]
pub struct UnsentWrites(Vec<(PendingWrite, Chunk)>);

impl UnsentWrites {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Copies the deltas of `writes` from `store`, which is about to be discarded.
    pub fn keep(&mut self, writes: Vec<PendingWrite>, store: &Store) {
        // The steps of folding rest on an agreement that has lapsed.
        for write in writes.into_iter().filter(|it| !it.first.writer.is_for_folding()) {
            let delta = store.extract(&write.dots);
            self.0.push((write, delta));
        }
    }

    /// Forgets the writes that did reach the cluster. The replica must have just bootstrapped.
    pub fn forget_delivered(&mut self, node: &Node) {
        let is_lost = |first: Dot| node.store.is_retired(first.writer) && node.was_folded_without(first) == Some(true);
        self.0.retain(|(write, _)| !node.store.has_seen_all(&write.dots) || is_lost(write.first));
    }

    /// Joins and sends the writes. `rescue` writes again those whose writer has been folded.
    pub fn resend(&mut self, node: &mut Node, rescue: &mut Rescue, turn: &Turn<'_>) {
        for (write, mut delta) in std::mem::take(&mut self.0) {
            if node.outbox.is_full_for(write.wire_bytes, node.config.frame_bytes as usize) {
                node.flush_all(turn);
            }
            spare_folded_totals(&node.store, &mut delta);
            rescue.track(&mut node.store, &write);
            node.store.keep_late_entries(&delta);
            node.join(&delta, None, turn);
            node.outage.note_caught_up(turn.now);
            node.outbox.add(write);
            node.overlay.iter_mut().for_each(|overlay| overlay.schedule_local_write(turn.now));
            node.counts.redone += 1;
        }
    }
}

/// Keeps `delta` from deleting counter totals that are being folded. A sum counts only while its
/// newest total exists, and it may include increments that the deletion never saw.
fn spare_folded_totals(store: &Store, delta: &mut Chunk) {
    let Chunk { cells, parts } = delta;
    for part in parts.iter_mut().filter(|part| part.writer.rank() < store.fold_state().closed) {
        let is_deleted_total = |entry: &EntryRef| {
            let cell = store.cell_of(*entry);
            cell.leaf.is_counter() && !part.entries.iter().any(|it| cells[it.cell as usize] == *cell)
        };
        let live = part.context.iter().flat_map(|(low, high)| store.entries_within(part.writer, low, high));
        let spared: Intervals =
            live.filter(is_deleted_total).map(|it| store.dot(it).seq.0).map(|it| (it, it)).collect();
        part.context = part.context.subtract(&spared);
    }
    parts.retain(|part| !part.context.is_empty());
}
