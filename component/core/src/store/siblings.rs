//! Determines whether a cell is the only one of its key that holds a value, which is needed to
//! maintain the key count.

use super::Store;
use crate::values::cell::Cell;

impl Store {
    /// Returns whether the key of `cell`, which is not in the store, has values in other cells:
    /// other map fields or other counter generations.
    pub(super) fn has_other_cells(&self, cell: &Cell) -> bool {
        (cell.key_type.has_fields() || cell.generation > 0 || self.generation_count > 0)
            && self.siblings(cell).any(Cell::has_value)
    }

    /// Iterates over the cells that have the same key as `cell`, nearest first.
    ///
    /// Expired map fields leave TTL metadata cells behind for a while. A search for a value from
    /// the start of the key would pass those every time, making it quadratic to remove n fields.
    /// Nearest first, removing or adding n fields takes O(n log n) steps.
    fn siblings<'s>(&'s self, cell: &'s Cell) -> impl Iterator<Item = &'s Cell> {
        let is_sibling = |other: &&Cell| (other.key_type, &other.name) == (cell.key_type, &cell.name);
        let before = self.cells.descending_below(cell).map(|index| &self.cells[index].cell);
        let after = self.cells_from(cell).map(|(other, _)| other);
        let (mut before, mut after) = (before.take_while(is_sibling), after.take_while(is_sibling));
        let pairs = std::iter::repeat_with(move || [after.next(), before.next()]);
        pairs.take_while(|pair| pair.iter().any(Option::is_some)).flatten().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Write;
    use crate::types::test_replica::TestReplica;
    use crate::values::cell::DataType;

    #[test]
    fn removing_fields_before_their_ttls_is_not_quadratic() {
        const FIELDS: usize = 1_024;
        for stride in [1, FIELDS - 1, 397] {
            let mut replica = TestReplica::new(1);
            for field in 0..FIELDS {
                let update = format!(r#"{{"update":{{"{field}":{{"type":"ewflag","enable":true}}}},"expires_in":9}}"#);
                replica.run(DataType::Map, &update).unwrap();
            }
            let cells = replica.store.cells_of_key("key", DataType::Map).map(|(cell, _)| cell.clone());
            let (fields, mut steps) = (cells.filter(Cell::has_value).collect::<Vec<_>>(), 0);
            let mut write = Write::begin(&mut replica.store, replica.writer, usize::MAX);
            for field in (0..FIELDS).map(|index| &fields[index * stride % FIELDS]) {
                assert_eq!(write.store().key_count(), 1);
                write.drop_cell(field);
                steps += write.store().siblings(field).take_while(|cell| !cell.has_value()).count();
            }
            assert_eq!((write.store().key_count(), write.store().entry_count()), (0, FIELDS));
            assert!(steps < 20 * FIELDS, "{steps} steps with stride {stride}");
        }
    }
}
