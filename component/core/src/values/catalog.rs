//! The system catalogs: replicated like keys, and hidden from clients. Each is a map with a reserved name, whose entries are JSON.

use std::rc::Rc;

use super::cell::{Cell, DataType};

/// A system catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Catalog {
    /// The definitions of views.
    Views,
    /// The definitions of triggers.
    Triggers,
    /// How far the triggers have got that have fired.
    Runs,
    /// The rights to decrement bounded counters that replicas have leased.
    Rights,
}

impl Catalog {
    fn key(self) -> &'static str {
        match self {
            Self::Views => "\0views",
            Self::Triggers => "\0triggers",
            Self::Runs => "\0runs",
            Self::Rights => "\0rights",
        }
    }

    /// The cell for the view, trigger or counter of this name.
    pub fn cell(self, name: &str) -> Cell {
        Cell {
            name: self.key().into(),
            key_type: DataType::Map,
            path: vec![name.into()],
            leaf: DataType::Catalog,
            generation: 0,
        }
    }

    /// The inverse of [`Self::cell`].
    pub fn of(cell: &Cell) -> Option<(Self, &Rc<str>)> {
        let (DataType::Catalog, [name]) = (cell.leaf, &cell.path[..]) else { return None };
        let all = [Self::Views, Self::Triggers, Self::Runs, Self::Rights];
        Some((all.into_iter().find(|catalog| *catalog.key() == *cell.name)?, name))
    }
}
