//! System catalogs, which are replicated like ordinary keys but hidden from clients. Each catalog
//! is a map with a reserved name and JSON entries.

use std::rc::Rc;

use super::cell::{Cell, DataType};

/// Identifies one of the hidden, replicated maps that hold the database's own metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SystemCatalog {
    /// The definitions of views.
    Views,
    /// The definitions of triggers.
    Triggers,
    /// The execution progress of triggers that have fired.
    Runs,
    /// The reservations that replicas must make before they decrement bounded counters.
    Rights,
}

impl SystemCatalog {
    fn key(self) -> &'static str {
        match self {
            Self::Views => "\0views",
            Self::Triggers => "\0triggers",
            Self::Runs => "\0runs",
            Self::Rights => "\0rights",
        }
    }

    /// Returns the cell that stores this catalog's record for the view, trigger or counter `name`.
    pub fn cell(self, name: &str) -> Cell {
        Cell {
            name: self.key().into(),
            key_type: DataType::Map,
            path: vec![name.into()],
            leaf: DataType::Catalog,
            generation: 0,
        }
    }

    /// Returns the catalog and record name of a cell built by [`Self::cell`], or `None` for any
    /// other cell.
    pub fn of(cell: &Cell) -> Option<(Self, &Rc<str>)> {
        let (DataType::Catalog, [name]) = (cell.leaf, &cell.path[..]) else { return None };
        let all = [Self::Views, Self::Triggers, Self::Runs, Self::Rights];
        Some((all.into_iter().find(|catalog| *catalog.key() == *cell.name)?, name))
    }
}
