//! A fast path for the counter of a rate limit, whose TTL has been in no race.
//!
//! Such a counter has one generation and one expiry entry. An increment changes neither its
//! deadline nor which totals expire, so it needs no lifetimes, no index update and no check for
//! corrections. It writes the same entries as the general path in `types/expiry.rs`.

use super::{EntryRef, Store};
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::{Expiry, ExpiryPayload, LifetimeSpan, is_conditional};

/// The only TTL of a counter. It is running, and applies to all of the counter's totals.
#[derive(Clone, Copy, Debug)]
pub struct SoleTtl {
    /// The generation that has the totals.
    pub generation: u64,
    /// The deadline.
    pub expiry: Expiry,
    pub(super) entry: EntryRef,
    pub(super) span: LifetimeSpan,
}

impl Store {
    /// Returns the sole TTL of `counter`, if it is a whole key and has one.
    pub fn sole_ttl(&self, counter: &Cell) -> Option<SoleTtl> {
        if !matches!(counter.key_type, DataType::GCounter | DataType::PnCounter) {
            return None;
        }
        let entry = only(self.entries(self.find(&counter.expiry())?))?;
        let payload = self.payload(entry);
        let ExpiryPayload::Deadline(expiry, Some(span)) = ExpiryPayload::of_payload(payload) else { return None };
        if expiry.is_lifted || expiry.at <= self.now() || is_conditional(payload) {
            return None;
        }
        let (&Cell { generation, .. }, _) = only(self.generations(counter))?;
        let is_covered = (span.born.0.max(1)..expiry.at.0).contains(&generation);
        let is_undisturbed = self.is_indexed_by_deadline(entry) && !self.has_ended_ttl(counter);
        (is_covered && is_undisturbed).then_some(SoleTtl { generation, expiry, entry, span })
    }
}

fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    items.next().filter(|_| items.next().is_none())
}
