//! Reports the memory usage of the store, by kind of content and by key.

use serde::Serialize;

use super::cells::cell_bytes;
use super::state::ENTRY_BYTES;
use super::{CellRef, Store};
use crate::values::cell::DataType;

/// Keys with more entries than this count as large.
const LARGE_ENTRIES: usize = 1_000;

/// A breakdown of [`Store::bytes`] by kind of content, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct StoreUsage {
    /// Bytes used by keys with their values and TTLs, and by view and trigger definitions.
    pub data: usize,
    /// Bytes used by the idempotency keys that client libraries generate for automatic retries.
    pub sequenced_keys: usize,
    /// Bytes used by the idempotency keys that applications chose.
    pub caller_keys: usize,
    /// Bytes used by the causal context, and by the records of deleted counter totals.
    pub writers: usize,
}

impl Store {
    /// Returns the estimated memory usage, broken down by kind of content.
    pub fn usage(&self) -> StoreUsage {
        let (sequenced_keys, caller_keys) = (self.sequenced_key_bytes(), self.caller_key_bytes());
        let writers = self.writer_bytes() + self.deleted_total_bytes();
        StoreUsage { data: self.bytes() - sequenced_keys - caller_keys - writers, sequenced_keys, caller_keys, writers }
    }

    /// Estimates the memory used by a cell and its entries, without the key's name. Takes time
    /// linear in the number of entries.
    pub fn bytes_of_cell(&self, cell: CellRef) -> usize {
        let state = &self.cells[cell.0];
        let entries = state.entries.iter().map(|slot| ENTRY_BYTES + self.table.get(slot).payload.heap_bytes());
        cell_bytes(&state.cell) + entries.sum::<usize>()
    }

    /// Returns whether a key has more than `LARGE_ENTRIES` entries. Stops counting at that limit,
    /// so the time is bounded.
    pub fn is_large(&self, name: &str, key_type: DataType) -> bool {
        let mut count = 0;
        self.cells_of_key(name, key_type).any(|(_, found)| {
            count += self.entry_count_of(found);
            count > LARGE_ENTRIES
        })
    }
}
