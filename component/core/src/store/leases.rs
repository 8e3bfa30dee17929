//! Reads the stored leases of bounded counters. A lease is a replica's temporary, exclusive right
//! to decrement by some amount (see `types/rights.rs`).

use super::{EntryRef, Store};
use crate::time::Timestamp;
use crate::values::catalog::SystemCatalog;

/// A replica's temporary right to decrement a bounded counter. Stored as the JSON array `[amount,
/// until, taken]`, or as `[amount, until]` before member format 6. A space follows a revocable one,
/// which earlier versions therefore read as an ordinary lease.
pub struct CounterLease {
    /// The store entry that holds this lease.
    pub entry: EntryRef,
    /// The amount reserved for the holder to decrement.
    pub amount: i128,
    /// The time by which the holder must have used or returned the amount.
    pub until: Timestamp,
    /// When the lease was acquired, or `until` if that was not recorded. If the counter has a TTL,
    /// this time identifies the TTL period with which the lease expires.
    pub taken: Timestamp,
    /// Whether any replica may remove the lease once it has expired.
    pub is_revocable: bool,
}

impl Store {
    /// Iterates over all leases of the bounded counter `name`, including those acquired before the
    /// counter's TTL last expired.
    pub fn leases<'s>(&'s self, name: &str) -> impl Iterator<Item = CounterLease> + use<'s> {
        let entries = self.find(&SystemCatalog::Rights.cell(name)).into_iter().flat_map(|found| self.entries(found));
        entries.filter_map(|entry| self.lease_of(entry))
    }

    /// Decodes an entry of a counter's leases.
    pub fn lease_of(&self, entry: EntryRef) -> Option<CounterLease> {
        let numbers: Vec<u64> = serde_json::from_slice(self.payload(entry)).ok()?;
        let ([amount, until @ taken] | [amount, until, taken]) = numbers[..] else { return None };
        let (until, taken, is_revocable) = (Timestamp(until), Timestamp(taken), self.payload(entry).ends_with(b" "));
        Some(CounterLease { entry, amount: amount.into(), until, taken, is_revocable })
    }
}
