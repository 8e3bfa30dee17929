//! A *window* is a counter's lifetime whose only TTL came from increments with `ttl_if_none`.
//!
//! Windows with different starts expire separately, even if they overlap. A counter thus holds no
//! increment for longer than its TTL, and a deleted window cannot reach the next one. Any other TTL
//! merges with the windows that it overlaps, since they yield to it.

use std::cmp::Reverse;

use super::{ExpiryEntry, ItemPiece, Lifetime, TtlItem};
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::Expiry;

/// Returns whether an increment of `cell` with this TTL begins or continues a window.
pub(super) fn is_window(cell: &Cell, expiry: Expiry) -> bool {
    cell.leaf.is_counter() && expiry.is_if_none()
}

/// Merges the last lifetime with the earlier windows that it overlaps, unless it is one too.
pub(super) fn merge_into_last(lifetimes: &mut Vec<Lifetime>) {
    while let [.., earlier, last] = &mut lifetimes[..]
        && earlier.is_window()
        && !last.is_window()
        && earlier.includes(last.span.born)
    {
        last.expiry_entries.drain(..).for_each(|entry| earlier.add(entry));
        lifetimes.pop();
    }
}

impl Lifetime {
    pub(super) fn is_window(&self) -> bool {
        self.expiry_entries.iter().all(|entry| entry.is_window)
    }

    /// Returns whether `entry`, which does not start earlier, belongs to this lifetime.
    pub(super) fn merges_with(&self, entry: &ExpiryEntry) -> bool {
        let is_other_window = entry.is_window && entry.span.born != self.span.born && self.is_window();
        self.includes(entry.span.born) && !is_other_window
    }
}

impl TtlItem<'_> {
    /// Returns the oldest running window that was not deleted. If all were, and have returned with
    /// concurrent increments, returns the one that was deleted last.
    ///
    /// A bounded counter uses the window that ends last. A decrement may spend the units of any
    /// window, and they could be spent again if it expired before them.
    pub(super) fn current_window(&self) -> Option<&Lifetime> {
        let (store, cell, element) = (self.store, &self.cell, self.element);
        let mut intact = self.running().filter(|window| !store.has_seen_deleted(cell, element, window.span.born));
        let window = match cell.leaf {
            DataType::BCounter => intact.min_by_key(|window| Reverse(window.expiry.at)),
            _ => intact.next(),
        };
        window.or_else(|| self.running().max_by_key(|window| store.deleted_at(cell, element, window.span.born)))
    }

    /// Returns whether `piece` has a fallback deadline, which the current window must not replace.
    pub(super) fn expires_apart_from_window(&self, piece: ItemPiece) -> bool {
        self.listed_deadline(piece).is_some() && self.current().is_some_and(Lifetime::is_window)
    }

    /// Returns whether all of the item's values and TTLs belong to windows.
    pub fn has_only_windows(&self) -> bool {
        let are_windows = !self.lifetimes.is_empty() && self.lifetimes.iter().all(Lifetime::is_window);
        are_windows && self.covers.iter().all(|(_, cover)| !cover.is_weak) && self.uncovered().is_empty()
    }
}
