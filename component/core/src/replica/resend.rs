//! Brings a replica's own state back into the cluster after a long freeze or a long outage.
//!
//! Its unconfirmed writes are sent only once it has caught up. They keep their dots, timestamps and
//! causal context, as if their frames had only been delayed. They therefore cannot remove or
//! overwrite anything that was written meanwhile.

mod groups;

use std::collections::BTreeMap;

use super::folding::LostWrites;
use super::idempotency;
use super::node::Node;
use crate::dissemination::outbox::PendingWrite;
use crate::ids::dot::{Dot, Rank, WriterId, time_of_rank};
use crate::ids::intervals::{DotSet, Intervals};
use crate::repair::recent_roots::RecentRoots;
use crate::store::{EntryRef, Store};
use crate::time::{Timestamp, Turn};
use crate::types::counter;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::fold::CounterSum;
use crate::wire::chunk::{Chunk, ChunkPart};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A write from before a long freeze, which the current store lacks.
    Frozen,
    /// The same, if peers lack a confirmed write that followed it. A frame could show its entries
    /// as removed without their replacements, so repair spreads both writes together.
    Overtaken,
    /// A write from a long outage, whose removals the store may have forgotten.
    Withheld,
}

struct UnsentWrite {
    kind: Kind,
    write: PendingWrite,
    delta: Chunk,
}

/// The unconfirmed writes that wait until the replica has caught up.
#[derive(Default)]
pub struct UnsentWrites {
    /// Oldest first.
    writes: Vec<UnsentWrite>,
    /// The dots of the writes from before a long freeze, and of the unconfirmed steps of folding.
    frozen_dots: DotSet,
}

impl UnsentWrites {
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    fn has_withheld(&self) -> bool {
        self.writes.last().is_some_and(|it| it.kind == Kind::Withheld)
    }

    /// Copies the deltas of `writes` from `store`.
    fn add(&mut self, kind: Kind, writes: Vec<PendingWrite>, store: &Store) {
        for write in writes.into_iter().filter_map(without_included) {
            if kind == Kind::Frozen {
                self.frozen_dots.extend(&write.dots);
            }
            // The steps of folding rest on an agreement that lapses during a long freeze.
            if kind == Kind::Withheld || !write.first.writer.is_for_folding() {
                self.writes.push(UnsentWrite { kind, delta: store.extract(&write.dots), write });
            }
        }
    }

    /// Keeps the unconfirmed `writes` of `store`, which a long freeze is about to set aside.
    pub fn keep(&mut self, writes: Vec<PendingWrite>, store: &mut Store) {
        // The withheld writes are among `writes`, and need their removals back.
        for mut withheld in self.writes.extract_if(.., |it| it.kind == Kind::Withheld) {
            spare_folded_totals(store, &mut withheld.delta);
            store.join(&withheld.delta);
        }
        self.add(Kind::Frozen, writes, store);
    }

    /// Joins the state from before a long freeze, which may hold acknowledged writes that no peer
    /// has. The replica must have just bootstrapped.
    pub fn restore_pre_freeze_state(&mut self, node: &mut Node) {
        if self.frozen_dots.is_empty() && node.loading.pre_freeze_store.is_none() {
            return;
        }
        let unconfirmed = std::mem::take(&mut self.frozen_dots);
        let is_lost = |first: Dot| node.store.is_retired(first.writer) && node.was_folded_without(first) == Some(true);
        self.writes.retain(|UnsentWrite { kind, write, delta }| {
            let is_applied = |part| removed_by(part, &node.store).is_empty();
            let is_known = node.store.has_seen_all(&write.dots) && delta.parts.iter().all(is_applied);
            *kind == Kind::Withheld || !is_known || is_lost(write.first)
        });
        let Some(earlier) = node.loading.pre_freeze_store.take() else { return };
        let mut last_missing = BTreeMap::new();
        for UnsentWrite { kind, write: PendingWrite { first, .. }, .. } in &mut self.writes {
            let find = || last_missing_seq(first.writer, &earlier, &unconfirmed, &node.store);
            if *kind == Kind::Frozen && first.seq.0 < *last_missing.entry(first.writer).or_insert_with(find) {
                *kind = Kind::Overtaken;
            }
        }
        let is_only_copy =
            node.repair.found_no_peer() || earlier.context().all(|(writer, _)| node.store.seen(writer).is_none());
        node.store.join_store(&earlier, &if is_only_copy { DotSet::default() } else { unconfirmed });
        node.recent_roots.note(node.store.root());
    }

    /// Withholds the writes that failed during a long outage, which has just ended. The store
    /// forgets the removals that folding may have made harmful, so that repair cannot spread them.
    pub fn withhold(&mut self, node: &mut Node, turn: &Turn<'_>) {
        node.flush(turn);
        let known = self.writes.len();
        self.add(Kind::Withheld, node.outbox.withhold_failed_writes(), &node.store);
        if !self.has_withheld() {
            return node.outbox.drop_withheld();
        }
        let mut dots = DotSet::default();
        for UnsentWrite { write, .. } in &self.writes[known..] {
            // An offline writer is folded a week later than the others.
            if write.deletes_totals || time_of_rank(write.first.writer.rank()) <= turn.now {
                dots.extend(&write.dots);
            }
        }
        node.store.forget_removals(&dots);
        node.store.late_writes.withheld.extend(&dots);
        (node.writer.id, node.recent_roots) = (None, RecentRoots::default());
    }

    /// Returns when the writes are to be sent, or `None` while the replica is still catching up.
    pub fn due(&self, node: &Node) -> Option<Timestamp> {
        if self.is_empty() {
            return None;
        }
        let is_ready = node.can_decide() && node.repair.is_idle();
        if !self.has_withheld() {
            return is_ready.then_some(Timestamp(0));
        }
        // Until then, reads may show what the writes removed, so one peer's state must suffice.
        if node.has_left || (node.can_decide() && node.inbox_check.is_verified_by_peer()) {
            return Some(Timestamp(0));
        }
        (is_ready && !node.outage.is_active()).then(|| node.caught_up_at().unwrap_or_default())
    }

    /// Joins and sends the writes. `lost_writes` writes again those whose writer has been folded.
    pub fn resend(&mut self, node: &mut Node, lost_writes: &mut LostWrites, turn: &mut Turn<'_>) {
        node.outbox.drop_withheld();
        node.store.late_writes.withheld = DotSet::default();
        let mut writes = Vec::new();
        for UnsentWrite { kind, write, mut delta } in self.writes.drain(..) {
            spare_folded_totals(&node.store, &mut delta);
            if kind != Kind::Withheld {
                node.counts.redone += 1;
                lost_writes.track(&mut node.store, &write);
                node.store.keep_late_entries(&delta);
            }
            if is_superseded(&write, &node.store) {
                continue;
            }
            if kind == Kind::Overtaken {
                node.store.join(&delta);
                node.recent_roots.note(node.store.root());
            } else {
                node.join(&delta, None, turn);
                writes.push(write);
            }
        }
        // A rewritten value goes first, so that no peer has only the removal of its predecessor.
        node.outage.note_caught_up(turn.now);
        lost_writes.rewrite(node, turn);
        for write in &mut writes {
            // A peer without the sum would take the record of a folded duplicate for a deletion.
            let is_late = node.was_folded_without(write.first) == Some(true);
            if let Some(it) = write.idempotency_key.as_ref().filter(|_| is_late && !write.counts.is_empty()) {
                idempotency::merge_at_once(node, &it.key, turn);
            }
            // A frame that shows a replaced total without the current one looks like a deletion.
            for count in &write.counts {
                let total = counter::total_of(&node.store, &count.cell, write.first.writer);
                write.dots.extend(&total.map(|(entry, _)| node.store.dot(entry)).into_iter().collect());
            }
        }
        let frame_bytes = node.config.frame_bytes as usize;
        for (group, bytes) in groups::by_common_dots(writes, frame_bytes) {
            for (index, write) in group.into_iter().enumerate() {
                if node.outbox.is_full_for(if index == 0 { bytes } else { write.wire_bytes }, frame_bytes) {
                    node.flush_all(turn);
                }
                node.outbox.add(write);
                node.overlay.iter_mut().for_each(|overlay| overlay.schedule_local_write(turn.now));
            }
        }
    }
}

/// Returns whether only the removals of `write` would remain: its writer has been forgotten, and
/// its values are not written again because another replica has applied the request too.
fn is_superseded(write: &PendingWrite, store: &Store) -> bool {
    let writer = write.first.writer;
    store.is_retired(writer) && write.idempotency_key.as_ref().is_some_and(|it| it.is_applied_by_another(store, writer))
}

/// Returns the entries of `store` that `part` removes. Peers can know all dots of a write that they
/// never received, from the later write that replaced it.
fn removed_by(part: &ChunkPart, store: &Store) -> Vec<EntryRef> {
    let removed = part.context.subtract(&part.entries.iter().map(|entry| (entry.seq, entry.seq)).collect());
    removed.iter().flat_map(|(low, high)| store.entries_within(part.writer, low, high)).collect()
}

/// Returns the last confirmed dot of `writer` that `earlier` has and `current` lacks, or 0.
fn last_missing_seq(writer: WriterId, earlier: &Store, unconfirmed: &DotSet, current: &Store) -> u64 {
    if current.is_retired(writer) {
        return 0;
    }
    let seen = |store: &Store| store.seen(writer).unwrap_or_default().into_owned();
    seen(earlier).subtract(&seen(current)).subtract(unconfirmed.of(writer).unwrap_or(&Intervals::default())).max()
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
/// newest total exists, and it may include older increments that the deletion never saw. Their keys
/// keep their TTLs, or those totals would never expire.
fn spare_folded_totals(store: &Store, delta: &mut Chunk) {
    let Chunk { cells, parts } = delta;
    let mut named = DotSet::default();
    parts.iter().for_each(|part| named.extend_writer(part.writer, &part.context));
    let (mut oldest_unseen, mut spared_keys) = (BTreeMap::new(), Vec::new());
    for part in parts.iter_mut().filter(|part| part.writer.rank() < store.fold_state().closed) {
        let may_be_anchor = |entry: &EntryRef| {
            let cell = store.cell_of(*entry);
            let find = || oldest_unseen_rank(store, cell, &named);
            cell.leaf.is_counter()
                && !part.entries.iter().any(|it| cells[it.cell as usize] == *cell)
                && oldest_unseen.entry(cell).or_insert_with(find).is_some_and(|rank| rank <= part.writer.rank())
        };
        let spared: Vec<EntryRef> = removed_by(part, store).into_iter().filter(may_be_anchor).collect();
        spared_keys.extend(spared.iter().map(|entry| &store.cell_of(*entry).name));
        spare(part, store, spared);
    }
    let is_spared_ttl = |cell: &Cell| cell.leaf == DataType::Expiry && spared_keys.contains(&&cell.name);
    for part in parts.iter_mut() {
        spare(part, store, removed_by(part, store).into_iter().filter(|it| is_spared_ttl(store.cell_of(*it))));
    }
    parts.retain(|part| !part.context.is_empty());
}

fn spare(part: &mut ChunkPart, store: &Store, entries: impl IntoIterator<Item = EntryRef>) {
    let seqs = entries.into_iter().map(|entry| store.dot(entry).seq.0);
    part.context = part.context.subtract(&seqs.map(|seq| (seq, seq)).collect());
}

/// Returns the rank of the oldest writer whose increments to `counter` are not among `named`.
fn oldest_unseen_rank(store: &Store, counter: &Cell, named: &DotSet) -> Option<Rank> {
    let totals = store.find(counter).into_iter().flat_map(|found| store.entries(found));
    let totals = totals.map(|entry| (entry, store.dot(entry).writer.rank()));
    // A sum may have been made of just the totals that are named.
    let named_amount = |sum: &CounterSum| {
        let writers = named.iter().map(|(writer, _)| writer).filter(|writer| sum.covers(*writer));
        let deleted = writers.filter_map(|writer| store.deleted_total(counter, writer));
        deleted.filter(|it| named.contains(it.up_to)).map(|it| it.total).reduce(i128::saturating_add)
    };
    let sums = store.sums(counter).filter(|(_, sum)| named_amount(sum) != Some(sum.totals));
    let sums = sums.map(|(entry, sum)| (entry, sum.from));
    totals.chain(sums).filter(|(entry, _)| !named.contains(store.dot(*entry))).map(|(_, rank)| rank).min()
}
