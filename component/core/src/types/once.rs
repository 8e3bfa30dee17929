//! Idempotency keys. A write with a key leaves a record for a day, and a replica that has the
//! record does not apply the write again. `retries.rs` handles replicas that both applied it.

use std::collections::BTreeMap;

use super::counter;
use super::operation::PAYLOAD_MAX_BYTES;
use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, WriterId};
use crate::refusal::Refusal;
use crate::store::{Store, Write};
use crate::values::cell::DataType;
use crate::values::payload::expiry::Expiry;
use crate::values::payload::request::{self, Added, Effect, Overwritten, Recorded};

pub(super) const REMEMBERED_MS: u64 = 24 * 3_600_000;
/// The most overwritten entries that a record names, at about 12 bytes each.
const OVERWRITTEN_MAX: usize = 256;

/// A request's idempotency key, and what distinguishes it from other requests with the same key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Once {
    /// As the client chose it, or as [`Self::in_scope`] has changed it.
    pub key: String,
    /// Of method, path, query and body.
    pub digest: u64,
}

impl Once {
    fn digest_text(&self) -> String {
        format!("{:016x}", self.digest)
    }

    /// Makes the key private to a scope. It stays unscoped where a member that knows no scopes has
    /// applied the request, or may yet receive a retry of it (`has_older_members`).
    pub fn in_scope(self, scope: &str, store: &Store, has_older_members: bool) -> Self {
        // No header can contain a null byte, so no unscoped key equals this one.
        let scoped = Self { key: format!("\0{scope} {}", self.key), digest: self.digest };
        let was_unscoped = self.first(store).is_some_and(|(dot, is_same)| is_same && !dot.writer.has_generations());
        if (was_unscoped || has_older_members) && scoped.first(store).is_none() { self } else { scoped }
    }

    /// The first write of this request, with true; or else the first with its key, with false.
    pub fn first(&self, store: &Store) -> Option<(Dot, bool)> {
        let all = recorded(store, &self.key).into_iter();
        let all = all.map(|((_, dot), Recorded(_, digest, _))| (dot, digest == self.digest_text()));
        all.min_by_key(|(_, is_same)| !is_same)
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
        let has_value =
            |cell, element| store.find(cell).is_some_and(|it| store.entries_of_element(it, element).next().is_some());
        let overwritten = write.dropped_values().filter(|(_, cell, element)| has_value(cell, element));
        let overwritten: Vec<_> = overwritten
            .map(|(dot, cell, element)| Overwritten::new(cell, element, dot))
            .take(OVERWRITTEN_MAX)
            .collect();
        let effect =
            Effect(write.made(), added.collect()).with_notes(&overwritten, write.skipped(), write.replaced_ttl());
        let record = Recorded(self.key.clone(), self.digest_text(), Some(effect));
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
pub(super) fn recorded(store: &Store, key: &str) -> BTreeMap<(Stamp, Dot), Recorded> {
    let prefix = request::prefix(key);
    let entries = store.find(&request::cell()).into_iter().flat_map(|found| store.entries_with(found, &prefix));
    let payloads = entries.map(|entry| (store.dot(entry), store.payload(entry)));
    payloads.filter_map(|(dot, it)| Some(((Stamp::of_payload(it), dot), Recorded::parse(it)?))).collect()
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
}
