//! Local indexes that let reads of a size or a ranking skip the scan of a large collection.
//!
//! The first such read builds the index. A write only notes the name of its item, and the next read
//! looks at those items again. An index that is no longer read is dropped.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::Store;
use super::ranking::{Ranking, Scored};
use crate::ids::intervals::DotSet;
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::as_text;

/// A smaller collection is scanned about as quickly as its index is found.
const INDEXED_ITEMS_MIN: usize = 16;
/// An index is dropped between one and two of these intervals after its last read.
const UNREAD_MS: u64 = 300_000;
/// Every write is compared with each indexed prefix.
const PREFIXES_MAX: usize = 64;

/// The items that an index covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ItemSource {
    /// The elements of a set, or the top-level fields of a map or pair.
    Key(Rc<str>, DataType),
    /// The keys with a prefix, of one type or of all.
    Prefix(Rc<str>, Option<DataType>),
}

/// A structure that is derived from named items.
pub trait ItemIndex: FromIterator<Self::Item> {
    type Item;

    fn len(&self) -> usize;

    /// Replaces all items called `name`.
    fn replace(&mut self, name: &Rc<str>, items: impl Iterator<Item = Self::Item>);
}

/// The names of the visible items of a collection.
pub type ItemNames = BTreeSet<Rc<str>>;

impl ItemIndex for ItemNames {
    type Item = Rc<str>;

    fn len(&self) -> usize {
        BTreeSet::len(self)
    }

    fn replace(&mut self, name: &Rc<str>, mut items: impl Iterator<Item = Rc<str>>) {
        match items.next() {
            Some(name) => self.insert(name),
            None => self.remove(name),
        };
    }
}

struct TrackedIndex<I> {
    index: I,
    /// The items that may have changed since the last read.
    changed: BTreeSet<Rc<str>>,
    /// The entries that had expired with the whole key. Their items are not reported one by one.
    hidden: DotSet,
    read_at: Timestamp,
}

impl<I: ItemIndex> TrackedIndex<I> {
    /// Returns whether the index is still cheaper to update than to build again.
    fn note_change(&mut self, item: Rc<str>) -> bool {
        self.changed.insert(item);
        self.changed.len() <= INDEXED_ITEMS_MIN + self.index.len() / 2
    }
}

/// The indexes of one kind. Those of keys have at most one item for each entry of the store, and
/// those of prefixes, which can overlap, at most two.
pub struct IndexTable<I> {
    keys: BTreeMap<(Rc<str>, DataType), TrackedIndex<I>>,
    /// The one that was read last comes last.
    prefixes: Vec<(ItemSource, TrackedIndex<I>)>,
}

impl<I> Default for IndexTable<I> {
    fn default() -> Self {
        Self { keys: BTreeMap::new(), prefixes: Vec::new() }
    }
}

impl<I: ItemIndex> IndexTable<I> {
    fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.prefixes.is_empty()
    }

    fn take(&mut self, source: &ItemSource) -> Option<TrackedIndex<I>> {
        match source {
            ItemSource::Key(name, key_type) => self.keys.remove(&(Rc::clone(name), *key_type)),
            ItemSource::Prefix(..) => {
                let position = self.prefixes.iter().position(|(other, _)| other == source)?;
                Some(self.prefixes.remove(position).1)
            }
        }
    }

    fn put(&mut self, source: ItemSource, tracked: TrackedIndex<I>, key_count: usize) {
        if let ItemSource::Key(name, key_type) = source {
            self.keys.insert((name, key_type), tracked);
            return;
        }
        self.prefixes.push((source, tracked));
        let mut items: usize = self.prefixes.iter().map(|(_, tracked)| tracked.index.len()).sum();
        while self.prefixes.len() > PREFIXES_MAX || items > 2 * key_count {
            items -= self.prefixes.remove(0).1.index.len();
        }
    }

    fn note_change(&mut self, cell: &Cell, element: &[u8]) {
        let key = (Rc::clone(&cell.name), cell.key_type);
        let item = || cell.path.first().cloned().unwrap_or_else(|| as_text(element).into());
        if self.keys.get_mut(&key).is_some_and(|tracked| !tracked.note_change(item())) {
            self.keys.remove(&key);
        }
        self.prefixes.retain_mut(|(source, tracked)| {
            let is_covered = matches!(source, ItemSource::Prefix(prefix, _) if cell.name.starts_with(&**prefix));
            !is_covered || tracked.note_change(Rc::clone(&cell.name))
        });
    }

    fn drop_unread(&mut self, now: Timestamp) {
        let is_recent = |tracked: &TrackedIndex<I>| tracked.read_at.0.abs_diff(now.0) < UNREAD_MS;
        self.keys.retain(|_, tracked| is_recent(tracked));
        self.prefixes.retain(|(_, tracked)| is_recent(tracked));
    }
}

#[derive(Default)]
pub(super) struct ItemIndexes {
    names: RefCell<IndexTable<ItemNames>>,
    rankings: RefCell<IndexTable<Ranking>>,
    /// False only if there is no index, so that writes then pay nothing.
    may_have_any: std::cell::Cell<bool>,
    swept_at: Timestamp,
}

impl ItemIndexes {
    #[inline]
    pub(super) fn may_have_any(&self) -> bool {
        self.may_have_any.get()
    }

    /// Notes that an item may have changed. `element` is empty unless `cell` belongs to a set.
    #[cold]
    pub(super) fn note_change(&mut self, cell: &Cell, element: &[u8]) {
        self.names.get_mut().note_change(cell, element);
        self.rankings.get_mut().note_change(cell, element);
    }

    pub(super) fn drop_unread(&mut self, now: Timestamp) {
        if !self.may_have_any() || self.swept_at.0.abs_diff(now.0) < UNREAD_MS {
            return;
        }
        let (names, rankings) = (self.names.get_mut(), self.rankings.get_mut());
        names.drop_unread(now);
        rankings.drop_unread(now);
        self.may_have_any.set(!names.is_empty() || !rankings.is_empty());
        self.swept_at = now;
    }
}

impl Store {
    /// Counts the items of `source`. `names` returns the visible ones, or only the given one.
    pub fn count_items<Names>(&self, source: ItemSource, names: impl Fn(Option<&str>) -> Names) -> usize
    where
        Names: Iterator<Item = Rc<str>>,
    {
        self.read_index(&self.item_indexes.names, source, names, BTreeSet::len)
    }

    /// Reads the ranking of `source`. `scored` returns the numeric items, or those with one name.
    pub fn read_ranking<Items, R>(
        &self,
        source: ItemSource,
        scored: impl Fn(Option<&str>) -> Items,
        read: impl FnOnce(&Ranking) -> R,
    ) -> R
    where
        Items: Iterator<Item = Scored>,
    {
        self.read_index(&self.item_indexes.rankings, source, scored, read)
    }

    fn read_index<I: ItemIndex, Items: Iterator<Item = I::Item>, R>(
        &self,
        table: &RefCell<IndexTable<I>>,
        source: ItemSource,
        items: impl Fn(Option<&str>) -> Items,
        read: impl FnOnce(&I) -> R,
    ) -> R {
        let hidden = match &source {
            ItemSource::Key(name, key_type) => self.expired_key(&Cell::of_key(name, *key_type)),
            ItemSource::Prefix(..) => None,
        };
        let hidden = hidden.map(|ttls| ttls.hidden.clone()).unwrap_or_default();
        let kept = table.borrow_mut().take(&source).filter(|tracked| tracked.hidden == hidden);
        let index = match kept {
            Some(TrackedIndex { mut index, changed, .. }) => {
                changed.iter().for_each(|name| index.replace(name, items(Some(name))));
                index
            }
            None => items(None).collect(),
        };
        let result = read(&index);
        if index.len() >= INDEXED_ITEMS_MIN {
            let tracked = TrackedIndex { index, changed: BTreeSet::new(), hidden, read_at: self.now() };
            table.borrow_mut().put(source, tracked, self.key_count);
            self.item_indexes.may_have_any.set(true);
        }
        result
    }
}
