//! The local index of the sets, maps and pairs that have a TTL as a whole. It caches their
//! lifetimes (`key_lifetime.rs`), reports their expiry to views, and finds the entries that were
//! written without knowledge of the TTL.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::key_lifetime::{DotBounds, KeyLifetime, KeyTtl, bounds_of};
use super::survivors::SurvivorIndex;
use super::{EntryRef, ItemKey, Store};
use crate::ids::dot::Dot;
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::{is_key_metadata, target};

type NameAndType = (Rc<str>, DataType);

#[derive(Debug, Default)]
pub(super) struct ExpiringKeys {
    states: BTreeMap<NameAndType, ExpiringKey>,
    /// The lifetimes of the key that was used last. A read needs them once per field or element.
    cached: RefCell<Option<(NameAndType, Rc<KeyTtl>)>>,
    /// The keys to review, each with its changed items.
    changed: BTreeMap<NameAndType, BTreeSet<ItemKey>>,
    /// The entries that belong to no lifetime, and a time by which they had been written.
    uncovered: BTreeMap<Cell, (Timestamp, DotBounds)>,
    /// The reviewed keys whose TTL may have been orphaned (`orphaned_ttls.rs`).
    maybe_orphaned: BTreeSet<ItemKey>,
}

#[derive(Debug, Default)]
struct ExpiringKey {
    /// The start of the lifetime that had a deadline ahead at the last review.
    born: Option<Timestamp>,
    /// Whether an item has reached its own deadline in that lifetime. Its absence is no deletion.
    has_expired_items: bool,
    /// The entries that were hidden at the last review.
    hidden: DotBounds,
    /// Bounds below which the key has no value, so that a void TTL causes only one scan.
    vacant: RefCell<DotBounds>,
    survivors: SurvivorIndex,
    /// The entries whose TTL was withdrawn since the last review, and by when they were written.
    released: (Timestamp, DotBounds),
}

impl ExpiringKeys {
    /// Notes that a rollback has restored an entry of `cell`, which may lie below a vacant bound.
    pub(super) fn note_restored(&mut self, cell: &Cell) {
        if let Some(state) = self.states.get_mut(&name_and_type(cell)) {
            state.vacant.take();
        }
    }

    /// Notes that an item of the key that contains `cell` has reached its own deadline.
    pub(super) fn note_expired_item(&mut self, cell: &Cell) {
        if let Some(state) = self.states.get_mut(&name_and_type(cell)) {
            state.has_expired_items = true;
        }
    }

    /// Returns the index of survivors for the key that contains `cell`, if it has a TTL.
    pub(super) fn survivors(&self, cell: &Cell) -> Option<&SurvivorIndex> {
        self.states.get(&name_and_type(cell)).map(|state| &state.survivors)
    }

    pub(super) fn clear_cache(&mut self) {
        *self.cached.get_mut() = None;
    }
}

fn name_and_type(cell: &Cell) -> NameAndType {
    (Rc::clone(&cell.name), cell.key_type)
}

impl Store {
    /// Returns the lifetimes of the key that contains `cell`, if it has a TTL as a whole.
    pub fn key_ttl(&self, cell: &Cell) -> Option<Rc<KeyTtl>> {
        let id = name_and_type(cell);
        let state = self.expiring_keys.states.get(&id)?;
        let mut cached = self.expiring_keys.cached.borrow_mut();
        if cached.as_ref().is_none_or(|(other, _)| *other != id) {
            let key = Cell::of_key(&id.0, id.1);
            let ttl = self.key_ttl_with(&key, &self.ttl_metadata(&key, &[]), &mut state.vacant.borrow_mut());
            *cached = Some((id, Rc::new(ttl)));
        }
        cached.as_ref().map(|(_, ttl)| Rc::clone(ttl))
    }

    /// Like [`Self::key_ttl`], but only if some entries have expired with the key.
    pub fn expired_key(&self, cell: &Cell) -> Option<Rc<KeyTtl>> {
        self.key_ttl(cell).filter(|ttl| !ttl.ended.is_empty())
    }

    /// Returns whether `entry` is an expiry entry or cover of a whole set, map or pair.
    pub(super) fn is_key_metadata(&self, entry: EntryRef) -> bool {
        is_key_metadata(self.cell_of(entry), self.payload(entry))
    }

    /// Schedules a review if `entry`, which was added, is being removed or has reached its
    /// deadline, is TTL metadata of a whole key. Returns whether it is.
    pub(super) fn note_key_metadata(&mut self, entry: EntryRef) -> bool {
        if !self.is_key_metadata(entry) {
            return false;
        }
        let id = name_and_type(self.cell_of(entry));
        self.expiring_keys.clear_cache();
        self.expiring_keys.states.entry(id.clone()).or_default();
        self.expiring_keys.changed.entry(id).or_default();
        true
    }

    /// Schedules a review of an item that gained or lost a value, if its key has a TTL.
    pub(super) fn note_key_change(&mut self, cell: u32, payload: &[u8]) {
        let cell = &self.cells[cell].cell;
        let id = name_and_type(cell);
        if let Some(state) = self.expiring_keys.states.get_mut(&id).filter(|_| cell.has_value()) {
            state.survivors.note_change(cell);
            let item = (cell.clone(), cell.leaf.element(payload).to_vec());
            self.expiring_keys.clear_cache();
            self.expiring_keys.changed.entry(id).or_default().insert(item);
        }
    }

    /// Notes that the expiry entry `dot` is about to be removed in favour of another TTL. If that
    /// TTL then turns out to have been shortened, the values must still count as written before.
    pub fn note_withdrawn_ttl(&mut self, dot: Dot) {
        let entry = self.entries_within(dot.writer, dot.seq.0, dot.seq.0).find(|it| self.is_key_metadata(*it));
        let Some(id) = entry.map(|it| name_and_type(self.cell_of(it))) else { return };
        let metadata = self.ttl_metadata(&Cell::of_key(&id.0, id.1), &[]);
        let span = metadata.expiry_entries.iter().find(|it| it.dot == dot).map(|it| it.span);
        if let Some((span, state)) = span.zip(self.expiring_keys.states.get_mut(&id)) {
            let (written, bounds) = &mut state.released;
            *written = span.written.max(*written);
            bounds.extend(bounds_of(&metadata, |time| time == span.born).dots());
        }
    }

    /// Examines the keys with a TTL that have changed or expired since the last call.
    pub fn review_expiring_keys(&mut self) {
        while let Some((id, items)) = self.expiring_keys.changed.pop_first() {
            let key = Cell::of_key(&id.0, id.1);
            self.check_for_ended_ttl(&(key.clone(), Vec::new()));
            let ttl = self.key_ttl(&key).expect("only indexed keys are reviewed");
            let born = ttl.deadline().and(ttl.current.as_ref()).map(|it| it.lifetime.span.born);
            let gone: Vec<&ItemKey> =
                items.iter().filter(|it| !ttl.ended.is_empty() && self.find(&it.0).is_none()).collect();
            let state = self.expiring_keys.states.get_mut(&id).expect("only indexed keys are reviewed");
            state.survivors.keep_for(&ttl.hidden);
            gone.into_iter().for_each(|(cell, _)| state.survivors.note_gone(cell));
            let former = std::mem::replace(&mut state.born, born);
            let (written, released) = std::mem::take(&mut state.released);
            state.has_expired_items &= former == born;
            if born.is_some() && !state.has_expired_items {
                self.expiring_keys.maybe_orphaned.insert((key.clone(), Vec::new()));
            }
            // Values that an earlier deadline has just hidden are not deleted, and may yet return.
            let hides_more = ttl.hidden.dots().any(|dot| !state.hidden.includes(dot));
            if state.hidden != ttl.hidden {
                state.hidden = ttl.hidden.clone();
                self.report_contents(&key);
            }
            let is_void = |born: &Timestamp| !ttl.lifetimes().any(|it| it.lifetime.includes(*born));
            if let Some(former) = former.filter(|born| ttl.current.is_none() && !hides_more && is_void(born)) {
                self.note_emptied_key(&key, former);
            }
            if let Some(born) = born {
                let candidates: DotBounds = match former != Some(born) {
                    true => self.contents(&key).map(|entry| self.dot(entry)).collect(),
                    false => items.iter().flat_map(|it| self.entries_of_item(it)).map(|it| self.dot(it)).collect(),
                };
                for dot in candidates.dots().filter(|dot| !ttl.covers(*dot)) {
                    let time = born.max(if released.includes(dot) { written.min(self.now()) } else { self.now() });
                    let (written_by, bounds) = self.expiring_keys.uncovered.entry(key.clone()).or_default();
                    *written_by = time.max(*written_by);
                    bounds.extend([dot]);
                    // A resent frame can show a value before the expiry entry that bounds it, so
                    // only a lifetime that has just arrived is certain to be unknown to the writer.
                    self.note_uncovered(&(key.clone(), Vec::new()), former != Some(born));
                }
            } else if self.metadata_entries(&key, &[]).is_empty() {
                self.expiring_keys.states.remove(&id);
            }
        }
    }

    /// Takes the reviewed keys whose TTL may have been orphaned.
    pub fn take_maybe_orphaned_keys(&mut self) -> BTreeSet<ItemKey> {
        std::mem::take(&mut self.expiring_keys.maybe_orphaned)
    }

    /// Returns whether a review has found entries of `key` that still belong to no lifetime.
    pub(super) fn is_key_uncovered(&self, key: &Cell) -> bool {
        let found = self.expiring_keys.uncovered.get(key).zip(self.key_ttl(key));
        found.is_some_and(|((_, bounds), ttl)| bounds.dots().any(|dot| !ttl.covers(dot)))
    }

    /// Returns whether some entries must still be made to expire with their key.
    pub fn has_uncovered_keys(&self) -> bool {
        !self.expiring_keys.uncovered.is_empty()
    }

    /// Takes the entries that must be made to expire with their key, and by when they were written.
    pub fn take_uncovered_keys(&mut self) -> BTreeMap<Cell, (Timestamp, DotBounds)> {
        std::mem::take(&mut self.expiring_keys.uncovered)
    }

    /// Returns the expiry entries and covers of an item or a whole key.
    pub fn metadata_entries(&self, cell: &Cell, element: &[u8]) -> Vec<EntryRef> {
        let target = target(cell.leaf, element);
        self.find(&cell.expiry()).into_iter().flat_map(|found| self.entries_of_element(found, &target)).collect()
    }

    /// Returns the values and the TTL metadata of an item, including expired ones.
    pub fn entries_of_item(&self, (cell, element): &ItemKey) -> Vec<EntryRef> {
        let mut entries = self.metadata_entries(cell, element);
        match self.find(cell) {
            Some(found) if cell.leaf.is_set() => entries.extend(self.entries_of_element(found, element)),
            Some(found) => entries.extend(self.entries(found)),
            None => {}
        }
        entries
    }

    /// Reports every item of `key` as changed, because the key has expired or reappeared.
    fn report_contents(&mut self, key: &Cell) {
        // Watches track only the key's name, so one item is enough unless there are views.
        let count = if self.feed.has_keys { usize::MAX } else { 1 };
        for entry in self.contents(key).take(count).collect::<Vec<_>>() {
            let (cell, payload) = (self.entry(entry.0).cell, self.payload(entry).to_vec());
            self.report_change(cell, &payload);
        }
    }

    /// Returns about `count` entries of a lifetime of `key`, each counter total with its metadata,
    /// and whether that is all of them. The witness is among the last, because the lifetime would
    /// be void without it and its other values would reappear.
    pub(super) fn entries_of_lifetime(
        &self,
        key: &Cell,
        lifetime: &KeyLifetime,
        count: usize,
    ) -> (Vec<EntryRef>, bool) {
        let is_bounded = |entry: EntryRef| lifetime.bounds.includes(self.dot(entry));
        let is_witness = |entry: &EntryRef| self.dot(*entry) == lifetime.witness;
        let (mut entries, mut last) = (Vec::new(), Vec::new());
        for (cell, found) in self.cells_of_key(&key.name, key.key_type) {
            if cell.leaf.is_counter() {
                let totals = self.entries_of_counter(cell, |it| self.entry_of_writer(found, it).is_none_or(is_bounded));
                let totals: Vec<EntryRef> = totals.into_iter().collect();
                if totals.iter().any(is_witness) { &mut last } else { &mut entries }.extend(totals);
            } else if cell.has_value() || cell.leaf == DataType::Expiry {
                for entry in self.entries(found).filter(|it| is_bounded(*it) && !self.is_key_metadata(*it)) {
                    if entries.len() >= count {
                        return (entries, false);
                    }
                    if is_witness(&entry) { &mut last } else { &mut entries }.push(entry);
                }
            }
            if entries.len() >= count {
                return (entries, false);
            }
        }
        entries.extend(last);
        (entries, true)
    }
}
