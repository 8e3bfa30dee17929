//! The cells of a chunk or a tally, with their indices in the store.

use crate::store::Store;
use crate::values::cell::{Cell, DataType};

/// Each is searched for once.
pub(super) struct KnownCells<'a> {
    cells: &'a [Cell],
    /// The indices found so far. All are forgotten when the store removes a cell.
    indices: Vec<Option<u32>>,
    forgotten: u64,
}

impl<'a> KnownCells<'a> {
    pub fn of(cells: &'a [Cell]) -> Self {
        Self { cells, indices: vec![None; cells.len()], forgotten: 0 }
    }

    pub fn leaf(&self, cell: u32) -> DataType {
        self.cells[cell as usize].leaf
    }

    /// The index of a cell, if the store has it.
    #[inline]
    pub fn find(&mut self, store: &Store, cell: u32) -> Option<u32> {
        if store.cells_forgotten != self.forgotten {
            self.forgotten = store.cells_forgotten;
            self.indices.fill(None);
        }
        let index = &mut self.indices[cell as usize];
        if index.is_none() {
            *index = store.find(&self.cells[cell as usize]).map(|found| found.0);
        }
        *index
    }

    /// The index of a cell, which is added if it is new.
    pub fn index(&mut self, store: &mut Store, cell: u32) -> u32 {
        let found = self.find(store, cell);
        *self.indices[cell as usize].insert(found.unwrap_or_else(|| store.add_cell(&self.cells[cell as usize])))
    }
}
