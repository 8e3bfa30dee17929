//! Iterates over the cells of a map, or of one of its fields.

use std::rc::Rc;

use crate::store::{CellRef, Store};
use crate::values::cell::{Cell, DataType};

/// Returns the cells of a map whose paths start with `path`.
pub fn under<'s>(
    store: &'s Store,
    name: &str,
    key_type: DataType,
    path: Vec<Rc<str>>,
) -> impl Iterator<Item = (&'s Cell, CellRef)> + use<'s> {
    under_from(store, name, key_type, path, None)
}

/// Returns the cells of a map whose paths start with `path`, skipping those before `start`.
pub fn under_from<'s>(
    store: &'s Store,
    name: &str,
    key_type: DataType,
    path: Vec<Rc<str>>,
    start: Option<&Cell>,
) -> impl Iterator<Item = (&'s Cell, CellRef)> + use<'s> {
    let from = subtree_start(name, key_type, path);
    let cells = store.cells_from(start.map_or(&from, |start| start.max(&from)));
    cells.take_while(move |(cell, _)| {
        (&cell.name, cell.key_type) == (&from.name, from.key_type) && cell.is_under(&from.path)
    })
}

/// Like [`under_from`], but for reads: it may skip the cells that have expired with the key.
pub fn unexpired_from<'s>(
    store: &'s Store,
    name: &str,
    key_type: DataType,
    path: Vec<Rc<str>>,
    start: Option<&Cell>,
) -> impl Iterator<Item = (&'s Cell, CellRef)> + use<'s> {
    let from = subtree_start(name, key_type, path);
    let cells = store.unexpired_cells_from(start.map_or(&from, |start| start.max(&from)).clone());
    cells.take_while(move |(cell, _)| cell.is_under(&from.path))
}

fn subtree_start(name: &str, key_type: DataType, path: Vec<Rc<str>>) -> Cell {
    // `GCounter` is the lowest type.
    Cell { name: name.into(), key_type, path, leaf: DataType::GCounter, generation: 0 }
}

/// Filters `cells` to those that hold user values. A counter that has expired and restarted can
/// have several cells. Only the first is yielded, since a read of that cell includes the others.
pub fn leaves<'s>(cells: impl Iterator<Item = (&'s Cell, CellRef)>) -> impl Iterator<Item = (&'s Cell, CellRef)> {
    let mut last: Option<&Cell> = None;
    cells.filter(move |(cell, _)| {
        cell.has_value() && !last.replace(cell).is_some_and(|last| cell.generation > 0 && cell.has_base(last))
    })
}
