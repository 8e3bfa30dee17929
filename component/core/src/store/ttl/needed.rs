//! Keeps the TTL entries whose removal has overtaken that of their values.
//!
//! A replica that has missed a value's deletion may receive a later frame that removes only its
//! deadline. The value would then show again, so the entry stays until repair brings both removals.

use std::collections::BTreeMap;

use super::Ttls;
use crate::ids::intervals::DotSet;
use crate::store::records::holds_records;
use crate::store::{EntryRef, ItemKey, Store};
use crate::values::cell::DataType;

impl Store {
    /// Makes the joins of one broadcast frame leave TTL entries to [`Self::remove_unneeded_ttls`].
    pub fn postpone_ttl_removals(&mut self) {
        self.postponed_ttls.get_or_insert_default();
    }

    /// Returns whether the removal of `entry` has been postponed.
    pub(in crate::store) fn postpones_removal(&mut self, entry: EntryRef) -> bool {
        let (cell, dot) = (self.cell_of(entry), self.dot(entry));
        let is_ttl = cell.leaf == DataType::Expiry && !holds_records(cell);
        self.postponed_ttls.as_mut().filter(|_| is_ttl).map(|dots| dots.insert(dot)).is_some()
    }

    /// Applies the postponed removals, except those that would prolong a value.
    pub fn remove_unneeded_ttls(&mut self) {
        let mut by_item = BTreeMap::<ItemKey, DotSet>::new();
        for dot in self.postponed_ttls.take().iter().flat_map(DotSet::dots) {
            if let Some(entry) = self.entry_of(dot) {
                by_item.entry(self.item_key(entry)).or_default().insert(dot);
            }
        }
        for (item, dots) in by_item {
            if !self.would_prolong(&item, &dots) {
                self.remove(dots);
            }
        }
    }

    fn would_prolong(&self, (cell, element): &ItemKey, removed: &DotSet) -> bool {
        let before = Ttls::decode(self, cell, element);
        // Most removals come with the same writer's next deadline, which takes over all values.
        let is_replaced = |dot| before.deadlines.iter().any(|it| it.dot == dot && before.is_repeated(it));
        if removed.dots().all(is_replaced) {
            return false;
        }
        let after = Ttls::decode_without(self, cell, element, removed);
        // A deletion rightly frees a value that was only captured.
        self.ttls(cell, element).values.iter().filter(|value| !value.is_captured).any(|value| {
            let end = |ttls: &Ttls| ttls.value(value.dot, value.cell_generation, self.now()).ends_at;
            end(&before).is_some_and(|earlier| end(&after).is_none_or(|later| later > earlier))
        })
    }
}
