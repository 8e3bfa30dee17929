//! Times in which this replica cannot reach the broker, while the others may go on folding.
//!
//! What it accepts meanwhile is written under an *offline* id, which is folded a week later than others. Writes that were under way when
//! the outage began have an ordinary id. If folding removes them, values are written again; increments are not, since they may be in a
//! sum already.

use super::Replica;
use crate::effect::Verdict;
use crate::store::Late;
use crate::time::{Timestamp, Turn};
use crate::values::cell::DataType;
use crate::values::payload::request;

/// A broker that answers no publish for so long counts as away: a connection can fail without notice.
const SILENCE_MS: u64 = 3_000;

/// After a long outage corrections wait until the ledger is here, which decides who is corrected.
const CATCH_UP_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct Outage {
    /// When the first frame was published since the broker last answered.
    asked_at: Option<Timestamp>,
    /// Since when the broker is away.
    began: Option<Timestamp>,
    /// When the last outage ended that was long enough for the others to fold.
    long_ended: Option<Timestamp>,
}

impl Outage {
    pub fn is_on(&self) -> bool {
        self.began.is_some()
    }

    pub fn note_publish(&mut self, now: Timestamp) {
        self.asked_at.get_or_insert(now);
    }

    /// Until when corrections wait.
    pub fn caught_up_at(&self) -> Option<Timestamp> {
        self.long_ended.map(|at| at.plus_ms(CATCH_UP_MS))
    }
}

impl Replica {
    pub(super) fn note_verdict(&mut self, verdict: Verdict, now: Timestamp) {
        self.outage.asked_at = None;
        if verdict == Verdict::Failed {
            return self.begin_outage(now);
        }
        let long_ms = self.pace().wait_ms / 2;
        if self.outage.began.take().is_some_and(|at| now.since_ms(at) > long_ms) {
            self.outage.long_ended = Some(now);
        } else if self.outage.long_ended.is_none_or(|at| now.since_ms(at) > long_ms) {
            // Whatever is folded from now on includes the late writes.
            (self.outage.long_ended, self.store.late) = (None, Late::default());
        }
    }

    pub(super) fn notice_silence(&mut self, now: Timestamp) {
        if let Some(at) = self.outage.asked_at.filter(|at| now.since_ms(*at) > SILENCE_MS) {
            self.begin_outage(at);
        }
    }

    fn begin_outage(&mut self, at: Timestamp) {
        if !self.outage.is_on() {
            self.outage.began = Some(at);
            self.store.late.dots.extend(&self.outbox.unsettled_dots());
        }
    }

    /// Writes values again that folding has removed. Their frames arrive after all, and remove what they had replaced.
    pub(super) fn rescue(&mut self, turn: &mut Turn<'_>) {
        for (cell, payload) in std::mem::take(&mut self.store.late.dropped) {
            let is_expiry = cell.leaf == DataType::Expiry && !request::is_cell(&cell);
            if is_expiry || (cell.has_value() && !cell.leaf.is_counter()) {
                // With its clock, and in place of nothing: it stays concurrent with what others wrote meanwhile.
                self.correct(|write| Ok(write.put(&cell, &payload)?), turn);
                self.counts.rescued += 1;
            }
        }
    }
}
