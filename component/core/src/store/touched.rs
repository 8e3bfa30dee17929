//! Which keys have changed, noted while somebody wants to know.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::Store;
use super::records::holds_records;
use crate::values::cell::{Cell, DataType};

/// The most names that are noted; beyond that any key may have changed.
const NAMES_MAX: usize = 10_000;

/// Nothing is noted unless somebody asked for it, so that it costs nobody else.
#[derive(Default)]
pub(super) struct Touched(Option<Names>);

/// Names of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Names {
    /// These.
    Some(BTreeSet<Rc<str>>),
    /// There may be more than can be named.
    All,
}

/// The changes that views and triggers have yet to follow.
#[derive(Debug, Default)]
pub struct Feed {
    /// Whether changes of keys are wanted. Those of the catalogs always are.
    pub has_keys: bool,
    /// Each once.
    pub changes: BTreeSet<Change>,
}

/// A cell that has gained or lost an entry, or has a deadline that has passed.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Change {
    /// It may be gone.
    pub cell: Rc<Cell>,
    /// In a set, the element; else empty.
    pub element: Vec<u8>,
}

impl Store {
    /// Notes that a cell has gained or lost an entry. The payload matters only in sets.
    #[inline]
    pub(super) fn touch(&mut self, cell: u32, payload: &[u8]) {
        if self.has_ttls() {
            self.note_item_change(cell, payload);
        }
        self.report_change(cell, payload);
    }

    /// Reports to views, triggers and watches that a key may read differently.
    #[inline]
    pub(super) fn report_change(&mut self, cell: u32, payload: &[u8]) {
        let changed = &self.cells[cell as usize].cell;
        if changed.leaf == DataType::Catalog || (self.feed.has_keys && !holds_records(changed)) {
            let element = changed.leaf.element(payload);
            // The target of a deadline starts with the type of the item.
            let element = if changed.leaf == DataType::Expiry { &element[1..] } else { element };
            self.feed.changes.insert(Change { cell: Rc::clone(changed), element: element.to_vec() });
        }
        if self.touched.0.is_some() {
            self.note_touched(cell);
        }
    }

    #[cold]
    fn note_touched(&mut self, cell: u32) {
        let Some(Names::Some(names)) = &mut self.touched.0 else { return };
        let name = &self.cells[cell as usize].cell.name;
        if !names.contains(name) {
            names.insert(Rc::clone(name));
        }
        if names.len() > NAMES_MAX {
            self.touched.0 = Some(Names::All);
        }
    }

    /// Begins to note which keys change, or ends it.
    pub fn note_changes(&mut self, is_wanted: bool) {
        self.touched.0 = is_wanted.then(|| Names::Some(BTreeSet::new()));
    }

    /// Any key may have changed, as when this state takes the place of another.
    pub fn note_all_changed(&mut self) {
        self.touched.0 = Some(Names::All);
    }

    /// The keys that changed since this was last asked, or since it has been noted.
    pub fn take_changed(&mut self) -> Names {
        let fresh = Names::Some(BTreeSet::new());
        self.touched.0.as_mut().map_or(fresh.clone(), |names| std::mem::replace(names, fresh))
    }
}
