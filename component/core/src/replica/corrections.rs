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

use std::collections::{BTreeMap, BTreeSet};

use super::Replica;
use super::deadlines::Deadline;
use crate::ids::dot::WriterId;
use crate::refusal::Refusal;
use crate::store::{ItemKey, TtlFormat, Write};
use crate::time::{Timestamp, Turn};
use crate::types::counter;
use crate::types::expiry::Uncovered;
use crate::types::retries::Retried;
use crate::values::cell::Cell;
use crate::values::payload::baseline::Baseline;
use crate::wire::formats::Formats;

/// Others wait between this and twice as long, at random, so that mostly one of them writes.
const WAIT_MS: u64 = 250;
/// How often a baseline is put off since dots of its writer are missing, of which one may be a restart marker.
const TRIES: u8 = 16;

/// What waits to be corrected.
#[derive(Debug, Default)]
pub(super) struct Corrections {
    pub due: Option<Timestamp>,
    /// Idempotency keys whose attempts need a write.
    keys: BTreeSet<String>,
    /// Deleted totals that have come back, with the tries that are left.
    totals: Vec<(Cell, Baseline, u8)>,
    uncovered: BTreeMap<ItemKey, Uncovered>,
}

impl Replica {
    /// Takes up what the store has noticed while it joined.
    pub(super) fn plan_corrections(&mut self, turn: &mut Turn<'_>) {
        // During a repair an entry that seems removed may just not have arrived.
        if self.repair.is_complete() && !self.repair.is_partial() {
            self.merge_attempts(turn.now);
        }
        for key in self.store.take_changed_items() {
            if let Some(uncovered) = Uncovered::find(&self.store, &key) {
                self.corrections.uncovered.insert(key, uncovered);
                self.corrections.due = Some(turn.now);
            }
        }
        for (cell, baseline) in self.store.take_returned_totals() {
            if self.store.lacks_baseline(&cell, baseline) {
                self.corrections.totals.push((cell, baseline, TRIES));
            }
        }
        let Corrections { due, keys, totals, .. } = &mut self.corrections;
        if due.is_none() && !(keys.is_empty() && totals.is_empty()) {
            *due = Some(turn.now.plus_ms(WAIT_MS + (turn.chance)() % WAIT_MS));
        }
    }

    /// Removes stale entries at once, so that no read shows them. Cancelling an increment is a
    /// write, which is only planned.
    fn merge_attempts(&mut self, now: Timestamp) {
        let before = self.store.root();
        for (key, retried) in Retried::take_due(&mut self.store) {
            let (cancellations, records) = (retried.cancellations(&self.store), retried.settled_records(&self.store));
            let mut writers = cancellations.iter().map(|it| it.writer()).chain(records.iter().map(|it| it.writer));
            if writers.any(|writer| self.writer == Some(writer)) || cancellations.iter().any(|it| it.is_urgent()) {
                self.corrections.due = Some(now);
            }
            if !cancellations.is_empty() || !records.is_empty() {
                self.corrections.keys.insert(key);
            }
        }
        if self.store.root() != before {
            self.recent_roots.note(self.store.root());
        }
    }

    /// Makes the corrections that are due by then, and still needed.
    pub(super) fn make_corrections(&mut self, by: Timestamp, turn: &mut Turn<'_>) {
        self.plan_corrections(turn);
        if !self.is_due(Deadline::Correct, by) {
            return;
        }
        let Corrections { keys, totals, uncovered, due: _ } = std::mem::take(&mut self.corrections);
        let [may_undo, may_subtract] =
            [Formats::WITH_REPEATS, Formats::WITH_OBSERVED].map(|it| self.members.without(it, turn.now).is_none());
        keys.iter().filter(|_| may_undo).for_each(|key| self.cancel_duplicates(key, turn));
        for (cell, baseline, tries) in totals {
            if !may_subtract || !self.store.lacks_baseline(&cell, baseline) {
                continue;
            }
            let writer = baseline.up_to.writer;
            let (newest, _) = counter::total_of(&self.store, &cell, writer).expect("the baseline applies to it");
            if self.store.has_seen_up_to(writer, self.store.dot(newest).seq) {
                self.correct(|write| Ok(write.put(&cell.baselines(), &baseline.payload())?), turn);
            } else if tries > 0 {
                self.corrections.totals.push((cell, baseline, tries - 1));
            }
        }
        if self.ttl_format(turn.now) == TtlFormat::Generations {
            for (key, uncovered) in &uncovered {
                self.correct(|write| uncovered.cover(write, key), turn);
            }
        }
        if self.is_due(Deadline::Burst, turn.now) {
            self.flush(turn);
        }
    }

    fn cancel_duplicates(&mut self, key: &str, turn: &mut Turn<'_>) {
        for retried in Retried::all(&self.store, key) {
            // One by one, since together they may not fit a frame. Records go last, so that others
            // can finish the work.
            let records = retried.settled_records(&self.store);
            for cancellation in retried.cancellations(&self.store) {
                self.correct(|write| cancellation.write(write), turn);
            }
            if !records.is_empty() {
                let writer = self.own_writer(turn);
                self.drop_entries(writer, &records, turn);
            }
        }
    }

    /// Writes without a request, also into a full store. What is refused changes nothing.
    pub(super) fn correct(&mut self, run: impl Fn(&mut Write<'_>) -> Result<(), Refusal>, turn: &mut Turn<'_>) {
        let writer = self.own_writer(turn);
        self.write_as(writer, run, turn);
    }

    /// The same under this id.
    pub(super) fn write_as(
        &mut self,
        writer: WriterId,
        run: impl Fn(&mut Write<'_>) -> Result<(), Refusal>,
        turn: &mut Turn<'_>,
    ) {
        let run = |write: &mut Write<'_>, _| {
            write.lift_limit();
            run(write)
        };
        if let Ok((Some(made), ())) = self.transact(writer, None, run, turn) {
            // Nothing is to be made again after a long freeze: others have the entries of this writer then, or never will.
            self.outbox.add(made);
        }
    }
}
