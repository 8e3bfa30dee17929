//! Corrective writes that a replica makes when a join reveals a race between two writes.
//!
//! | race | correction |
//! |---|---|
//! | two replicas applied one request | merge the attempts (`types/retries.rs`) |
//! | a counter was deleted during an increment | an entry that subtracts the deleted total |
//! | a write was concurrent with a first TTL | an entry that applies the TTL to it |
//! | a write brought back a deleted TTL | remove the TTL again (`store/ended_ttls.rs`) |
//! | a value overtook the deletion before it | remove the old TTL (`store/orphaned_ttls.rs`) |
//! | a TTL was removed without one of its values | a fallback (`store/lost_deadlines.rs`) |
//!
//! Each correction is idempotent. For the first two, the affected writer acts immediately. Other
//! replicas wait briefly and act only if it has not, since it may be frozen or dead.

use std::collections::{BTreeMap, BTreeSet};

use super::idempotency::Idempotency;
use super::node::Node;
use crate::ids::dot::Dot;
use crate::store::{ItemKey, LostDeadline, TtlFormat};
use crate::time::{Timestamp, Turn};
use crate::types::expiry::{Uncovered, put_cover};
use crate::types::{counter, key_expiry};
use crate::values::cell::Cell;
use crate::values::payload::baseline::Baseline;
use crate::values::payload::expiry::{COVER_DOTS_MAX, Cover};
use crate::wire::formats::Formats;

/// The minimum delay before a replica corrects a race that affects another replica's write. The
/// actual delay is random and up to twice as long, so that usually only one replica writes the
/// correction.
const WAIT_MS: u64 = 250;
/// How many times a counter correction is postponed while some of the incrementing writer's writes
/// have not arrived. One of those writes may already subtract the deleted amount.
const TRIES: u8 = 16;

/// The pending corrections and the time at which they are due.
#[derive(Debug, Default)]
pub struct Corrections {
    due: Option<Timestamp>,
    /// Deleted counter amounts that a concurrent increment has brought back, each with the number
    /// of times that its correction may still be postponed.
    totals: Vec<(Cell, Baseline, u8)>,
    uncovered: BTreeMap<ItemKey, Uncovered>,
    /// The expiry entries that would apply a deleted TTL to newer data, and unused fallbacks.
    ended_ttls: Vec<Dot>,
    /// The items and keys whose TTL has outlived the values that it was set on.
    orphaned: BTreeSet<ItemKey>,
    lost_deadlines: Vec<LostDeadline>,
}

impl Corrections {
    pub fn is_idle(&self) -> bool {
        self.due.is_none()
    }

    pub fn due(&self, node: &Node) -> Option<Timestamp> {
        let due = self.due.filter(|_| node.is_consistent())?;
        Some(due).max(node.caught_up_at())
    }

    /// Schedules corrections for the races that the store detected during joins.
    pub fn plan(&mut self, node: &mut Node, idempotency: &mut Idempotency, turn: &mut Turn<'_>) {
        // Look for requests that were applied twice only if no repair is half applied. During a
        // repair, an entry that seems to have been removed may simply not have arrived yet.
        if node.is_consistent() && idempotency.merge_attempts(node) {
            self.due = Some(turn.now);
        }
        self.check_changed_items(node, turn.now);
        node.store.review_expiring_keys();
        for key in node.store.take_maybe_orphaned_keys() {
            self.note_if_orphaned(node, key);
        }
        self.ended_ttls.extend(node.store.take_ended_ttls(node.is_consistent()));
        if node.store.has_uncovered_keys() || !self.ended_ttls.is_empty() || !self.orphaned.is_empty() {
            self.due = Some(turn.now);
        }
        for (cell, baseline) in node.store.take_reappeared_totals() {
            if node.store.lacks_baseline(&cell, baseline) {
                self.totals.push((cell, baseline, TRIES));
            }
        }
        if self.due.is_none() && (idempotency.has_duplicates() || !self.totals.is_empty()) {
            self.due = Some(turn.now.plus_ms(WAIT_MS + (turn.chance)() % WAIT_MS));
        }
    }

    /// Runs all checks of one item together, because only the first has to search for its cells.
    fn check_changed_items(&mut self, node: &mut Node, now: Timestamp) {
        for (key, removed) in node.store.take_changed_items() {
            let (cell, element) = &key;
            if cell.is_whole_collection(element) {
                self.lost_deadlines.extend(LostDeadline::of_key(&node.store, &key, &removed));
                continue;
            }
            node.store.check_for_ended_ttl(&key);
            let item = node.store.item(cell, element);
            self.lost_deadlines.extend(LostDeadline::of_item(&node.store, &key, &item, &removed));
            // Only its author knows that the values of a fallback are not just in transit.
            self.ended_ttls.extend(item.unused_fallbacks().filter(|dot| node.writer.id == Some(dot.writer)));
            if let Some(uncovered) = Uncovered::find(&node.store, &item, cell) {
                node.store.note_uncovered(&key, true);
                self.uncovered.insert(key.clone(), uncovered);
                self.due = Some(now);
            }
            self.note_if_orphaned(node, key);
        }
        if !self.lost_deadlines.is_empty() {
            self.due = Some(now);
        }
    }

    /// Writes the fallbacks, including those for the TTLs that other corrections have just removed.
    fn keep_deadlines(&mut self, node: &mut Node, mut lost_deadlines: Vec<LostDeadline>, turn: &mut Turn<'_>) {
        self.check_changed_items(node, turn.now);
        lost_deadlines.append(&mut self.lost_deadlines);
        if node.ttl_format(turn.now) != TtlFormat::Generations {
            return;
        }
        for lost in lost_deadlines {
            let (Some(fallback), (cell, element)) = (lost.fallback(&node.store), &lost.item) else { continue };
            for dots in fallback.dots.chunks(COVER_DOTS_MAX) {
                let cover = Cover { dots: dots.to_vec(), ..fallback };
                node.correct(|write| put_cover(write, (cell, element), &cover), turn);
            }
        }
    }

    fn note_if_orphaned(&mut self, node: &Node, item: ItemKey) {
        // A bootstrap does not show whether the values were deleted or have expired.
        if node.repair.is_complete() && !node.store.orphaned_ttl(&item).is_empty() {
            self.orphaned.insert(item);
        }
    }

    /// Writes the corrections that are due at `by` and still needed.
    pub fn make(&mut self, node: &mut Node, idempotency: &mut Idempotency, by: Timestamp, turn: &mut Turn<'_>) {
        self.plan(node, idempotency, turn);
        if self.due(node).is_none_or(|at| at > by) {
            return;
        }
        let Self { totals, uncovered, mut ended_ttls, orphaned, lost_deadlines, due: _ } = std::mem::take(self);
        ended_ttls.extend(orphaned.iter().flat_map(|it| node.store.orphaned_ttl(it)));
        let may_subtract = node.members.member_lacking(Formats::WITH_OBSERVED, turn.now).is_none();
        idempotency.cancel_planned(node, turn);
        if !ended_ttls.is_empty() {
            let writer = node.own_writer(turn);
            node.drop_entries(writer, &ended_ttls, turn);
        }
        self.keep_deadlines(node, lost_deadlines, turn);
        for (cell, baseline, tries) in totals {
            if !may_subtract || !node.store.lacks_baseline(&cell, baseline) {
                continue;
            }
            let writer = baseline.up_to.writer;
            let (newest, _) = counter::total_of(&node.store, &cell, writer).expect("the baseline applies to it");
            if node.store.has_seen_up_to(writer, node.store.dot(newest).seq) {
                node.correct(|write| Ok(write.put(&cell.baselines(), &baseline.payload())?), turn);
            } else if tries > 0 {
                self.totals.push((cell, baseline, tries - 1));
            }
        }
        if node.ttl_format(turn.now) == TtlFormat::Generations {
            for (key, uncovered) in &uncovered {
                node.correct(|write| uncovered.cover(write, key), turn);
            }
        }
        for (key, (time, bounds)) in node.store.take_uncovered_keys() {
            for dots in bounds.dots().collect::<Vec<_>>().chunks(COVER_DOTS_MAX) {
                node.correct(|write| key_expiry::cover(write, &key, time, dots), turn);
            }
        }
        if node.batch_due(turn.now).is_some_and(|at| at <= turn.now) {
            node.flush(turn);
        }
    }
}
