//! Decides how far a write may exceed the store's size limit, so that a full store rejects new
//! items while existing ones keep working.

use super::Store;
use crate::values::catalog::SystemCatalog;
use crate::values::cell::{Cell, DataType};

/// Returns by how much an import may exceed the store's size limit. The exported store may have
/// been above its limit, or have held its data in a more compact format.
pub fn import_reserve(limit_bytes: usize) -> usize {
    limit_bytes / 2
}

impl Store {
    /// Returns whether the store is within 1 % of `limit_bytes`, or beyond it.
    pub fn is_full(&self, limit_bytes: u64) -> bool {
        self.limited_bytes() as u64 >= limit_bytes - limit_bytes / 100
    }

    /// Returns by how much a new entry of `bytes` in `cell` may exceed the limit. `replaced` is the
    /// size of the item's entry that the same write has removed, if any.
    ///
    /// Values that grow get only half of the reserve, so they cannot keep TTLs from being renewed.
    pub(super) fn reserve_for(&self, cell: &Cell, bytes: usize, replaced: Option<usize>, limit_bytes: usize) -> usize {
        let is_upkeep = match cell.leaf {
            DataType::Catalog => matches!(SystemCatalog::of(cell), Some((SystemCatalog::Rights, _))),
            leaf if leaf.is_counter() => replaced.is_some() || self.find_value(&cell.base()).is_some(),
            // Metadata belongs to a value, which is checked by itself.
            _ => !cell.has_value(),
        };
        match replaced {
            _ if is_upkeep => limit_bytes / 4,
            Some(former) if bytes <= former => limit_bytes / 4,
            Some(_) => limit_bytes / 8,
            None => 0,
        }
    }
}
