//! Size and membership of sets, maps and pairs, computed without rendering their values.

use std::rc::Rc;

use super::{set, subtree};
use crate::store::{ItemSource, Store};
use crate::values::cell::{Cell, DataType};
use crate::values::payload::as_text;

/// Returns whether keys of this type consist of elements or fields.
pub fn is_collection(key_type: DataType) -> bool {
    key_type.is_set() || key_type.has_fields()
}

/// Counts the elements of a set, or the top-level field names of a map or pair.
pub fn size(store: &Store, name: &str, key_type: DataType) -> usize {
    store.count_items(ItemSource::Key(name.into(), key_type), |only| {
        let all = only.is_none().then(|| items(store, name, key_type).map(ItemName::into_shared));
        only.filter(|item| contains(store, name, key_type, item))
            .map(Rc::from)
            .into_iter()
            .chain(all.into_iter().flatten())
    })
}

/// Works like [`size`], but builds no index. It suits a size that is unlikely to be read again.
pub fn scanned_size(store: &Store, name: &str, key_type: DataType) -> usize {
    items(store, name, key_type).count()
}

/// The name of a visible item.
enum ItemName<'s> {
    Element(&'s [u8]),
    Field(&'s Rc<str>),
}

impl ItemName<'_> {
    fn into_shared(self) -> Rc<str> {
        match self {
            Self::Element(element) => as_text(element).into(),
            Self::Field(name) => Rc::clone(name),
        }
    }
}

/// Scans the visible items of a collection.
fn items<'s>(store: &'s Store, name: &str, key_type: DataType) -> impl Iterator<Item = ItemName<'s>> + use<'s> {
    let set = key_type.is_set().then(|| store.find(&Cell::of_key(name, key_type))).flatten();
    let elements = set.into_iter().flat_map(|found| set::elements(store, found, &[]));
    let cells = key_type.has_fields().then(|| store.unexpired_cells(name, key_type)).into_iter().flatten();
    let mut last = None;
    let fields = cells.filter_map(move |(cell, found)| {
        let field = cell.path.first().filter(|field| last != Some(*field) && store.is_visible(found))?;
        Some(*last.insert(field))
    });
    elements.map(ItemName::Element).chain(fields.map(ItemName::Field))
}

/// Looks up `item`, which is a set element in canonical JSON or the name of a field.
pub fn contains(store: &Store, name: &str, key_type: DataType, item: &str) -> bool {
    if key_type.is_set() {
        return store.find(&Cell::of_key(name, key_type)).is_some_and(|found| set::has(store, found, key_type, item));
    }
    subtree::unexpired_from(store, name, key_type, vec![item.into()], None).any(|(_, found)| store.is_visible(found))
}

#[cfg(test)]
mod tests;
