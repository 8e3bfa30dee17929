//! Notices when a retried write needs attention: when it gains a second attempt, and when
//! something that one of its attempts wrote is removed. `types/retries.rs` decides what follows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::{CellRef, Store};
use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::structures::blocks::Position;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::baseline::Baseline;
use crate::values::payload::request::{self, Effect, Overwritten, Recorded};

/// A request with several attempts. Requests are ordered by their first attempts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RetriedRequest {
    /// The stamp and the record of its first attempt.
    pub first: (Stamp, Dot),
    /// Its idempotency key.
    pub key: String,
}

/// Local indexes over the idempotency keys that have several records. They are empty otherwise.
#[derive(Debug, Default)]
pub(super) struct RetryIndex {
    /// The keys to check.
    due: BTreeSet<String>,
    /// By the dot of an attempt's record: its first sequence number and its key.
    attempts: BTreeMap<Dot, (u64, String)>,
    /// The keys of the increments in a writer's total, by sequence number.
    increments: BTreeMap<(Cell, WriterId), BTreeMap<u64, String>>,
    /// The entries that retries have overwritten, with the request of each retry.
    overwritten: BTreeMap<Overwritten, RetriedRequest>,
    /// The totals in `increments` of which a part may have been deleted.
    suspect: BTreeSet<(Cell, WriterId)>,
}

impl Store {
    /// Checks whether a record that is about to be linked at `place` has the key of a neighbour.
    pub(super) fn note_request(&mut self, cell: CellRef, place: Position, payload: &[u8]) {
        let index = &self.cells[cell.0 as usize].entries;
        let neighbours = [index.range(index.start(), place).next_back(), index.get(place)];
        if neighbours.into_iter().flatten().any(|slot| request::may_share_key(self.entry(slot).payload, payload)) {
            self.retries.due.extend(Recorded::parse(payload).map(|Recorded(key, ..)| key));
        }
    }

    /// Makes the request due again when an entry of the attempt with this record is removed, or one
    /// of its increments is deleted.
    pub fn watch_attempt(&mut self, request: &RetriedRequest, record: Dot, effect: &Effect) {
        let (Effect(dots_before, added), key) = (effect, &request.key);
        self.retries.attempts.insert(record, (record.seq.0.saturating_sub(*dots_before), key.clone()));
        if record != request.first.1 {
            self.retries.overwritten.extend(effect.overwritten().map(|entry| (entry, request.clone())));
        }
        for (counter, seq) in added.iter().filter_map(|added| Some((added.counter()?, added.dot(record).seq.0))) {
            if seq > self.deleted_up_to(&counter, record.writer) {
                self.retries.increments.entry((counter, record.writer)).or_default().insert(seq, key.to_owned());
            }
        }
    }

    /// The requests whose retries have overwritten one of these entries.
    pub fn overwriting_retries(&self, entries: RangeInclusive<Overwritten>) -> impl Iterator<Item = &RetriedRequest> {
        self.retries.overwritten.range(entries).map(|(_, request)| request)
    }

    /// Notes an entry that has been linked, or unlinked if `is_removed`.
    #[inline]
    pub(super) fn note_for_retries(&mut self, cell: u32, (writer, seq): (u32, u64), payload: &[u8], is_removed: bool) {
        if !self.retries.attempts.is_empty() {
            let dot = Dot { writer: self.writers.get(writer).id(), seq: Seq(seq) };
            self.retries.note(&self.cells[cell as usize].cell, dot, payload, is_removed);
        }
    }

    /// The idempotency keys to check, each returned once.
    pub fn take_retried_keys(&mut self) -> BTreeSet<String> {
        while let Some(total) = self.retries.suspect.pop_first() {
            let deleted = self.deleted_up_to(&total.0, total.1);
            let Some(keys) = self.retries.increments.get_mut(&total) else { continue };
            self.retries.due.extend(keys.extract_if(..=deleted, |_, _| true).map(|(_, key)| key));
            if keys.is_empty() {
                self.retries.increments.remove(&total);
            }
        }
        std::mem::take(&mut self.retries.due)
    }
}

impl RetryIndex {
    fn note(&mut self, cell: &Cell, dot: Dot, payload: &[u8], is_removed: bool) {
        let about = || {
            Baseline::parse(payload)
                .ok()
                .map(|it| ((Cell { leaf: it.leaf, ..cell.clone() }, it.up_to.writer), it.up_to))
        };
        match cell.leaf {
            leaf if leaf.is_counter() => drop(self.suspect.insert((cell.clone(), dot.writer))),
            DataType::Baseline => self.suspect.extend(about().map(|(total, _)| total)),
            _ if !is_removed => {}
            DataType::Repeat => {
                self.due.extend(
                    about().and_then(|(total, increment)| self.increments.get(&total)?.get(&increment.seq.0)).cloned(),
                );
            }
            _ if request::is_cell(cell) => self.forget(dot, payload),
            _ => {
                let attempt = self.attempts.range(dot..).next();
                let attempt = attempt.filter(|(record, (first, _))| record.writer == dot.writer && *first <= dot.seq.0);
                self.due.extend(attempt.map(|(_, (_, key))| key.clone()));
            }
        }
    }

    fn forget(&mut self, record: Dot, payload: &[u8]) {
        let Some(Recorded(_, _, Some(effect))) = self.attempts.remove(&record).and_then(|_| Recorded::parse(payload))
        else {
            return;
        };
        for entry in effect.overwritten() {
            self.overwritten.remove(&entry);
        }
        for (counter, seq) in effect.1.iter().filter_map(|added| Some((added.counter()?, added.dot(record).seq.0))) {
            let total = (counter, record.writer);
            if self.increments.get_mut(&total).is_some_and(|keys| keys.remove(&seq).is_some() && keys.is_empty()) {
                self.increments.remove(&total);
            }
        }
    }
}
