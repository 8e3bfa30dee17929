//! Detects when a retried write must be reconciled: when a second attempt with the same idempotency
//! key arrives, and when an entry written by one of the attempts is removed. `types/retries.rs`
//! does the reconciliation.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::{CellRef, EntryRef, Store};
use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::structures::blocks::BlockPosition;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::baseline::Baseline;
use crate::values::payload::request::{self, Effect, Overwritten, Recorded};

/// A request that was applied more than once under the same idempotency key. Requests sort by their
/// first attempt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RetriedRequest {
    /// The timestamp of the first attempt and the dot of its idempotency record.
    pub first: (Stamp, Dot),
    /// The idempotency key that the attempts share.
    pub key: String,
}

/// Local indexes over the idempotency keys that have more than one record. They are empty if no
/// request was applied twice.
#[derive(Debug, Default)]
pub(super) struct RetryIndex {
    /// Idempotency keys of requests that were applied more than once, and whose duplicate effects
    /// must be checked and undone.
    due: BTreeSet<String>,
    /// Maps the dot of an idempotency record to the first sequence number written by the same
    /// attempt of the request, and to the request.
    attempts: BTreeMap<Dot, (u64, RetriedRequest)>,
    /// For each counter and writer, the idempotency keys of the retried increments, by sequence
    /// number.
    increments: BTreeMap<(Cell, WriterId), BTreeMap<u64, String>>,
    /// The retried increments whose record has arrived first, with their counter and key.
    in_transit: BTreeMap<Dot, (Cell, String)>,
    /// Maps each entry that a retry has overwritten to the retried request.
    overwritten: BTreeMap<Overwritten, RetriedRequest>,
    /// Counter totals that may have been partly deleted, and must be checked against `increments`.
    maybe_deleted: BTreeSet<(Cell, WriterId)>,
}

impl Store {
    /// Detects a request that was applied twice. Idempotency records are sorted by key, so a
    /// duplicate of the new record at `place` would be adjacent to it. If an adjacent record may
    /// have the same key, the key is queued for deduplication.
    pub(super) fn note_request(&mut self, cell: CellRef, place: BlockPosition, payload: &[u8]) {
        let index = &self.cells[cell.0].entries;
        let neighbours = [index.range(index.start(), place).next_back(), index.get(place)];
        if neighbours.into_iter().flatten().any(|slot| request::may_share_key(self.entry(slot).payload, payload)) {
            self.retries.due.extend(Recorded::parse(payload).map(|Recorded(key, ..)| key));
        }
    }

    /// Tracks one attempt of a request that was applied more than once. The request is deduplicated
    /// again if one of the attempt's entries is removed or one of its increments is deleted.
    pub fn watch_attempt(&mut self, request: &RetriedRequest, record: Dot, effect: &Effect) {
        let (Effect(dots_before, added), key) = (effect, &request.key);
        self.retries.attempts.insert(record, (record.seq.0.saturating_sub(*dots_before), request.clone()));
        if record != request.first.1 {
            self.retries.overwritten.extend(effect.overwritten().map(|entry| (entry, request.clone())));
        }
        for (counter, increment) in added.iter().filter_map(|added| Some((added.counter()?, added.dot(record)))) {
            let seq = increment.seq.0;
            if self.is_in_transit(&counter, increment) {
                self.retries.in_transit.insert(increment, (counter, key.clone()));
            } else if seq > self.deleted_up_to(&counter, record.writer) {
                self.retries.increments.entry((counter, record.writer)).or_default().insert(seq, key.to_owned());
            }
        }
    }

    /// Returns whether neither an increment nor its removal has arrived, nor any total of its
    /// writer. Repair can deliver a request's record without them.
    pub fn is_in_transit(&self, counter: &Cell, increment: Dot) -> bool {
        !self.has_seen(increment)
            && !self.is_retired(increment.writer)
            && self.deleted_up_to(counter, increment.writer) == u64::MAX
    }

    /// Returns the requests whose retries overwrote any of the given entries.
    pub fn overwriting_retries(&self, entries: RangeInclusive<Overwritten>) -> impl Iterator<Item = &RetriedRequest> {
        self.retries.overwritten.range(entries).map(|(_, request)| request)
    }

    /// Returns the timestamp of the first attempt, if a known retry wrote `dot`.
    pub fn first_attempt_of(&self, dot: Dot) -> Option<Stamp> {
        let (record, RetriedRequest { first: (stamp, first), .. }) = self.retries.attempt_of(dot)?;
        (record != *first).then_some(*stamp)
    }

    /// If `entry` cancels a duplicate increment whose other attempt is not among the `expired`
    /// entries, returns the record of the duplicate. Collection removes them together, or it would
    /// be taken for a deletion, which applies to the other attempt too.
    pub(super) fn record_cancelled_by(&self, entry: EntryRef, expired: &[EntryRef]) -> Option<Dot> {
        let own = Some(self.cell_of(entry)).filter(|cell| cell.leaf == DataType::Repeat)?;
        let (record, request) = self.retries.attempt_of(Baseline::parse(self.payload(entry)).ok()?.up_to)?;
        let stays = |((cell, writer), keys): (&(Cell, WriterId), &BTreeMap<u64, String>)| {
            let total = self.find(cell).and_then(|found| self.entry_of_writer(found, *writer));
            let counts = |(seq, key): (&u64, &String)| {
                *key == request.key && !self.has_repeat(cell, Dot { writer: *writer, seq: Seq(*seq) })
            };
            total.is_some_and(|total| !expired.contains(&total)) && keys.iter().any(counts)
        };
        let totals = self.retries.increments.iter();
        totals.filter(|((cell, _), _)| cell.name == own.name && cell.path == own.path).any(stays).then_some(record)
    }

    /// Updates the retry index for an entry that was inserted, or removed if `is_removed` is set.
    #[inline]
    pub(super) fn note_for_retries(&mut self, cell: u32, (writer, seq): (u32, u64), payload: &[u8], is_removed: bool) {
        if !self.retries.attempts.is_empty() {
            let dot = Dot { writer: self.writers.get(writer).id(), seq: Seq(seq) };
            self.retries.note(&self.cells[cell].cell, dot, payload, is_removed);
        }
    }

    /// Takes the idempotency keys of requests that were applied more than once and need
    /// deduplication.
    pub fn take_retried_keys(&mut self) -> BTreeSet<String> {
        while let Some(total) = self.retries.maybe_deleted.pop_first() {
            let deleted = self.deleted_up_to(&total.0, total.1);
            let Some(keys) = self.retries.increments.get_mut(&total) else { continue };
            self.retries.due.extend(keys.extract_if(..=deleted, |_, _| true).map(|(_, key)| key));
            if keys.is_empty() {
                self.retries.increments.remove(&total);
            }
        }
        if !self.retries.in_transit.is_empty() {
            let mut awaited = std::mem::take(&mut self.retries.in_transit);
            let arrived = awaited.extract_if(.., |dot, (counter, _)| !self.is_in_transit(counter, *dot));
            let keys: Vec<String> = arrived.map(|(_, (_, key))| key).collect();
            self.retries.due.extend(keys);
            self.retries.in_transit = awaited;
        }
        std::mem::take(&mut self.retries.due)
    }
}

impl RetryIndex {
    /// Returns the record and the request of the tracked attempt that wrote `dot`.
    fn attempt_of(&self, dot: Dot) -> Option<(Dot, &RetriedRequest)> {
        let (record, (first_seq, request)) = self.attempts.range(dot..).next()?;
        (record.writer == dot.writer && *first_seq <= dot.seq.0).then_some((*record, request))
    }

    fn note(&mut self, cell: &Cell, dot: Dot, payload: &[u8], is_removed: bool) {
        let parse_baseline = || {
            Baseline::parse(payload)
                .ok()
                .map(|it| ((Cell { leaf: it.leaf, ..cell.clone() }, it.up_to.writer), it.up_to))
        };
        match cell.leaf {
            leaf if leaf.is_counter() => drop(self.maybe_deleted.insert((cell.clone(), dot.writer))),
            DataType::Baseline => self.maybe_deleted.extend(parse_baseline().map(|(total, _)| total)),
            _ if !is_removed => {}
            DataType::Repeat => {
                self.due.extend(
                    parse_baseline()
                        .and_then(|(total, increment)| self.increments.get(&total)?.get(&increment.seq.0))
                        .cloned(),
                );
            }
            _ if request::is_cell(cell) => self.forget(dot, payload),
            _ => self.due.extend(self.attempt_of(dot).map(|(_, request)| request.key.clone())),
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
        for (counter, increment) in effect.1.iter().filter_map(|added| Some((added.counter()?, added.dot(record)))) {
            self.in_transit.remove(&increment);
            let (total, seq) = ((counter, record.writer), increment.seq.0);
            if self.increments.get_mut(&total).is_some_and(|keys| keys.remove(&seq).is_some() && keys.is_empty()) {
                self.increments.remove(&total);
            }
        }
    }
}
