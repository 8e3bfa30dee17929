//! Maps the cell numbers used in an incoming delta to cell indices in the store.

use crate::store::Store;
use crate::values::cell::{Cell, DataType};

/// Caches the store index of each cell of a delta, so that a join looks up each cell only once.
pub(super) struct KnownCells<'a> {
    cells: &'a [Cell],
    /// The store indices found so far. The cache is cleared when the store removes a cell, since
    /// indices are reused.
    indices: Vec<Option<u32>>,
    cells_removed: u64,
}

impl<'a> KnownCells<'a> {
    pub fn of(cells: &'a [Cell]) -> Self {
        Self { cells, indices: vec![None; cells.len()], cells_removed: 0 }
    }

    pub fn get(&self, cell: u32) -> &'a Cell {
        &self.cells[cell as usize]
    }

    pub fn leaf(&self, cell: u32) -> DataType {
        self.cells[cell as usize].leaf
    }

    /// Returns the store index of the delta's cell number `cell`, or `None` if the store lacks that
    /// cell.
    #[inline]
    pub fn find(&mut self, store: &Store, cell: u32) -> Option<u32> {
        if store.cells_removed != self.cells_removed {
            self.cells_removed = store.cells_removed;
            self.indices.fill(None);
        }
        let index = &mut self.indices[cell as usize];
        if index.is_none() {
            *index = store.find(&self.cells[cell as usize]).map(|found| found.0);
        }
        *index
    }

    /// Returns the store index of the delta's cell number `cell`, adding the cell to the store if
    /// necessary.
    pub fn index(&mut self, store: &mut Store, cell: u32) -> u32 {
        let found = self.find(store, cell);
        *self.indices[cell as usize].insert(found.unwrap_or_else(|| store.add_cell(&self.cells[cell as usize])))
    }
}
