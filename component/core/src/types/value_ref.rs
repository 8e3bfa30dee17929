//! A reference to a value that a view reads: a whole key or one map field. Its size can be
//! estimated before it is rendered, so that views can enforce their memory limit.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::{leaf, paging, subtree};
use crate::store::{CellRef, Store};
use crate::values::cell::{Cell, DataType};

/// Upper bound on the JSON overhead of one field (type name and punctuation), in bytes.
const FIELD_BYTES: usize = 24;

/// Identifies a value by its cell. A map spans a sorted range of cells, and is identified by the
/// start of that range.
pub struct ValueRef(Cell);

impl ValueRef {
    /// Creates a reference to a whole key.
    pub fn key(name: &str, key_type: DataType) -> Self {
        Self(Cell::of_key(name, key_type))
    }

    /// Creates a reference to the value of type `leaf` in one field of a map or pair.
    pub fn field(name: &str, key_type: DataType, field: &Rc<str>, leaf: DataType) -> Self {
        Self(Cell { path: vec![Rc::clone(field)], leaf, ..Cell::of_key(name, key_type) })
    }

    /// Returns whether the value is a map or a pair.
    pub fn has_fields(&self) -> bool {
        self.0.leaf.has_fields()
    }

    /// Returns the cells of the map, restricted to `fields` if given.
    fn cells<'s>(
        &'s self,
        store: &'s Store,
        fields: Option<&'s BTreeSet<String>>,
    ) -> impl Iterator<Item = (&'s Cell, CellRef)> {
        let Cell { name, key_type, path, .. } = &self.0;
        let of_field = |field: &String| path.iter().cloned().chain([field.as_str().into()]).collect();
        let paths =
            fields.is_none().then(|| path.clone()).into_iter().chain(fields.into_iter().flatten().map(of_field));
        let cells = paths.flat_map(|path| subtree::under(store, name, *key_type, path));
        cells.filter(|(cell, _)| cell.path.len() > path.len())
    }

    /// Returns whether the value exists and has not expired.
    pub fn exists(&self, store: &Store) -> bool {
        match self.has_fields() {
            true => self.cells(store, None).any(|(_, found)| store.is_visible(found)),
            false => store.find_value(&self.0).is_some_and(|found| store.is_visible(found)),
        }
    }

    /// Estimates the number of bytes that [`Self::read`] would append, without rendering the value.
    pub fn json_bytes(&self, store: &Store, fields: Option<&BTreeSet<String>>) -> usize {
        let of_cell = |found| store.entries(found).map(|entry| store.payload(entry).len() + 1).sum::<usize>();
        if !self.has_fields() {
            return store.find(&self.0).map_or(0, of_cell);
        }
        let cells = self.cells(store, fields).filter(|(cell, _)| cell.has_value());
        cells.map(|(cell, found)| FIELD_BYTES + cell.text_bytes() - cell.name.len() + of_cell(found)).sum()
    }

    /// Appends the value to `json`, restricting a map to `fields` if given. Returns whether the
    /// value exists.
    pub fn read(&self, store: &Store, fields: Option<&BTreeSet<String>>, json: &mut String) -> bool {
        if !self.has_fields() {
            return store.find_value(&self.0).is_some_and(|found| leaf::read(store, found, self.0.leaf, json));
        }
        let exists = self.exists(store);
        if exists && !paging::render_map(store, self.cells(store, fields), self.0.path.len(), json) {
            json.push_str("{}");
        }
        exists
    }
}
