//! Changes that a replica makes by itself when a join shows that two writes were concurrent.
//!
//! | race | correction |
//! |---|---|
//! | two replicas applied one request | merge the attempts (`types/retries.rs`) |
//! | a counter was deleted during an increment | a baseline for the total that came back |
//! | a write missed the first TTL of its item | a cover, so that it expires with the item |
//!
//! Each is idempotent. For the first two the writer concerned acts at once. Others wait a moment,
//! and step in only if it did not: it may be frozen or dead.

use std::collections::BTreeMap;

use super::idempotency::Idempotency;
use super::node::Node;
use crate::store::{ItemKey, TtlFormat};
use crate::time::{Timestamp, Turn};
use crate::types::counter;
use crate::types::expiry::Uncovered;
use crate::values::cell::Cell;
use crate::values::payload::baseline::Baseline;
use crate::wire::formats::Formats;

/// Others wait between this and twice as long, at random, so that mostly one of them writes.
const WAIT_MS: u64 = 250;
/// How often a baseline is put off since dots of its writer are missing, of which one may be a restart marker.
const TRIES: u8 = 16;

/// What waits to be corrected.
#[derive(Debug, Default)]
pub struct Corrections {
    due: Option<Timestamp>,
    /// Deleted totals that have come back, with the tries that are left.
    totals: Vec<(Cell, Baseline, u8)>,
    uncovered: BTreeMap<ItemKey, Uncovered>,
}

impl Corrections {
    pub fn is_idle(&self) -> bool {
        self.due.is_none()
    }

    pub fn due(&self, node: &Node) -> Option<Timestamp> {
        let due = self.due.filter(|_| node.is_whole())?;
        Some(due).max(node.caught_up_at())
    }

    /// Takes up what the store has noticed while it joined.
    pub fn plan(&mut self, node: &mut Node, idempotency: &mut Idempotency, turn: &mut Turn<'_>) {
        // During a repair an entry that seems removed may just not have arrived.
        if node.is_whole() && idempotency.merge_attempts(node) {
            self.due = Some(turn.now);
        }
        for key in node.store.take_changed_items() {
            if let Some(uncovered) = Uncovered::find(&node.store, &key) {
                self.uncovered.insert(key, uncovered);
                self.due = Some(turn.now);
            }
        }
        for (cell, baseline) in node.store.take_returned_totals() {
            if node.store.lacks_baseline(&cell, baseline) {
                self.totals.push((cell, baseline, TRIES));
            }
        }
        if self.due.is_none() && (idempotency.has_duplicates() || !self.totals.is_empty()) {
            self.due = Some(turn.now.plus_ms(WAIT_MS + (turn.chance)() % WAIT_MS));
        }
    }

    /// Makes the corrections that are due by then, and still needed.
    pub fn make(&mut self, node: &mut Node, idempotency: &mut Idempotency, by: Timestamp, turn: &mut Turn<'_>) {
        self.plan(node, idempotency, turn);
        if self.due(node).is_none_or(|at| at > by) {
            return;
        }
        let Self { totals, uncovered, due: _ } = std::mem::take(self);
        let may_subtract = node.members.without(Formats::WITH_OBSERVED, turn.now).is_none();
        idempotency.cancel_planned(node, turn);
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
        if node.burst_due(turn.now).is_some_and(|at| at <= turn.now) {
            node.flush(turn);
        }
    }
}
