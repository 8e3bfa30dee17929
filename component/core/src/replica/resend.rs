//! Brings a replica's own state back into the cluster after a long freeze or a long outage.
//!
//! Its unconfirmed writes are sent only once it has caught up. They keep their dots, timestamps and
//! causal context, as if their frames had only been delayed. They therefore cannot remove or
//! overwrite anything that was written meanwhile.

use super::folding::Rescue;
use super::node::Node;
use crate::ids::dot::Dot;
use crate::ids::intervals::{DotSet, Intervals};
use crate::repair::recent_roots::RecentRoots;
use crate::spread::outbox::PendingWrite;
use crate::store::{EntryRef, Store};
use crate::time::{Timestamp, Turn};
use crate::types::counter;
use crate::wire::chunk::Chunk;

/// The unconfirmed writes that wait until the replica has caught up. Each list is ordered by age,
/// and holds the deltas too.
#[derive(Default)]
pub struct UnsentWrites {
    /// The writes from before a long freeze, which the current store lacks.
    frozen: Vec<(PendingWrite, Chunk)>,
    /// The dots of those writes and of the unconfirmed steps of folding.
    frozen_dots: DotSet,
    /// The writes from a long outage, whose removals the store has forgotten.
    withheld: Vec<(PendingWrite, Chunk)>,
}

impl UnsentWrites {
    pub fn is_empty(&self) -> bool {
        self.frozen.is_empty() && self.withheld.is_empty()
    }

    /// Copies the deltas of `writes` from `store`, which a long freeze is about to set aside.
    pub fn keep(&mut self, writes: Vec<PendingWrite>, store: &mut Store) {
        // The withheld writes are among `writes`, and need their removals back.
        for (_, mut delta) in self.withheld.drain(..) {
            spare_folded_totals(store, &mut delta);
            store.join(&delta);
        }
        for write in writes.into_iter().filter_map(without_included) {
            self.frozen_dots.extend(&write.dots);
            // The steps of folding rest on an agreement that has lapsed.
            if !write.first.writer.is_for_folding() {
                let delta = store.extract(&write.dots);
                self.frozen.push((write, delta));
            }
        }
    }

    /// Joins the state from before a long freeze, which may hold acknowledged writes that no peer
    /// has. The replica must have just bootstrapped.
    pub fn restore_pre_freeze_state(&mut self, node: &mut Node) {
        let Some(earlier) = node.loading.pre_freeze_store.take() else { return };
        let is_lost = |first: Dot| node.store.is_retired(first.writer) && node.was_folded_without(first) == Some(true);
        self.frozen.retain(|(write, _)| !node.store.has_seen_all(&write.dots) || is_lost(write.first));
        let is_only_copy =
            node.repair.found_no_peer() || earlier.context().all(|(writer, _)| node.store.seen(writer).is_none());
        let unconfirmed = std::mem::take(&mut self.frozen_dots);
        node.store.join_store(&earlier, &if is_only_copy { DotSet::default() } else { unconfirmed });
        node.recent_roots.note(node.store.root());
    }

    /// Withholds the writes that failed during a long outage, which has just ended. The store
    /// forgets their removals, so that repair cannot spread those either.
    pub fn withhold(&mut self, node: &mut Node, turn: &Turn<'_>) {
        node.flush(turn);
        let (writes, mut dots) = (node.outbox.withhold_failed_writes(), DotSet::default());
        for write in writes.into_iter().filter_map(without_included) {
            dots.extend(&write.dots);
            let delta = node.store.extract(&write.dots);
            self.withheld.push((write, delta));
        }
        if self.withheld.is_empty() {
            return node.outbox.drop_withheld();
        }
        node.store.forget_removals(&dots);
        (node.writer.id, node.recent_roots) = (None, RecentRoots::default());
    }

    /// Returns when the writes are to be sent, or `None` while the replica is still catching up.
    pub fn due(&self, node: &Node) -> Option<Timestamp> {
        if self.is_empty() {
            return None;
        }
        let is_ready = node.can_decide() && node.repair.is_idle();
        if self.withheld.is_empty() {
            return is_ready.then_some(Timestamp(0));
        }
        if node.has_left || (is_ready && node.inbox_check.is_verified_by_peer()) {
            return Some(Timestamp(0));
        }
        (is_ready && !node.outage.is_active()).then(|| node.caught_up_at().unwrap_or_default())
    }

    /// Joins and sends the writes. `rescue` writes again those whose writer has been folded.
    pub fn resend(&mut self, node: &mut Node, rescue: &mut Rescue, turn: &mut Turn<'_>) {
        node.outbox.drop_withheld();
        node.counts.redone += self.frozen.len() as u64;
        let mut writes = Vec::new();
        let frozen = self.frozen.drain(..).map(|it| (it, true));
        for ((write, mut delta), is_new) in frozen.chain(self.withheld.drain(..).map(|it| (it, false))) {
            spare_folded_totals(&node.store, &mut delta);
            if is_new {
                rescue.track(&mut node.store, &write);
                node.store.keep_late_entries(&delta);
            }
            node.join(&delta, None, turn);
            writes.push(write);
        }
        // A rewritten value goes first, so that no peer has only the removal of its predecessor.
        node.outage.note_caught_up(turn.now);
        rescue.rewrite(node, turn);
        for mut write in writes {
            // A frame that shows a replaced total without the current one looks like a deletion.
            for count in &write.counts {
                let total = counter::total_of(&node.store, &count.cell, write.first.writer);
                write.dots.extend(&total.map(|(entry, _)| node.store.dot(entry)).into_iter().collect());
            }
            if node.outbox.is_full_for(write.wire_bytes, node.config.frame_bytes as usize) {
                node.flush_all(turn);
            }
            node.outbox.add(write);
            node.overlay.iter_mut().for_each(|overlay| overlay.schedule_local_write(turn.now));
        }
    }
}

/// Reduces a write to its own changes, if it has any. The entries that it only passed on may have
/// been replaced since, and a new frame would show them as deleted.
fn without_included(mut write: PendingWrite) -> Option<PendingWrite> {
    if !write.included.is_empty() {
        let included: DotSet = std::mem::take(&mut write.included).into_iter().collect();
        write.dots = write.dots.dots().filter(|dot| !included.contains(*dot)).collect();
    }
    (!write.dots.is_empty()).then_some(write)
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
