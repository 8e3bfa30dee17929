//! Multisets, and the account of what a view takes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::row::Row;
use crate::store::Store;

/// Rows that come (a positive count) or go. None goes before it has come.
pub type Delta = Vec<(Row, i64)>;

/// The memory of an item of a tree, without its text.
pub const ITEM_BYTES: usize = 48;

/// Definitions are replicated, so a view without bounds would end every replica at once.
pub struct Meter {
    pub bytes: usize,
    pub limit_bytes: usize,
    /// How many rows were worked on. A long one counts as several.
    pub work: usize,
}

#[derive(Debug)]
pub struct TooLarge;

impl Meter {
    pub fn work_on(&mut self, row: &str) {
        self.work += 1 + row.len() / 128;
    }

    /// Rejects a value before it is rendered, if its copies could exhaust the memory. `bytes`
    /// bounds its length, and is only called for a store that could hold such a value.
    pub fn admit(&self, store: &Store, bytes: impl FnOnce() -> usize) -> Result<(), TooLarge> {
        let most = self.limit_bytes / 2;
        if store.bytes() > most && bytes() > most { Err(TooLarge) } else { Ok(()) }
    }

    pub fn check(&self) -> Result<(), TooLarge> {
        if self.bytes > self.limit_bytes { Err(TooLarge) } else { Ok(()) }
    }
}

pub trait Item: Ord {
    fn bytes(&self) -> usize;
}

impl Item for Row {
    fn bytes(&self) -> usize {
        ITEM_BYTES + self.len()
    }
}

/// A row with the number by which it is ordered.
impl<N: Ord> Item for (N, Row) {
    fn bytes(&self) -> usize {
        ITEM_BYTES + self.1.bytes()
    }
}

pub struct Bag<T> {
    counts: BTreeMap<T, i64>,
    /// The sum of the counts.
    pub len: i64,
}

impl<T> Default for Bag<T> {
    fn default() -> Self {
        Self { counts: BTreeMap::new(), len: 0 }
    }
}

impl<T: Item> Bag<T> {
    /// Adds an item so many times, or takes it out.
    pub fn add(&mut self, item: T, count: i64, meter: &mut Meter) {
        self.len += count;
        match self.counts.entry(item) {
            _ if count == 0 => {}
            Entry::Vacant(entry) => {
                debug_assert!(count > 0, "no row goes before it has come");
                meter.bytes += entry.key().bytes();
                entry.insert(count);
            }
            Entry::Occupied(entry) if *entry.get() == -count => meter.bytes -= entry.remove_entry().0.bytes(),
            Entry::Occupied(mut entry) => *entry.get_mut() += count,
        }
    }

    pub fn count(&self, item: &T) -> i64 {
        self.counts.get(item).copied().unwrap_or(0)
    }

    /// Ascending.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&T, i64)> {
        self.counts.iter().map(|(item, count)| (item, *count))
    }
}
