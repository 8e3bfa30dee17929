//! Local indexes over the database's own records: idempotency keys and token dependencies.
//!
//! Most records are removed at their deadline. Those of sequenced keys live for minutes only, so
//! they wait for garbage collection as expired values do: a retry of the same request may still be
//! in the inbox, and must meet the first attempt to be merged with it.

use std::collections::{BTreeMap, BTreeSet};

use super::state::ENTRY_BYTES;
use super::{CellRef, EntryRef, Store};
use crate::ids::intervals::DotSet;
use crate::time::Timestamp;
use crate::values::cell::Cell;
use crate::values::payload::expiry::Expiry;
use crate::values::payload::request::KeyKind;
use crate::values::payload::{dependency, request};

/// How many items or records one step of a collection handles. Clients are served between steps.
pub(super) const COLLECTED_MAX: usize = 500;

#[derive(Debug, Default)]
pub(super) struct Records {
    /// The slots of the records that are removed at their deadline.
    expiring: BTreeSet<(Timestamp, u32)>,
    /// The slots of the records of sequenced keys.
    sequenced: BTreeSet<(Timestamp, u32)>,
    /// Those of `sequenced` that wait for the later deadline of another record with the same key.
    postponed: BTreeMap<u32, Timestamp>,
    caller_bytes: usize,
    sequenced_bytes: usize,
}

/// Whether the entries of this expiry cell are records of the database, and not TTLs of a value.
pub(super) fn holds_records(cell: &Cell) -> bool {
    request::is_cell(cell) || dependency::is_cell(cell)
}

impl Store {
    /// The part of [`Self::bytes`] that the idempotency keys chosen by callers take.
    pub fn caller_key_bytes(&self) -> usize {
        self.records.caller_bytes
    }

    /// The part of [`Self::bytes`] that sequenced idempotency keys take.
    pub fn sequenced_key_bytes(&self) -> usize {
        self.records.sequenced_bytes
    }

    /// The bytes that count against the limit of the store. Callers' keys have their own budget.
    pub fn limited_bytes(&self) -> usize {
        self.bytes() - self.records.caller_bytes
    }

    /// When the next record expires, apart from those of sequenced keys.
    pub fn next_record_deadline(&self) -> Option<Timestamp> {
        self.records.expiring.first().map(|(at, _)| *at)
    }

    /// The earliest deadline among the records of sequenced keys.
    pub(super) fn oldest_sequenced_deadline(&self) -> Option<Timestamp> {
        self.records.sequenced.first().map(|(at, _)| *at)
    }

    /// Removes the oldest expired records, apart from sequenced keys. Returns whether there were
    /// any.
    pub fn remove_expired_records(&mut self) -> bool {
        let expired = self.records.expiring.range(..=(self.now(), u32::MAX)).take(COLLECTED_MAX);
        let gone: DotSet = expired.map(|(_, slot)| self.dot(EntryRef(*slot))).collect();
        self.remove(gone).changed()
    }

    /// Removes the oldest sequenced keys whose records have all expired by `horizon`. Returns
    /// whether there were any.
    pub(super) fn collect_sequenced_keys(&mut self, horizon: Timestamp) -> bool {
        let due: Vec<_> = self.records.sequenced.range(..=(horizon, u32::MAX)).take(COLLECTED_MAX).copied().collect();
        let mut gone = Vec::new();
        for (at, slot) in due {
            let entry = self.entry(slot);
            let same_key = self.entries_with(CellRef(entry.cell), request::prefix_of_sequenced(entry.payload));
            match same_key.map(|other| self.deadline_of(other.0)).max().filter(|last| *last > horizon) {
                None => gone.push(self.dot(EntryRef(slot))),
                Some(last) => {
                    self.records.sequenced.remove(&(at, slot));
                    self.records.sequenced.insert((last, slot));
                    self.records.postponed.insert(slot, last);
                }
            }
        }
        gone.sort_unstable();
        self.remove(DotSet::from_iter(gone)).changed()
    }

    pub(super) fn deadline_of(&self, slot: u32) -> Timestamp {
        Expiry::of_payload(self.payload(EntryRef(slot))).at
    }

    /// The kind of a record, its deadline and its memory.
    fn describe_record(&self, slot: u32) -> (KeyKind, Timestamp, usize) {
        let payload = &self.table.get(slot).payload;
        let is_request = request::is_cell(self.cell_of(EntryRef(slot)));
        let kind = if is_request { KeyKind::of_payload(payload) } else { KeyKind::Internal };
        (kind, self.deadline_of(slot), ENTRY_BYTES + payload.heap_bytes())
    }

    /// Indexes a record that has just been linked.
    pub(super) fn index_record(&mut self, slot: u32) {
        let (kind, at, bytes) = self.describe_record(slot);
        let Records { expiring, sequenced, caller_bytes, sequenced_bytes, .. } = &mut self.records;
        match kind {
            KeyKind::Caller => *caller_bytes += bytes,
            KeyKind::Sequenced => *sequenced_bytes += bytes,
            KeyKind::Internal => {}
        }
        if kind == KeyKind::Sequenced { sequenced } else { expiring }.insert((at, slot));
    }

    /// The inverse, for a record that is about to be unlinked.
    pub(super) fn forget_record(&mut self, slot: u32) {
        let (kind, at, bytes) = self.describe_record(slot);
        let Records { expiring, sequenced, postponed, caller_bytes, sequenced_bytes } = &mut self.records;
        match kind {
            KeyKind::Caller => *caller_bytes -= bytes,
            KeyKind::Sequenced => *sequenced_bytes -= bytes,
            KeyKind::Internal => {}
        }
        let at = postponed.remove(&slot).unwrap_or(at);
        if kind == KeyKind::Sequenced { sequenced } else { expiring }.remove(&(at, slot));
    }

    /// Checks the indexes by brute force.
    pub(super) fn assert_records(&self) {
        let cells = [request::cell(), dependency::cell()].map(|cell| self.find(&cell));
        let mut expected = Records::default();
        for EntryRef(slot) in cells.into_iter().flatten().flat_map(|found| self.entries(found)) {
            let (kind, at, bytes) = self.describe_record(slot);
            let index = if kind == KeyKind::Sequenced { &mut expected.sequenced } else { &mut expected.expiring };
            index.insert((self.records.postponed.get(&slot).copied().unwrap_or(at), slot));
            expected.caller_bytes += if kind == KeyKind::Caller { bytes } else { 0 };
            expected.sequenced_bytes += if kind == KeyKind::Sequenced { bytes } else { 0 };
        }
        let [actual, expected] =
            [&self.records, &expected].map(|it| (&it.expiring, &it.sequenced, it.caller_bytes, it.sequenced_bytes));
        assert_eq!(actual, expected, "each record is in exactly one index, and is counted");
    }
}
