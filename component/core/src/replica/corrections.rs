//! Writes that a replica makes by itself, so that a repeated request counts once and a deleted total stays deleted.
//!
//! The writer concerned corrects at once. Others wait a moment, and step in only if it did not: it may be frozen or dead.

use std::collections::BTreeSet;

use super::Replica;
use super::deadlines::Deadline;
use crate::ids::dot::{Dot, WriterId};
use crate::refusal::Refusal;
use crate::store::Write;
use crate::time::{Timestamp, Turn};
use crate::types::{counter, once};
use crate::values::cell::Cell;
use crate::values::payload::baseline::Baseline;
use crate::values::payload::request::Effect;
use crate::wire::formats::Formats;

/// Others wait between this and twice as long, at random, so that mostly one of them writes.
const WAIT_MS: u64 = 250;
/// How often a baseline is put off since dots of its writer are missing, of which one may be a restart marker.
const TRIES: u8 = 16;

/// What waits to be corrected.
#[derive(Debug, Default)]
pub(super) struct Corrections {
    pub due: Option<Timestamp>,
    /// Idempotency keys with more than one write.
    keys: BTreeSet<String>,
    /// Deleted totals that have come back, with the tries that are left.
    totals: Vec<(Cell, Baseline, u8)>,
}

impl Replica {
    /// Takes up what the store has noticed while it joined.
    pub(super) fn plan_corrections(&mut self, turn: &mut Turn<'_>) {
        let mut keys = self.store.take_repeated_keys();
        let is_own = |(last, _): &(Dot, Effect)| self.writer == Some(last.writer);
        while let Some(key) = keys.pop_first() {
            if once::repetitions(&self.store, &key).iter().any(is_own) {
                self.corrections.due = Some(turn.now);
            }
            self.corrections.keys.insert(key);
        }
        for (cell, baseline) in self.store.take_returned_totals() {
            if self.store.lacks_baseline(&cell, baseline) {
                self.corrections.totals.push((cell, baseline, TRIES));
            }
        }
        let Corrections { due, keys, totals } = &mut self.corrections;
        if due.is_none() && !(keys.is_empty() && totals.is_empty()) {
            *due = Some(turn.now.plus_ms(WAIT_MS + (turn.chance)() % WAIT_MS));
        }
    }

    /// Makes the corrections that are due by then, and still needed.
    pub(super) fn make_corrections(&mut self, by: Timestamp, turn: &mut Turn<'_>) {
        self.plan_corrections(turn);
        if !self.is_due(Deadline::Correct, by) {
            return;
        }
        let Corrections { keys, totals, .. } = std::mem::take(&mut self.corrections);
        let [may_undo, may_subtract] =
            [Formats::WITH_REPEATS, Formats::WITH_OBSERVED].map(|it| self.members.without(it, turn.now).is_none());
        keys.iter().filter(|_| may_undo).for_each(|key| self.undo_repetitions(key, turn));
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
        if self.is_due(Deadline::Burst, turn.now) {
            self.flush(turn);
        }
    }

    fn undo_repetitions(&mut self, key: &str, turn: &mut Turn<'_>) {
        for (last, Effect(dots_before, counts)) in once::repetitions(&self.store, key) {
            // One by one, since together they may not fit a frame. The record goes last, so that others can finish the work.
            counts.iter().for_each(|added| self.correct(|write| once::undo_count(write, last, added), turn));
            let rest = |write: &mut Write<'_>| {
                once::undo_rest(write, last, dots_before);
                Ok(())
            };
            self.correct(rest, turn);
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
