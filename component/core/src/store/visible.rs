//! The store as reads see it: without the entries whose deadline has passed.

use std::collections::BTreeSet;

use super::lifetime::Piece;
use super::{CellRef, EntryRef, Store};
use crate::values::cell::{Cell, DataType};

/// How many expired items a count of the keys looks at.
const EXAMINED_ITEMS_MAX: usize = 2_000;

impl Store {
    /// Whether entries of this cell may be hidden. If not, reads skip all checks.
    fn may_hide(&self, cell: &Cell) -> bool {
        self.has_passed_deadlines() && self.find(&cell.expiry()).is_some()
    }

    /// The cell of a value. For a counter it is any one of its generations.
    pub fn find_value(&self, cell: &Cell) -> Option<CellRef> {
        let later = || self.has_generations(cell).then(|| self.generations(cell).next()).flatten();
        self.find(cell).or_else(|| later().map(|(_, found)| found))
    }

    fn has_generations(&self, cell: &Cell) -> bool {
        self.generation_count > 0 && cell.leaf.is_counter()
    }

    /// The entries of a cell that have not expired. Not for counters.
    pub fn visible(&self, cell: CellRef) -> impl Iterator<Item = EntryRef> + '_ {
        self.without_expired(cell, self.entries(cell))
    }

    /// The same for one element of a set.
    pub fn visible_of_element<'a>(&'a self, cell: CellRef, element: &'a [u8]) -> impl Iterator<Item = EntryRef> + 'a {
        self.without_expired(cell, self.entries_of_element(cell, element))
    }

    /// The same for the elements of a set from `least` on.
    pub fn visible_from<'s>(&'s self, cell: CellRef, least: &[u8]) -> impl Iterator<Item = EntryRef> + use<'s> {
        self.without_expired(cell, self.entries_from(cell, least))
    }

    fn without_expired<'s, I: Iterator<Item = EntryRef>>(
        &'s self,
        cell: CellRef,
        entries: I,
    ) -> impl Iterator<Item = EntryRef> + use<'s, I> {
        let cell = self.cell_at(cell);
        let may_hide = self.may_hide(cell);
        entries.filter(move |entry| {
            !may_hide || !self.item(cell, cell.leaf.element(self.payload(*entry))).has_expired(Piece::Entry(*entry))
        })
    }

    /// The value of a counter over all its generations; `None` if all of it has expired.
    pub fn visible_count(&self, counter: CellRef) -> Option<i128> {
        let cell = self.cell_at(counter);
        if !self.may_hide(cell) {
            return Some(match self.has_generations(cell) {
                true => self.generations(cell).map(|(_, found)| self.count(found)).sum(),
                false => self.count(counter),
            });
        }
        let (item, base) = (self.item(cell, &[]), cell.base());
        let (mut count, mut writers) = (None, BTreeSet::new());
        for piece in item.pieces().into_iter().filter(|piece| !item.has_expired(*piece)) {
            match piece {
                Piece::Entry(entry) => drop(writers.insert(self.dot(entry).writer)),
                Piece::Generation(born) => {
                    let found = self.find(&base.in_generation(born)).expect("the item has listed it");
                    *count.get_or_insert(0) += self.count(found);
                }
            }
        }
        if writers.is_empty() { count } else { Some(count.unwrap_or(0) + self.count_of_writers(&base, &writers)) }
    }

    /// Whether a cell has a value that has not expired.
    pub fn is_visible(&self, found: CellRef) -> bool {
        let cell = self.cell_at(found);
        match cell.leaf {
            _ if !cell.has_value() => false,
            _ if !self.may_hide(cell) => true,
            leaf if leaf.is_counter() => self.visible_count(found).is_some(),
            _ => self.visible(found).next().is_some(),
        }
    }

    /// Whether a key exists for reads.
    pub fn has_visible_key(&self, name: &str, key_type: DataType) -> bool {
        self.cells_of_key(name, key_type).any(|(_, found)| self.is_visible(found))
    }

    /// How many keys exist for reads. To bound its time it examines only the oldest expired items,
    /// so after a mass expiry the count is too high until they are collected.
    pub fn visible_key_count(&self) -> usize {
        let expired = self.cells_with_passed_deadlines().take(EXAMINED_ITEMS_MAX);
        let keys: BTreeSet<_> = expired.map(|cell| (&*cell.name, cell.key_type)).collect();
        let is_hidden =
            |(name, key_type): &(&str, _)| self.has_key(name, *key_type) && !self.has_visible_key(name, *key_type);
        self.key_count() - keys.into_iter().filter(is_hidden).count()
    }
}
