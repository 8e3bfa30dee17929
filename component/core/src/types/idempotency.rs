//! Idempotency keys. A write with a key leaves a replicated record, and a replica that has the
//! record does not apply the write again. `retries.rs` handles the case where two replicas both
//! applied it.
//!
//! A key chosen by the caller is kept for the idempotency window, one day by default. Client
//! libraries send *sequenced* keys instead: a client id and a sequence number, like Kafka's
//! idempotent producer. A client advances the number only after a write has succeeded without a
//! retry. Each write can therefore replace the previous record, and the last record is needed for
//! only a few minutes.

use std::collections::BTreeMap;

use super::counter;
use super::operation::PAYLOAD_MAX_BYTES;
use crate::config::KeyLimits;
use crate::error::RequestError;
use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, WriterId};
use crate::store::{EntryRef, Store, Write};
use crate::values::cell::DataType;
use crate::values::payload::expiry::Expiry;
use crate::values::payload::request::{self, Added, Effect, IdempotencyKeyKind, Overwritten, Recorded};

/// Lifetime of a sequenced key's record, unless the request is retried.
pub const SEQUENCED_MS: u64 = 5 * 60_000;
/// Maximum number of overwritten entries that a record lists. Each takes about 12 bytes.
const OVERWRITTEN_MAX: usize = 256;

/// A request's idempotency key, with a hash that detects reuse of the key for a different request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// The key as sent by the client, possibly prefixed by [`Self::in_scope`].
    pub key: String,
    /// Hash of the request's method, path, query and body.
    pub digest: u64,
    /// Whether the client sent `dayfly-retry`, meaning that an earlier attempt may have been
    /// applied.
    pub is_retry: bool,
}

/// Time and memory limits for idempotency records.
#[derive(Clone, Copy, Debug)]
pub struct IdempotencyRetention {
    /// How long a caller-chosen key is remembered, in milliseconds.
    pub window_ms: u64,
    /// Memory budget for the records of caller-chosen keys, in bytes.
    pub budget_bytes: usize,
}

impl IdempotencyRetention {
    /// Builds the limits from the configuration. The memory budget defaults to `store_bytes`.
    pub fn new(limits: KeyLimits, store_bytes: u64) -> Self {
        let budget_bytes = usize::try_from(limits.budget_bytes.unwrap_or(store_bytes)).unwrap_or(usize::MAX);
        Self { window_ms: limits.window_ms, budget_bytes }
    }
}

impl IdempotencyKey {
    fn digest_text(&self) -> String {
        format!("{:016x}", self.digest)
    }

    /// Prefixes the key with `scope`, so that different subjects cannot collide. The key stays
    /// unscoped if an older member without scope support has applied the request, or could still
    /// receive a retry (`has_older_members`).
    pub fn in_scope(self, scope: &str, store: &Store, has_older_members: bool) -> Self {
        if IdempotencyKeyKind::of(&self.key) == IdempotencyKeyKind::Sequenced {
            // A sequenced key needs no scope: its client id is already private, and the client's
            // access token may change between writes.
            return self;
        }
        // Headers cannot contain a null byte, so a client cannot forge a scoped key.
        let scoped = Self { key: format!("\0{scope} {}", self.key), ..self };
        let was_unscoped =
            self.first_record(store).is_some_and(|(dot, is_same)| is_same && !dot.writer.has_generations());
        if (was_unscoped || has_older_members) && scoped.first_record(store).is_none() { self } else { scoped }
    }

    /// Returns the dot of the earliest record with this key, and whether that record is for the
    /// same request. Records of the same request take precedence.
    pub fn first_record(&self, store: &Store) -> Option<(Dot, bool)> {
        let all = records_for_key(store, &self.key).into_iter();
        let all = all.map(|((_, dot), Recorded(_, digest, _))| (dot, digest == self.digest_text()));
        all.min_by_key(|(_, is_same)| !is_same)
    }

    /// Returns whether a writer other than `writer` has also applied a request with this key.
    pub fn is_applied_by_another(&self, store: &Store, writer: WriterId) -> bool {
        let is_marker = |record: &Recorded| {
            record.2.is_none() && IdempotencyKeyKind::of(&self.key) == IdempotencyKeyKind::Sequenced
        };
        records_for_key(store, &self.key).iter().any(|((_, dot), record)| dot.writer != writer && !is_marker(record))
    }

    /// Returns the sequence numbers and records of this key's client. Empty if the key is not
    /// sequenced.
    fn records_of_client(&self, store: &Store) -> Vec<(u64, EntryRef)> {
        let Some((client, _)) = request::sequence(self.key.as_bytes()) else { return Vec::new() };
        let prefix = request::prefix_of_client(client);
        let entries =
            store.find(&request::cell()).into_iter().flat_map(|found| store.entries_with_prefix(found, &prefix));
        entries.filter_map(|entry| Some((request::sequence_of_payload(store.payload(entry))?, entry))).collect()
    }

    fn sequence_number(&self) -> Option<u64> {
        request::sequence(self.key.as_bytes()).map(|(_, number)| number)
    }

    /// Returns whether this key is sequenced and newer than all of its client's records. If so, the
    /// request is neither a retry nor a delayed duplicate.
    pub fn is_newest(&self, store: &Store) -> bool {
        self.sequence_number().is_some_and(|own| self.records_of_client(store).iter().all(|(number, _)| *number < own))
    }

    /// Returns whether the client has since used a higher sequence number. The request is then a
    /// delayed duplicate whose record may already be gone.
    pub fn is_outdated(&self, store: &Store) -> bool {
        let own = self.sequence_number();
        self.records_of_client(store).into_iter().any(|(number, _)| Some(number) > own)
    }

    /// Returns the client's older records, which this write replaces. Records of a request with
    /// several attempts are kept, because merging the attempts needs them.
    fn replaced_records(&self, store: &Store) -> Vec<EntryRef> {
        let (own, records) = (self.sequence_number(), self.records_of_client(store));
        let keys = records.chunk_by(|one, other| one.0 == other.0);
        keys.filter(|same| same.len() == 1 && Some(same[0].0) < own).map(|same| same[0].1).collect()
    }

    /// Returns whether this is a retry of a sequenced key that has no record lasting the full
    /// window yet.
    pub fn needs_extension(&self, store: &Store, retention: IdempotencyRetention) -> bool {
        let own = self.sequence_number();
        let is_long_lived = |(number, entry): (u64, EntryRef)| {
            let Expiry { stamp, at, .. } = Expiry::of_payload(store.payload(entry));
            Some(number) == own && at.since_ms(stamp.time()) >= retention.window_ms
        };
        self.is_retry && own.is_some() && !self.records_of_client(store).into_iter().any(is_long_lived)
    }

    /// Writes an extra record, without an effect, that keeps the key for the full window. This is
    /// needed because a partitioned replica may have applied another attempt.
    pub fn extend(
        &self,
        write: &mut Write<'_>,
        stamp: Stamp,
        retention: IdempotencyRetention,
    ) -> Result<(), RequestError> {
        Ok(write.put(&request::cell(), &self.record(None, stamp, retention.window_ms)?)?)
    }

    fn record(&self, effect: Option<Effect>, stamp: Stamp, lifetime_ms: u64) -> Result<Vec<u8>, RequestError> {
        let record = Recorded(self.key.clone(), self.digest_text(), effect);
        let element = serde_json::to_vec(&record).expect("an idempotency record is serializable");
        if element.len() > PAYLOAD_MAX_BYTES {
            return Err(RequestError::BatchTooLarge);
        }
        Ok(Expiry { stamp, at: stamp.time().plus_ms(lifetime_ms), is_lifted: false }.payload(DataType::GSet, &element))
    }

    /// Writes the idempotency record for the request. Must be the last change in `write`, because
    /// the record refers to the write's dots by their distance from its own.
    pub fn write_record(
        &self,
        write: &mut Write<'_>,
        stamp: Stamp,
        retention: IdempotencyRetention,
    ) -> Result<(), RequestError> {
        let (store, own) = (write.store(), write.first() + write.created_dots());
        // If a counter appears twice, keep the last update: the same write has deleted the earlier
        // one.
        let before: BTreeMap<_, _> = write.counts().iter().map(|count| (&count.cell, count.former)).collect();
        let added = before.into_iter().filter_map(|(cell, former)| {
            let (entry, total) = counter::total_of(store, cell, write.writer())?;
            Some(Added::new(cell, own - store.dot(entry).seq.0, total - former.map_or(0, |(_, amount)| amount)))
        });
        let has_value =
            |cell, element| store.find(cell).is_some_and(|it| store.entries_of_element(it, element).next().is_some());
        let overwritten = write.dropped_values().filter(|(_, cell, element)| has_value(cell, element));
        let overwritten: Vec<_> = overwritten
            .map(|(dot, cell, element)| Overwritten::new(cell, element, dot))
            .take(OVERWRITTEN_MAX)
            .collect();
        let effect = Effect(write.created_dots(), added.collect()).with_notes(
            &overwritten,
            write.skipped(),
            write.replaced_ttl(),
        );
        let kind = IdempotencyKeyKind::of(&self.key);
        let lifetime_ms = match kind {
            IdempotencyKeyKind::Sequenced if !self.is_retry => SEQUENCED_MS,
            IdempotencyKeyKind::Sequenced | IdempotencyKeyKind::Caller => retention.window_ms,
            IdempotencyKeyKind::Internal => KeyLimits::default().window_ms,
        };
        let payload = self.record(Some(effect), stamp, lifetime_ms)?;
        // Removals get extra room, since they are the only way to free space in a full store.
        let is_removal = write.created_dots() == 0 && write.changes() > 0;
        if kind == IdempotencyKeyKind::Caller {
            let reserve = if is_removal { retention.budget_bytes / 4 } else { 0 };
            if store.caller_key_bytes() + payload.len() > retention.budget_bytes.saturating_add(reserve) {
                return Err(RequestError::KeysFull);
            }
        }
        let replaced = self.replaced_records(store);
        if is_removal || kind == IdempotencyKeyKind::Caller {
            write.lift_limit();
        }
        write.drop_entries(replaced);
        Ok(write.put(&request::cell(), &payload)?)
    }
}

/// Returns how long after the record `first` another record with the same key still counts as an
/// attempt of the same request. After that, a replica with a fast clock may have expired the key
/// and accepted it for a new request.
pub(super) fn concurrency_ms(store: &Store, first_dot: Dot) -> u64 {
    let entry = store.entries_within(first_dot.writer, first_dot.seq.0, first_dot.seq.0).next();
    let payload = store.payload(entry.expect("the record is live"));
    let Expiry { stamp, at, .. } = Expiry::of_payload(payload);
    if IdempotencyKeyKind::of_payload(payload) == IdempotencyKeyKind::Sequenced {
        u64::MAX
    } else {
        at.since_ms(stamp.time()) / 24 * 23
    }
}

/// Returns all idempotency records for `key`, ordered by timestamp.
pub(super) fn records_for_key(store: &Store, key: &str) -> BTreeMap<(Stamp, Dot), Recorded> {
    let prefix = request::prefix(key);
    let entries = store.find(&request::cell()).into_iter().flat_map(|found| store.entries_with_prefix(found, &prefix));
    let payloads = entries.map(|entry| (store.dot(entry), store.payload(entry)));
    payloads.filter_map(|(dot, it)| Some(((Stamp::of_payload(it), dot), Recorded::parse(it)?))).collect()
}

#[cfg(test)]
mod tests;
