//! The leases of bounded counters, as they are stored. `types/rights.rs` has their meaning.

use super::{EntryRef, Store};
use crate::time::Timestamp;
use crate::values::catalog::Catalog;

/// Stored as `[amount, until, taken]`, or as `[amount, until]` in member formats before 6.
pub struct Lease {
    /// Its entry in the catalog of rights.
    pub entry: EntryRef,
    /// The rights that it sets aside.
    pub amount: i128,
    /// When its holder must have used it or given it back.
    pub until: Timestamp,
    /// When it was taken, or `until` if that is not recorded. It expires with the counter's
    /// lifetime at that time.
    pub taken: Timestamp,
}

impl Store {
    /// All leases of the bounded counter with this name, those of expired lifetimes too.
    pub fn leases<'s>(&'s self, name: &str) -> impl Iterator<Item = Lease> + use<'s> {
        self.find(&Catalog::Rights.cell(name)).into_iter().flat_map(|found| self.entries(found)).filter_map(|entry| {
            let numbers: Vec<u64> = serde_json::from_slice(self.payload(entry)).ok()?;
            let ([amount, until @ taken] | [amount, until, taken]) = numbers[..] else { return None };
            Some(Lease { entry, amount: amount.into(), until: Timestamp(until), taken: Timestamp(taken) })
        })
    }
}
