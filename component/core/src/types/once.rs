//! Requests that may be repeated. Each has an idempotency key, which is remembered for a day.
//!
//! A replica that has the key does not write again. Two replicas that get the same request concurrently both write; the write with the
//! later clock is then undone, by any replica that has both.

use std::collections::BTreeMap;

use super::counter;
use super::operation::PAYLOAD_MAX_BYTES;
use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::refusal::Refusal;
use crate::store::{EntryRef, Store, Write};
use crate::values::cell::DataType;
use crate::values::payload::baseline::Baseline;
use crate::values::payload::expiry::Expiry;
use crate::values::payload::request::{self, Added, Effect, Recorded};

const REMEMBERED_MS: u64 = 24 * 3_600_000;
/// Writes that are further apart are not undone: the key may have expired, by a clock that is ahead, and be in use again.
const CONCURRENT_MS: u64 = REMEMBERED_MS - 3_600_000;

/// A request's idempotency key, and what tells the request from others with the same key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Once {
    /// As the client chose it.
    pub key: String,
    /// Of method, path, query and body.
    pub digest: u64,
}

impl Once {
    fn digest_text(&self) -> String {
        format!("{:016x}", self.digest)
    }

    /// The first write that was made with this key, and whether it was by the same request.
    pub fn first(&self, store: &Store) -> Option<(Dot, bool)> {
        let ((_, dot), Recorded(_, digest, _)) = recorded(store, &self.key).pop_first()?;
        Some((dot, digest == self.digest_text()))
    }

    /// Whether another writer has made this request too.
    pub fn is_made_by_another(&self, store: &Store, writer: WriterId) -> bool {
        recorded(store, &self.key).keys().any(|(_, dot)| dot.writer != writer)
    }

    /// Records the request, with the last dot of what it wrote.
    pub fn remember(&self, write: &mut Write<'_>, stamp: Stamp) -> Result<(), Refusal> {
        let (store, own) = (write.store(), write.first() + write.made());
        // The last of a cell counts: an earlier one was deleted by the same write.
        let before: BTreeMap<_, _> = write.counts().iter().map(|count| (&count.cell, count.former)).collect();
        let added = before.into_iter().filter_map(|(cell, former)| {
            let (entry, total) = counter::total_of(store, cell, write.writer())?;
            Some(Added::new(cell, own - store.dot(entry).seq.0, total - former.map_or(0, |(_, amount)| amount)))
        });
        let record = Recorded(self.key.clone(), self.digest_text(), Some(Effect(write.made(), added.collect())));
        let element = serde_json::to_vec(&record).expect("texts and numbers can be JSON");
        if element.len() > PAYLOAD_MAX_BYTES {
            return Err(Refusal::BatchTooLarge);
        }
        if write.made() == 0 && write.changes() > 0 {
            // Removing is the way out of a full store.
            write.lift_limit();
        }
        let ends = Expiry { stamp, at: stamp.time().plus_ms(REMEMBERED_MS), is_lifted: false };
        Ok(write.put(&request::cell(), &ends.payload(DataType::GSet, &element))?)
    }
}

/// The requests with a key, the earliest first.
fn recorded(store: &Store, key: &str) -> BTreeMap<(Stamp, Dot), Recorded> {
    let prefix = request::prefix(key);
    let entries = store.find(&request::cell()).into_iter().flat_map(|found| store.entries_with(found, &prefix));
    let payloads = entries.map(|entry| (store.dot(entry), store.payload(entry)));
    payloads.filter_map(|(dot, it)| Some(((Stamp::of_payload(it), dot), Recorded::parse(it)?))).collect()
}

/// The writes with this key that repeat an earlier one, each by its last dot.
pub fn repetitions(store: &Store, key: &str) -> Vec<(Dot, Effect)> {
    let mut firsts: BTreeMap<String, Stamp> = BTreeMap::new();
    let mut repetitions = Vec::new();
    let mut all: Vec<_> = recorded(store, key).into_iter().collect();
    // One that was made during an outage may arrive when the other is in a sum, and cannot be undone any more.
    all.sort_by_key(|((_, dot), _)| dot.writer.is_offline());
    let are_online = all.iter().all(|((_, dot), _)| !dot.writer.is_offline());
    if are_online && all.iter().any(|((_, dot), _)| dot.writer.rank() < store.ledger().progress.until) {
        // Likewise if the first was under way when the outage began.
        all.reverse();
    }
    for ((stamp, dot), Recorded(_, digest, effect)) in all {
        if firsts.get(&digest).is_some_and(|first| stamp.time().0.abs_diff(first.time().0) < CONCURRENT_MS) {
            repetitions.extend(effect.map(|effect| (dot, effect)));
        } else {
            firsts.insert(digest, stamp);
        }
    }
    repetitions
}

/// Undoes what a repetition with this last dot added to a counter. Several replicas may do so concurrently.
pub fn undo_count(write: &mut Write<'_>, last: Dot, added: &Added) -> Result<(), Refusal> {
    let has_total = |cell: &_| counter::total_of(write.store(), cell, last.writer).is_some();
    let Some(cell) = added.counter().filter(has_total) else { return Ok(()) };
    let up_to = Dot { seq: Seq(last.seq.0.saturating_sub(added.3)), ..last };
    Ok(write.put(&cell.repeats(), &Baseline { leaf: cell.leaf, up_to, total: added.4 }.payload())?)
}

/// Drops the other entries of a repetition, its record among them.
pub fn undo_rest(write: &mut Write<'_>, last: Dot, dots_before: u64) {
    let store = write.store();
    let entries = store.entries_within(last.writer, last.seq.0.saturating_sub(dots_before), last.seq.0);
    let dropped: Vec<_> = entries.filter(|entry| store.dot(*entry) == last || is_redundant(store, *entry)).collect();
    dropped.into_iter().for_each(|entry| write.drop_entry(entry));
}

/// The last entry of a value stays, since the repetition may have replaced a write of another client. Totals stay, and so do baselines:
/// the first write may not have seen the totals that they are for.
fn is_redundant(store: &Store, entry: EntryRef) -> bool {
    let cell = store.cell_of(entry);
    if cell.leaf.is_counter() || cell.leaf == DataType::Baseline {
        return false;
    }
    let element = cell.leaf.element(store.payload(entry));
    store.find(cell).is_some_and(|found| store.entries_of_element(found, element).any(|other| other != entry))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::dot::WriterId;
    use crate::types::apply;
    use crate::types::operation::Operation;
    use crate::types::site::Site;

    const TYPE: DataType = DataType::LwwRegister;

    fn keyed(site: &mut Site, writer: u128, operation: &Operation, limit: usize) -> Result<(), Refusal> {
        let mut write = Write::begin(&mut site.store, WriterId(writer), limit);
        apply(&mut write, "key", TYPE, operation, site.stamp)?;
        Once { key: "once".into(), digest: 1 }.remember(&mut write, site.stamp)?;
        write.commit();
        Ok(())
    }

    #[test]
    fn a_full_store_takes_a_keyed_deletion_if_that_removes_something() {
        let mut site = Site::new(1);
        assert_eq!(keyed(&mut site, 1, &Operation::Delete, 0), Err(Refusal::StoreFull));
        site.run(TYPE, r#"{"set":1}"#).unwrap();
        assert_eq!(keyed(&mut site, 1, &Operation::Delete, 0), Ok(()));
    }

    #[test]
    fn undoing_a_repetition_shows_a_later_write_and_empties_no_register() {
        for (has_seen_later, expected) in [(false, "2"), (true, "1")] {
            let (mut first, mut second, set) = (Site::new(1), Site::new(2), Operation::Set("1".into()));
            keyed(&mut first, 1, &set, usize::MAX).unwrap();
            first.run(TYPE, r#"{"set":2}"#).unwrap();
            if has_seen_later {
                second.take(&first);
            }
            second.stamp = Stamp(9);
            keyed(&mut second, 2, &set, usize::MAX).unwrap();
            first.take(&second);
            let [(last, Effect(dots_before, _))] = repetitions(&first.store, "once")[..] else { panic!("not one") };
            let mut write = Write::begin(&mut first.store, WriterId(1), usize::MAX);
            undo_rest(&mut write, last, dots_before);
            write.commit();
            assert_eq!(first.read(TYPE).as_deref(), Some(expected));
            assert!(repetitions(&first.store, "once").is_empty());
        }
    }
}
