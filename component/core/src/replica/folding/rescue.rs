//! Times in which this replica cannot reach the broker, while the others may go on folding.
//!
//! What it accepts meanwhile is written under an *offline* id, which is folded a week later than others. Writes that were under way when
//! the outage began have an ordinary id. If folding removes them, the ledger tells which had arrived, and the others are written again.

use std::collections::BTreeMap;

use super::Replica;
use crate::effect::Verdict;
use crate::ids::dot::Dot;
use crate::store::Late;
use crate::time::{Timestamp, Turn};
use crate::types::counter;
use crate::types::once::Once;
use crate::values::catalog::Catalog;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::{request, total};

/// A broker that answers no publish for so long counts as away: a connection can fail without notice.
const SILENCE_MS: u64 = 3_000;

/// After a long outage corrections wait until the ledger and the requests of others are here.
const CATCH_UP_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct Outage {
    /// When the first frame was published since the broker last answered.
    asked_at: Option<Timestamp>,
    /// Since when the broker is away.
    began: Option<Timestamp>,
    /// When the last outage ended that was long enough for the others to fold.
    long_ended: Option<Timestamp>,
    /// The increments that were under way, by counter and first dot, each with the total before it.
    /// `None`: it began a total.
    increments: BTreeMap<Cell, BTreeMap<Dot, Option<i128>>>,
    /// The writes that were under way, by first dot, with their idempotency keys.
    keys: BTreeMap<Dot, Option<Once>>,
}

impl Outage {
    pub fn is_on(&self) -> bool {
        self.began.is_some()
    }

    pub fn note_publish(&mut self, now: Timestamp) {
        self.asked_at.get_or_insert(now);
    }
}

impl Replica {
    pub(super) fn note_verdict(&mut self, verdict: Verdict, now: Timestamp) {
        self.outage.asked_at = None;
        if verdict == Verdict::Failed {
            return self.begin_outage(now);
        }
        if self.outage.is_on() {
            self.collector.postpone(now);
            self.clocks.resume(now);
        }
        let long_ms = self.pace().wait_ms / 2;
        if self.outage.began.take().is_some_and(|at| now.since_ms(at) > long_ms) {
            self.outage.long_ended = Some(now);
            self.inbox_check.require();
        } else if self.outage.long_ended.is_none_or(|at| now.since_ms(at) > 4 * long_ms) {
            // Whatever is folded from now on includes the late writes.
            (self.outage, self.store.late) = (Outage::default(), Late::default());
        }
    }

    pub(super) fn notice_silence(&mut self, now: Timestamp) {
        if let Some(at) = self.outage.asked_at.filter(|at| now.since_ms(*at) > SILENCE_MS) {
            self.begin_outage(at);
        }
    }

    fn begin_outage(&mut self, at: Timestamp) {
        if self.outage.is_on() {
            return;
        }
        self.outage.began = Some(at);
        for written in self.outbox.unconfirmed() {
            let Dot { writer, seq } = written.first;
            self.store.late.dots.insert_span(writer, seq.0, written.dots.of(writer).map_or(seq.0, |own| own.max()));
            self.outage.keys.insert(written.first, written.once.clone());
            for count in &written.counts {
                let former = count.former.map(|(_, total)| total);
                self.outage.increments.entry(count.cell.clone()).or_default().insert(written.first, former);
            }
        }
    }

    /// Until when corrections wait.
    pub(super) fn caught_up_at(&self) -> Option<Timestamp> {
        self.outage.long_ended.map(|at| at.plus_ms(CATCH_UP_MS.min(self.pace().wait_ms / 2)))
    }

    /// Whether its writer was folded before this dot had arrived. `None`: that is not known any more.
    pub(super) fn was_folded_without(&self, dot: Dot) -> Option<bool> {
        self.store.ledger().tails.of(dot.writer).map(|last| last < dot.seq.0)
    }

    /// Writes again what folding has removed. In doubt values are written, since their late frames remove what they had replaced,
    /// and increments are not.
    pub(super) fn rescue(&mut self, turn: &mut Turn<'_>) {
        if self.caught_up_at().is_none_or(|at| turn.now < at) {
            return;
        }
        let until = self.store.ledger().tails.until;
        let dropped: Vec<_> = self.store.late.dropped.extract_if(.., |(dot, ..)| dot.writer.rank() < until).collect();
        for (dot, cell, payload) in dropped {
            let is_value = cell.has_value()
                || Catalog::of(&cell).is_some_and(|(catalog, _)| catalog != Catalog::Rights)
                || (cell.leaf == DataType::Expiry && !request::is_cell(&cell));
            if cell.leaf.is_counter() {
                let amount = self.missing_amount(dot, &cell, total::amount(cell.leaf, &payload));
                let [up, down] = [amount, -amount].map(|side| u64::try_from(side).unwrap_or(0));
                self.correct(|write| counter::add(write, &cell, up, down), turn);
                self.counts.rescued += u64::from(amount != 0);
            } else if is_value && self.was_folded_without(dot) != Some(false) && !self.was_retried_elsewhere(dot) {
                // With its clock, and in place of nothing: it stays concurrent with what others wrote meanwhile.
                self.correct(|write| Ok(write.put(&cell, &payload)?), turn);
                self.counts.rescued += 1;
            }
        }
    }

    /// Whether the write that made this dot, while it was under way, was applied by another replica.
    fn was_retried_elsewhere(&self, dot: Dot) -> bool {
        let write = self.outage.keys.range(..=dot).next_back().filter(|(first, _)| first.writer == dot.writer);
        write.and_then(|(_, once)| once.as_ref()).is_some_and(|once| once.is_made_by_another(&self.store, dot.writer))
    }

    /// How much of a total is neither in a sum nor was repeated elsewhere.
    fn missing_amount(&self, last: Dot, counter: &Cell, mut total: i128) -> i128 {
        let newest_first = self.outage.increments.get(counter).into_iter().flat_map(|all| all.range(..=last).rev());
        let is_missing = |dot: Dot| dot.writer == last.writer && self.was_folded_without(dot) == Some(true);
        let mut missing = 0;
        for (dot, former) in newest_first.take_while(|(dot, _)| is_missing(**dot)) {
            if !self.was_retried_elsewhere(*dot) {
                missing += total - former.unwrap_or(0);
            }
            let Some(former) = former else { break };
            total = *former;
        }
        missing
    }
}
