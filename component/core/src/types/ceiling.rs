//! The condition of a write that applies only while a count is low enough, as a rate limit needs.

use std::ops::RangeInclusive;

use super::subtree;
use crate::store::Store;
use crate::values::cell::{Cell, DataType};

/// The preferences `if-at-most` and `count-fields`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ceiling {
    /// The highest count that the key may have before the write.
    pub at_most: u64,
    /// For a map, the numbers that name the fields to count. With `None`, all fields count.
    pub fields: Option<RangeInclusive<u64>>,
}

impl Ceiling {
    /// Returns whether a counter, or the sum of a map's positive counters, is above the ceiling.
    pub fn is_exceeded(&self, store: &Store, name: &str, data_type: DataType) -> bool {
        let count = |found| store.visible_count(found).unwrap_or(0).max(0);
        let total: i128 = if data_type.is_counter() {
            store.find_value(&Cell::of_key(name, data_type)).map_or(0, count)
        } else {
            let cells = subtree::leaves(subtree::unexpired_from(store, name, data_type, Vec::new(), None));
            cells.filter(|(cell, _)| self.counts(cell)).map(|(_, found)| count(found)).sum()
        };
        total > i128::from(self.at_most)
    }

    fn counts(&self, cell: &Cell) -> bool {
        let [field] = &cell.path[..] else { return false };
        let is_selected = |fields: &RangeInclusive<u64>| field.parse().is_ok_and(|number| fields.contains(&number));
        cell.leaf.is_counter() && self.fields.as_ref().is_none_or(is_selected)
    }
}
