//! A *fallback* is a cover that holds the deadline of values that belong to no lifetime.
//!
//! A write that is concurrent with a deletion carries the deleted TTL. A replica removes that TTL
//! when it meets newer data (`store/ended_ttls.rs`), and first writes a fallback, so that the write
//! still expires. A fallback applies to no other value. Like any deadline, it is extended by a TTL
//! that was set before it passed.

use super::{ItemPiece, Lifetime, TtlItem};
use crate::ids::clock::Stamp;
use crate::ids::dot::Dot;
use crate::store::EntryRef;
use crate::time::Timestamp;
use crate::values::payload::expiry::Cover;

impl TtlItem<'_> {
    /// Returns the fallbacks to write before the expiry entries `ended` are removed.
    pub fn fallbacks_for(&self, ended: &[Dot]) -> Vec<Cover> {
        self.lifetimes.iter().filter_map(|lifetime| self.fallback_for(lifetime, ended)).collect()
    }

    fn fallback_for(&self, lifetime: &Lifetime, ended: &[Dot]) -> Option<Cover> {
        let entries = || lifetime.expiry_entries.iter().filter(|entry| ended.contains(&entry.dot));
        if lifetime.expiry.is_lifted || entries().any(|entry| entry.expiry.is_lifted) {
            return None;
        }
        let deadline = entries().map(|entry| entry.expiry.at).max()?.max(lifetime.expiry.at);
        let was_renewed = entries().any(|entry| entry.is_conditional);
        let mut pieces = self.pieces_of(lifetime);
        pieces.retain(|piece| {
            self.was_written_under_ttl(*piece)
                || (was_renewed && self.covered.contains_key(&(false, self.dot_of(*piece))))
        });
        Some(Cover::fallback(deadline, pieces.into_iter().map(|piece| self.dot_of(piece)).collect()))
    }

    /// Returns false for the newer data, which only a cover has assigned to a lifetime.
    fn was_written_under_ttl(&self, piece: ItemPiece) -> bool {
        match piece {
            ItemPiece::Generation(born) => self.lifetime_at(Timestamp(born)).is_some(),
            ItemPiece::Entry(_) if self.cell.leaf.is_counter() => false,
            ItemPiece::Entry(entry) => self.lifetime_by_expiry_entry(self.store.dot(entry)).is_some(),
        }
    }

    /// Iterates over the item's fallbacks.
    pub fn fallbacks(&self) -> impl Iterator<Item = &(EntryRef, Cover)> {
        self.covers.iter().filter(|(_, cover)| cover.is_fallback())
    }

    /// Returns the latest deadline of the fallbacks that list `piece`.
    pub(super) fn listed_deadline(&self, piece: ItemPiece) -> Option<Timestamp> {
        let listing = self.fallbacks().filter(|(_, cover)| cover.dots.contains(&self.dot_of(piece)));
        listing.map(|(_, cover)| cover.review_at).max()
    }

    /// Returns the lifetime that extends a fallback. The record of a write after a deadline, which
    /// has stamp 0, is not a TTL.
    pub(super) fn extension_of(&self, deadline: Timestamp) -> Option<&Lifetime> {
        self.lifetime_at(deadline).filter(|it| it.span.born < deadline && it.expiry.stamp != Stamp(0))
    }

    /// Returns the fallback deadline of `piece`, if that applies.
    fn fallback_of(&self, piece: ItemPiece) -> Option<Timestamp> {
        self.listed_deadline(piece).filter(|_| self.lifetime_of(piece).is_none())
    }

    /// Returns when the item expires, if all of its unexpired values have a fallback deadline.
    pub fn fallback_deadline(&self) -> Option<Timestamp> {
        let unexpired = self.pieces().into_iter().filter(|piece| !self.has_expired(*piece));
        unexpired.map(|piece| self.fallback_of(piece)).collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// Returns the values whose fallback deadline had passed at `time`.
    pub fn values_past_fallback(&self, time: Timestamp) -> Vec<EntryRef> {
        let mut pieces = if self.fallbacks().next().is_some() { self.pieces() } else { Vec::new() };
        pieces.retain(|piece| self.fallback_of(*piece).is_some_and(|at| at <= time));
        self.entries_of_pieces(pieces)
    }

    /// Returns whether `cover` is a fallback without which some value would not expire.
    pub(super) fn relies_on(&self, cover: &Cover) -> bool {
        let needs_it = |piece| cover.dots.contains(&self.dot_of(piece)) && self.assigned_lifetime(piece).is_none();
        cover.is_fallback()
            && self.extension_of(cover.review_at).is_none_or(|it| !it.expiry.is_lifted)
            && self.pieces().into_iter().any(needs_it)
    }
}
