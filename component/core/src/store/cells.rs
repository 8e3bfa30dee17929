//! The table of non-empty cells, with an index that sorts them.

use std::cmp::Ordering;
use std::ops::{Index, IndexMut};
use std::rc::Rc;

use crate::structures::blocks::lockstep::LANES;
use crate::structures::blocks::{BlockPosition, Blocks};
use crate::structures::bytes::compare;
use crate::structures::pages::Pages;
use crate::values::cell::Cell;

/// Estimated size of a cell and its index slot in WebAssembly, without its name and path.
const CELL_BYTES: usize = 64;
/// Estimated overhead of allocating a name or a path.
const ALLOCATION_BYTES: usize = 16;
/// A smaller table fits the CPU's cache, where a plain search is cheap.
const LARGE_CELLS_MIN: usize = 4_096;
const RECENT_NAMES: usize = 1_024;

/// The index and cached values of a cell that has at least one live entry.
pub(super) struct CellState {
    pub cell: Cell,
    /// Table slots of the cell's live entries, sorted by set element and then by dot.
    pub entries: Blocks<u32>,
    /// For counters, the sum of each writer's newest entry, less the part in `tally`.
    small_total: i32,
    tally: Option<Box<CounterTally>>,
}

/// The cached values that only a counter with a large total or many writers needs.
#[derive(Default, PartialEq)]
struct CounterTally {
    /// An `i128` would need a larger alignment.
    total: [u8; 16],
    inline_count: u32,
    outdated: u32,
}

impl CounterTally {
    fn total(&self) -> i128 {
        i128::from_le_bytes(self.total)
    }
}

impl CellState {
    /// Returns the sum of each writer's newest entry in a counter.
    pub fn total(&self) -> i128 {
        i128::from(self.small_total) + self.tally.as_deref().map_or(0, CounterTally::total)
    }

    pub fn add_to_total(&mut self, amount: i128) {
        match i32::try_from(i128::from(self.small_total) + amount) {
            Ok(sum) => self.small_total = sum,
            Err(_) => self.update_tally(|tally| tally.total = (tally.total() + amount).to_le_bytes()),
        }
    }

    /// Returns the number of entries that are stored inside their writer's `Writer` struct, and so
    /// are not listed in `entries`.
    pub fn inline_count(&self) -> u32 {
        self.tally.as_ref().map_or(0, |tally| tally.inline_count)
    }

    pub fn add_to_inline_count(&mut self, count: i32) {
        self.update_tally(|tally| tally.inline_count = tally.inline_count.strict_add_signed(count));
    }

    /// Returns the number of a counter's entries that a newer entry of the same writer supersedes.
    pub fn outdated(&self) -> u32 {
        self.tally.as_ref().map_or(0, |tally| tally.outdated)
    }

    pub fn add_to_outdated(&mut self, count: i32) {
        if count != 0 {
            self.update_tally(|tally| tally.outdated = tally.outdated.strict_add_signed(count));
        }
    }

    fn update_tally(&mut self, update: impl FnOnce(&mut CounterTally)) {
        update(self.tally.get_or_insert_default());
        self.tally.take_if(|tally| **tally == CounterTally::default());
    }
}

/// Estimates the memory used by a cell, without its name and its entries.
pub(super) fn cell_bytes(cell: &Cell) -> usize {
    let fields: usize = cell.path.iter().map(|field| field.len() + ALLOCATION_BYTES).sum();
    CELL_BYTES + fields + if cell.path.is_empty() { 0 } else { ALLOCATION_BYTES }
}

/// Estimates the memory used by a key's name, which all its cells share. It counts once for each
/// type, or the size of a key would reveal whether the name exists with another.
pub fn name_bytes(name: &str) -> usize {
    name.len() + ALLOCATION_BYTES
}

/// A cell's name and a copy of its first byte. Reading that byte brings the name into the cache.
#[derive(Clone, Copy)]
struct TouchedName<'a> {
    first: u8,
    bytes: &'a [u8],
}

impl<'a> TouchedName<'a> {
    fn of(name: &'a str) -> Self {
        Self { first: name.bytes().next().unwrap_or_default(), bytes: name.as_bytes() }
    }

    fn is_at_most(self, other: Self) -> bool {
        self.first.cmp(&other.first).then_with(|| compare(self.bytes, other.bytes)).is_le()
    }
}

type Hint = std::cell::Cell<BlockPosition>;

/// A slab of cells. A removed cell stays readable until its number is reused.
pub(super) struct CellTable {
    states: Pages<CellState>,
    free: Vec<u32>,
    /// The numbers of the cells, in the order of the cells.
    sorted: Blocks<u32>,
    /// Where the last searches for an ordinary and for a reserved name ended. A request looks up
    /// the cells of its key many times, and only the first search has to compare many names.
    hints: [Hint; 2],
    /// Where recent searches ended, by a hash of the name, because a batch returns to each of its
    /// keys several times. Empty until the table is large.
    recent: Vec<Hint>,
    bytes: usize,
}

impl Default for CellTable {
    fn default() -> Self {
        Self {
            states: Pages::small(),
            free: Vec::new(),
            sorted: Blocks::new(),
            hints: Default::default(),
            recent: Vec::new(),
            bytes: 0,
        }
    }
}

impl CellTable {
    /// Returns an exclusive upper bound of the cells' numbers.
    pub fn number_end(&self) -> usize {
        self.states.len()
    }

    /// Estimates the memory used by all cells, without their entries.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_large(&self) -> bool {
        !self.recent.is_empty()
    }

    pub fn find(&self, cell: &Cell) -> Option<u32> {
        self.sorted.get(self.search(cell).ok()?)
    }

    /// Returns whether the last search ended so close to `cell` that finding it is cheap.
    pub fn is_near_last_search(&self, cell: &Cell) -> bool {
        self.sorted.search_beside(self.hint_for(&cell.name).get(), |number| self.compare(*number, cell)).is_some()
    }

    /// Returns where these names lie, for [`Self::resume_at`]. In a large table, that is much
    /// faster than one search after another.
    pub fn locate(&self, names: [&str; LANES]) -> [BlockPosition; LANES] {
        let read_name = |number| TouchedName::of(&self[number].cell.name);
        let targets = names.map(TouchedName::of);
        self.sorted.search_in_lockstep(read_name, |name, lane| name.is_at_most(targets[lane]))
    }

    /// Speeds up the coming searches for the names of these items.
    pub fn prefetch<T>(&self, items: &[T], name_of: impl Fn(&T) -> &str) {
        // More names would displace each other.
        let count = items.len().min(self.recent.len() / 4);
        for chunk in items[..count].as_chunks().0 {
            let names = chunk.each_ref().map(&name_of);
            std::iter::zip(names, self.locate(names)).for_each(|(name, place)| self.recent_for(name).set(place));
        }
    }

    /// Makes the next search begin where `name` was last found or prefetched. The cells beside the
    /// previous search would each cost a cache miss.
    pub fn return_to(&self, name: &str) {
        if self.is_large() {
            self.resume_at(name, self.recent_for(name).get());
        }
    }

    /// Makes the next search for `name` begin at `place`, which may be stale.
    pub fn resume_at(&self, name: &str, place: BlockPosition) {
        self.hint_for(name).set(place);
    }

    /// Iterates over the numbers of all cells, in order.
    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        self.sorted.iter()
    }

    /// Iterates in order over the numbers of the cells that are not less than `least`.
    pub fn ascending_from(&self, least: &Cell) -> impl Iterator<Item = u32> + use<'_> {
        self.sorted.range(self.search(least).unwrap_or_else(|place| place), self.sorted.end())
    }

    /// Iterates in reverse order over the numbers of the cells that are less than `bound`.
    pub fn descending_below(&self, bound: &Cell) -> impl Iterator<Item = u32> + use<'_> {
        self.sorted.range(self.sorted.start(), self.search(bound).unwrap_or_else(|place| place)).rev()
    }

    /// Adds a cell that is not in the table, and returns its number.
    pub fn insert(&mut self, cell: &Cell) -> u32 {
        let (place, mut cell) = (self.search(cell).expect_err("the cell is new"), cell.clone());
        let mut is_new_key = true;
        for other in self.namesakes(place, &Rc::clone(&cell.name)) {
            cell.name = Rc::clone(&other.name);
            is_new_key &= other.key_type != cell.key_type;
            let equal_fields = cell.path.iter_mut().zip(&other.path).filter(|(own, other)| own == other);
            equal_fields.for_each(|(own, other)| *own = Rc::clone(other));
        }
        self.bytes += cell_bytes(&cell) + if is_new_key { name_bytes(&cell.name) } else { 0 };
        let state = CellState { cell, entries: Blocks::new(), small_total: 0, tally: None };
        let number = match self.free.pop() {
            Some(number) => {
                self[number] = state;
                number
            }
            None => self.states.push(state),
        };
        self.sorted.insert_at(place, number);
        if self.states.len() == LARGE_CELLS_MIN {
            self.recent.resize_with(RECENT_NAMES, Hint::default);
        }
        number
    }

    pub fn remove(&mut self, number: u32) {
        self.sorted.remove_at(self.search(&self[number].cell).expect("the cell is in the index"));
        self.free.push(number);
        let cell = &self[number].cell;
        let is_last = self
            .namesakes(self.search(cell).expect_err("it was removed"), &cell.name)
            .all(|it| it.key_type != cell.key_type);
        self.bytes -= cell_bytes(cell) + if is_last { name_bytes(&cell.name) } else { 0 };
    }

    /// Iterates over the cells on both sides of `place`, if they have this name.
    fn namesakes<'s>(&'s self, place: BlockPosition, name: &'s str) -> impl Iterator<Item = &'s Cell> {
        let neighbours = [self.sorted.range(self.sorted.start(), place).next_back(), self.sorted.get(place)];
        neighbours.into_iter().flatten().map(|number| &self[number].cell).filter(move |it| *it.name == *name)
    }

    fn search(&self, cell: &Cell) -> Result<BlockPosition, BlockPosition> {
        let (hint, order) = (self.hint_for(&cell.name), |number: &u32| self.compare(*number, cell));
        let found = self.sorted.search_beside(hint.get(), order).unwrap_or_else(|| match self.is_large() {
            true => self.sorted.search_from(self.recent_for(&cell.name), order),
            false => self.sorted.search(order),
        });
        hint.set(found.unwrap_or_else(|place| place));
        found
    }

    fn recent_for(&self, name: &str) -> &Hint {
        let hash = name.bytes().fold(0_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        &self.recent[(hash ^ (hash >> 16)) as usize % RECENT_NAMES]
    }

    fn compare(&self, number: u32, cell: &Cell) -> Ordering {
        let other = &self[number].cell;
        compare(other.name.as_bytes(), cell.name.as_bytes()).then_with(|| other.within_key().cmp(&cell.within_key()))
    }

    fn hint_for(&self, name: &str) -> &Hint {
        &self.hints[usize::from(name.starts_with('\0'))]
    }

    /// Asserts the order of the index and the size estimate.
    pub fn assert_invariants(&self) {
        let cells: Vec<&Cell> = self.iter().map(|number| &self[number].cell).collect();
        assert!(cells.is_sorted_by(|one, other| one < other), "the index of cells is not sorted");
        let names = cells
            .chunk_by(|one, other| Rc::ptr_eq(&one.name, &other.name) && one.key_type == other.key_type)
            .map(|it| name_bytes(&it[0].name));
        let bytes: usize = cells.iter().map(|cell| cell_bytes(cell)).chain(names).sum();
        assert_eq!((self.bytes, self.states.len()), (bytes, cells.len() + self.free.len()));
    }
}

impl Index<u32> for CellTable {
    type Output = CellState;

    #[inline]
    fn index(&self, number: u32) -> &CellState {
        self.states.get(number)
    }
}

impl IndexMut<u32> for CellTable {
    #[inline]
    fn index_mut(&mut self, number: u32) -> &mut CellState {
        self.states.get_mut(number)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::values::cell::DataType;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        /// Small steps keep most searches near the hint, also across the borders of blocks.
        #[test]
        fn table_matches_a_sorted_map(
            steps in prop::collection::vec(prop_oneof![4 => -6..7_i32, 1 => 0..1_500], 3_000),
            others in prop_oneof![Just(0), Just(LARGE_CELLS_MIN - 100)],
        ) {
            let (mut table, mut model, mut at) = (CellTable::default(), BTreeMap::new(), 0_i32);
            for cell in (0..others).map(|number| Cell::of_key(&format!("{number:04}"), DataType::GSet)) {
                model.insert(cell.clone(), table.insert(&cell));
            }
            for step in steps {
                at = (at + step).rem_euclid(1_500);
                let cell = Cell::of_key(&format!("{:03}", at / 3), DataType::GCounter).in_generation(at as u64 % 3);
                table.prefetch(&vec![&cell; at as usize % 20], |it| &it.name);
                prop_assert_eq!(table.find(&cell), model.get(&cell).copied());
                match model.remove(&cell) {
                    Some(number) => table.remove(number),
                    None => _ = model.insert(cell.clone(), table.insert(&cell)),
                }
                prop_assert_eq!(table.ascending_from(&cell).next(), model.range(&cell..).next().map(|it| *it.1));
                prop_assert_eq!(table.descending_below(&cell).next(), model.range(..&cell).next_back().map(|it| *it.1));
            }
            table.assert_invariants();
        }
    }
}
