//! What fills the store: by kind of content, and by key.

use serde::Serialize;

use super::state::{CELL_BYTES, ENTRY_BYTES};
use super::{CellRef, Store};
use crate::values::cell::DataType;

/// A key with more entries is large.
const LARGE_ENTRIES: usize = 1_000;

/// The parts of [`Store::bytes`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Usage {
    /// Keys with their values and TTLs, and the definitions of views and triggers.
    pub data: usize,
    /// The idempotency keys that client libraries send for their automatic retries.
    pub sequenced_keys: usize,
    /// The idempotency keys that callers have chosen.
    pub caller_keys: usize,
    /// The causal context.
    pub writers: usize,
}

impl Store {
    /// What fills it.
    pub fn usage(&self) -> Usage {
        let (sequenced_keys, caller_keys) = (self.sequenced_key_bytes(), self.caller_key_bytes());
        let writers = self.writer_bytes();
        Usage { data: self.bytes() - sequenced_keys - caller_keys - writers, sequenced_keys, caller_keys, writers }
    }

    /// The memory of a cell with its entries. Takes time in proportion to their number.
    pub fn bytes_of_cell(&self, cell: CellRef) -> usize {
        let state = &self.cells[cell.0 as usize];
        let entries = state.entries.iter().map(|slot| ENTRY_BYTES + self.table.get(slot).payload.heap_bytes());
        CELL_BYTES + state.cell.text_bytes() + entries.sum::<usize>()
    }

    /// Whether a key has many entries. Takes bounded time.
    pub fn is_large(&self, name: &str, key_type: DataType) -> bool {
        let mut count = 0;
        self.cells_of_key(name, key_type).any(|(_, found)| {
            count += self.entry_count_of(found);
            count > LARGE_ENTRIES
        })
    }
}
