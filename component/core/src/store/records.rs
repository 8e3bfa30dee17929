//! Local indexes over the database's internal records: idempotency keys and session token
//! dependencies.
//!
//! Most records are removed at their deadline. Sequenced keys, which client libraries generate for
//! automatic retries, live for only minutes. They wait for garbage collection like expired values,
//! because a retry may still be in the inbox and can only be deduplicated while the first attempt's
//! record exists.

use std::collections::{BTreeMap, BTreeSet};

use super::state::ENTRY_BYTES;
use super::{CellRef, EntryRef, Store};
use crate::ids::intervals::DotSet;
use crate::time::Timestamp;
use crate::values::cell::Cell;
use crate::values::payload::expiry::Expiry;
use crate::values::payload::request::IdempotencyKeyKind;
use crate::values::payload::{dependency, request};

/// Maximum number of items or records that one garbage collection step processes. Clients are
/// served between steps.
pub(super) const COLLECTED_MAX: usize = 500;

#[derive(Debug, Default)]
pub(super) struct Records {
    /// Deadlines and slots of the records that are removed as soon as their deadline passes.
    expiring: BTreeSet<(Timestamp, u32)>,
    /// Deadlines and slots of the idempotency records of client libraries (sequenced keys). They
    /// outlive their deadline until garbage collection, since a retry may still be in the inbox.
    sequenced: BTreeSet<(Timestamp, u32)>,
    /// The slots of idempotency records that are kept past their own deadline because another
    /// record with the same key expires later. The value is that later deadline.
    postponed: BTreeMap<u32, Timestamp>,
    caller_bytes: usize,
    sequenced_bytes: usize,
}

/// Returns whether this expiry cell holds internal records (idempotency keys or session token
/// dependencies) rather than the TTLs of a value.
pub(super) fn holds_records(cell: &Cell) -> bool {
    request::is_cell(cell) || dependency::is_cell(cell)
}

impl Store {
    /// Returns the part of [`Self::bytes`] used by idempotency keys that applications chose.
    pub fn caller_key_bytes(&self) -> usize {
        self.records.caller_bytes
    }

    /// Returns the part of [`Self::bytes`] used by the idempotency keys that client libraries
    /// generate for automatic retries.
    pub fn sequenced_key_bytes(&self) -> usize {
        self.records.sequenced_bytes
    }

    /// Returns the bytes that count against the store's size limit. Idempotency keys chosen by
    /// applications are excluded, because they have a separate budget.
    pub fn limited_bytes(&self) -> usize {
        self.bytes() - self.records.caller_bytes
    }

    /// Returns the earliest deadline of any internal record, excluding the idempotency keys that
    /// client libraries generate.
    pub fn next_record_deadline(&self) -> Option<Timestamp> {
        self.records.expiring.first().map(|(at, _)| *at)
    }

    /// Returns the earliest deadline among the idempotency keys that client libraries generate.
    pub(super) fn oldest_sequenced_deadline(&self) -> Option<Timestamp> {
        self.records.sequenced.first().map(|(at, _)| *at)
    }

    /// Removes up to `COLLECTED_MAX` expired records, oldest first, excluding the idempotency keys
    /// that client libraries generate. Returns whether any were removed.
    pub fn remove_expired_records(&mut self) -> bool {
        let expired = self.records.expiring.range(..=(self.now(), u32::MAX)).take(COLLECTED_MAX);
        let removed: DotSet = expired.map(|(_, slot)| self.dot(EntryRef(*slot))).collect();
        self.remove(removed).changed()
    }

    /// Removes the oldest library-generated (sequenced) idempotency keys whose records have all
    /// expired by `horizon`. Returns whether any were removed.
    pub(super) fn collect_sequenced_keys(&mut self, horizon: Timestamp) -> bool {
        let due: Vec<_> = self.records.sequenced.range(..=(horizon, u32::MAX)).take(COLLECTED_MAX).copied().collect();
        let mut removed = Vec::new();
        for (at, slot) in due {
            let entry = self.entry(slot);
            let same_key = self.entries_with_prefix(CellRef(entry.cell), request::prefix_of_sequenced(entry.payload));
            match same_key.map(|other| self.deadline_of(other.0)).max().filter(|last| *last > horizon) {
                None => removed.push(self.dot(EntryRef(slot))),
                Some(last) => {
                    self.records.sequenced.remove(&(at, slot));
                    self.records.sequenced.insert((last, slot));
                    self.records.postponed.insert(slot, last);
                }
            }
        }
        removed.sort_unstable();
        self.remove(DotSet::from_iter(removed)).changed()
    }

    pub(super) fn deadline_of(&self, slot: u32) -> Timestamp {
        Expiry::of_payload(self.payload(EntryRef(slot))).at
    }

    /// Returns the kind, the deadline and the size in bytes of the record in `slot`.
    fn describe_record(&self, slot: u32) -> (IdempotencyKeyKind, Timestamp, usize) {
        let payload = &self.table.get(slot).payload;
        let is_request = request::is_cell(self.cell_of(EntryRef(slot)));
        let kind = if is_request { IdempotencyKeyKind::of_payload(payload) } else { IdempotencyKeyKind::Internal };
        (kind, self.deadline_of(slot), ENTRY_BYTES + payload.heap_bytes())
    }

    /// Adds a newly inserted record to the deadline indexes and to the memory accounting.
    pub(super) fn index_record(&mut self, slot: u32) {
        let (kind, at, bytes) = self.describe_record(slot);
        let Records { expiring, sequenced, caller_bytes, sequenced_bytes, .. } = &mut self.records;
        match kind {
            IdempotencyKeyKind::Caller => *caller_bytes += bytes,
            IdempotencyKeyKind::Sequenced => *sequenced_bytes += bytes,
            IdempotencyKeyKind::Internal => {}
        }
        if kind == IdempotencyKeyKind::Sequenced { sequenced } else { expiring }.insert((at, slot));
    }

    /// Removes a record from the deadline indexes and from the memory accounting, just before its
    /// entry is removed.
    pub(super) fn forget_record(&mut self, slot: u32) {
        let (kind, at, bytes) = self.describe_record(slot);
        let Records { expiring, sequenced, postponed, caller_bytes, sequenced_bytes } = &mut self.records;
        match kind {
            IdempotencyKeyKind::Caller => *caller_bytes -= bytes,
            IdempotencyKeyKind::Sequenced => *sequenced_bytes -= bytes,
            IdempotencyKeyKind::Internal => {}
        }
        let at = postponed.remove(&slot).unwrap_or(at);
        if kind == IdempotencyKeyKind::Sequenced { sequenced } else { expiring }.remove(&(at, slot));
    }

    /// Asserts that the record indexes and byte counts match a full scan of the records.
    pub(super) fn assert_records(&self) {
        let cells = [request::cell(), dependency::cell()].map(|cell| self.find(&cell));
        let mut expected = Records::default();
        for EntryRef(slot) in cells.into_iter().flatten().flat_map(|found| self.entries(found)) {
            let (kind, at, bytes) = self.describe_record(slot);
            let index =
                if kind == IdempotencyKeyKind::Sequenced { &mut expected.sequenced } else { &mut expected.expiring };
            index.insert((self.records.postponed.get(&slot).copied().unwrap_or(at), slot));
            expected.caller_bytes += if kind == IdempotencyKeyKind::Caller { bytes } else { 0 };
            expected.sequenced_bytes += if kind == IdempotencyKeyKind::Sequenced { bytes } else { 0 };
        }
        let [actual, expected] =
            [&self.records, &expected].map(|it| (&it.expiring, &it.sequenced, it.caller_bytes, it.sequenced_bytes));
        assert_eq!(
            actual, expected,
            "the indexes or byte counts of idempotency records do not match the stored records"
        );
    }
}
