//! Size and membership of sets, maps and pairs, computed without rendering their values.

use super::{set, subtree};
use crate::store::Store;
use crate::values::cell::{Cell, DataType};

/// Returns whether keys of this type consist of elements or fields.
pub fn is_collection(key_type: DataType) -> bool {
    key_type.is_set() || key_type.has_fields()
}

/// Counts the elements of a set, or the top-level field names of a map or pair, in one pass over
/// the key. A stored count would not do, because items expire without a write.
pub fn size(store: &Store, name: &str, key_type: DataType) -> usize {
    if key_type.is_set() {
        return store.find(&Cell::of_key(name, key_type)).map_or(0, |found| set::elements(store, found, &[]).count());
    }
    let (mut count, mut counted) = (0, None);
    for (cell, found) in store.unexpired_cells(name, key_type) {
        if counted != cell.path.first() && store.is_visible(found) {
            (count, counted) = (count + 1, cell.path.first());
        }
    }
    count
}

/// Looks up `item`, which is a set element in canonical JSON or the name of a field.
pub fn contains(store: &Store, name: &str, key_type: DataType, item: &str) -> bool {
    if key_type.is_set() {
        return store.find(&Cell::of_key(name, key_type)).is_some_and(|found| set::has(store, found, key_type, item));
    }
    subtree::unexpired_from(store, name, key_type, vec![item.into()], None).any(|(_, found)| store.is_visible(found))
}
