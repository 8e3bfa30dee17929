//! A *fallback* is a cover that holds the deadline of values whose TTL has been removed.
//!
//! `store/lost_deadlines.rs` decides when one is written. It applies to no other value. Like any
//! deadline, it is extended by a TTL that was set before it passed, but not by a window.

use super::{ExpiryEntry, ItemPiece, Lifetime, TtlItem, precedes};
use crate::ids::dot::Dot;
use crate::store::EntryRef;
use crate::time::Timestamp;
use crate::values::payload::expiry::{Cover, Expiry, LifetimeSpan};

impl Lifetime {
    /// Returns whether this lifetime takes over the values of a fallback with this deadline.
    pub(in crate::store) fn extends(&self, deadline: Timestamp) -> bool {
        self.span.born < deadline && self.includes(deadline) && !self.expiry.is_unbounded() && !self.is_window()
    }

    /// Iterates over the TTLs that are ignored because of a later write that had no TTL at all.
    /// They act as fallbacks for the values that were written under them.
    pub(in crate::store) fn overrun_ttls(&self) -> impl Iterator<Item = &ExpiryEntry> {
        self.ttls().filter(|_| self.expiry.is_unbounded())
    }

    /// Returns the start that the next write records, which is never that of an overrun TTL.
    pub fn start_to_continue(&self) -> Timestamp {
        let first = self.expiry_entries.iter().find(|entry| !self.expiry.is_unbounded() || entry.expiry.is_lifted);
        first.map_or(self.span.born, |entry| entry.span.born)
    }

    /// Returns whether `piece` is a generation that a write without a TTL has begun. Such writes
    /// may be added to it at any time, so no fallback applies.
    pub(super) fn is_open_generation(&self, piece: ItemPiece) -> bool {
        let mut unbounded = self.expiry_entries.iter().filter(|entry| entry.expiry.is_unbounded());
        unbounded.any(|entry| piece == ItemPiece::Generation(entry.span.born.0))
    }

    /// Iterates over the expiry entries that hold a deadline.
    pub(in crate::store) fn ttls(&self) -> impl Iterator<Item = &ExpiryEntry> {
        self.expiry_entries.iter().filter(|entry| !entry.expiry.is_lifted)
    }
}

impl TtlItem<'_> {
    /// Returns the TTL that a request has put `piece` under.
    fn requested_ttl(&self, piece: ItemPiece) -> Option<&Lifetime> {
        let covering = self.covered.get(&(false, self.dot_of(piece))).map(|index| &self.lifetimes[*index]);
        covering.or_else(|| self.own_lifetime(piece)).filter(|lifetime| !lifetime.expiry.is_unbounded())
    }

    /// Returns the deadline that `piece` must keep if only the TTL metadata of `remaining` is left.
    pub(in crate::store) fn deadline_to_keep(&self, piece: ItemPiece, remaining: &Self) -> Option<Timestamp> {
        let listed = self.listed_deadline(piece);
        let requested = self.requested_ttl(piece).filter(|lifetime| match remaining.own_lifetime(piece) {
            _ if lifetime.expiry.is_lifted => true,
            Some(_unbounded) => self.was_written_with_ttl(piece, lifetime),
            None => !self.may_be_newer(piece, lifetime),
        });
        // An extension ends with the TTL that made it, but the removal of a TTL is final.
        match requested.or_else(|| self.extension_of(listed?).filter(|lifetime| lifetime.expiry.is_lifted)) {
            Some(lifetime) => (!lifetime.expiry.is_lifted).then_some(lifetime.expiry.at),
            None => listed,
        }
    }

    /// Returns whether `piece` may have followed the end of `lifetime`, which this replica missed.
    fn may_be_newer(&self, piece: ItemPiece, lifetime: &Lifetime) -> bool {
        match piece {
            ItemPiece::Generation(born) => lifetime.ttls().all(|ttl| ttl.span.written.0 < born),
            // An increment covers any total that it finds, even one that has overtaken a deletion.
            ItemPiece::Entry(_) => {
                self.cell.leaf.is_counter() && lifetime.ttls().all(|ttl| ttl.has_span && !ttl.is_conditional)
            }
        }
    }

    /// Returns whether `piece` certainly has only writes that were made under a TTL of `lifetime`.
    fn was_written_with_ttl(&self, piece: ItemPiece, lifetime: &Lifetime) -> bool {
        lifetime.ttls().any(|ttl| match piece {
            ItemPiece::Generation(born) => {
                (born == ttl.span.born.0 || self.reservations(lifetime).any(|own| own == born))
                    && !lifetime.is_open_generation(piece)
            }
            ItemPiece::Entry(entry) => precedes(self.store.dot(entry), ttl.dot),
        })
    }

    /// Returns the cover that reserves a new generation for the increments under `ttl`, if the
    /// current one was begun without a TTL. A replica that misses `ttl` keeps adding to that one.
    pub fn reserve_generation(&self, ttl: Expiry, span: LifetimeSpan) -> Option<Cover> {
        self.current().filter(|current| current.expiry.is_unbounded() && !ttl.is_lifted)?;
        let time = span.written.max(span.born.plus_ms(1));
        let dots = vec![self.dot_of(ItemPiece::Generation(time.0))];
        (time < ttl.at).then_some(Cover { time, review_at: ttl.at, is_weak: false, dots })
    }

    /// Returns the generation that is reserved for the increments under the current TTL.
    pub fn reserved_generation(&self) -> Option<u64> {
        self.reservations(self.current().filter(|current| !current.expiry.is_lifted)?).max()
    }

    fn reservations(&self, lifetime: &Lifetime) -> impl Iterator<Item = u64> {
        let covers = self.covers.iter().filter(|(_, cover)| self.is_reservation(cover, lifetime));
        covers.map(|(_, cover)| cover.time.0)
    }

    pub(super) fn is_reservation(&self, cover: &Cover, lifetime: &Lifetime) -> bool {
        !cover.is_weak
            && lifetime.span.born < cover.time
            && lifetime.includes(cover.time)
            && cover.dots == [self.dot_of(ItemPiece::Generation(cover.time.0))]
    }

    /// Returns whether only a fallback can ensure that `piece` expires. A weak cover cannot,
    /// because its TTL may be deleted too.
    pub(in crate::store) fn depends_on_fallback(&self, piece: ItemPiece) -> bool {
        self.requested_ttl(piece).is_none()
            && self.lifetime_of(piece).is_none_or(|lifetime| !lifetime.expiry.is_removal())
    }

    /// Iterates over the item's fallbacks.
    pub fn fallbacks(&self) -> impl Iterator<Item = &(EntryRef, Cover)> {
        self.covers.iter().filter(|(_, cover)| cover.is_fallback())
    }

    /// Returns the latest deadline of the fallbacks and overrun TTLs of `piece`.
    pub(in crate::store) fn listed_deadline(&self, piece: ItemPiece) -> Option<Timestamp> {
        let listing = self.fallbacks().filter(|(_, cover)| cover.dots.contains(&self.dot_of(piece)));
        listing.map(|(_, cover)| cover.review_at).max().max(self.overrun_deadline(piece))
    }

    fn overrun_deadline(&self, piece: ItemPiece) -> Option<Timestamp> {
        // Such a lifetime has no end, so it is the last one.
        let lifetime = self.lifetimes.last()?;
        lifetime.overrun_ttls().map(|ttl| ttl.expiry.at).max().filter(|_| self.was_written_with_ttl(piece, lifetime))
    }

    pub(super) fn extension_of(&self, deadline: Timestamp) -> Option<&Lifetime> {
        self.lifetime_at(deadline).filter(|lifetime| lifetime.extends(deadline))
    }

    /// Returns the fallback deadline of `piece`, if that applies.
    pub fn fallback_of(&self, piece: ItemPiece) -> Option<Timestamp> {
        self.listed_deadline(piece).filter(|_| self.lifetime_of(piece).is_none())
    }

    /// Returns when the item expires, if all of its unexpired values have a fallback deadline.
    pub fn fallback_deadline(&self) -> Option<Timestamp> {
        let unexpired = self.pieces().into_iter().filter(|piece| !self.has_expired(*piece));
        unexpired.map(|piece| self.fallback_of(piece)).collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// Returns the values whose fallback deadline had passed at `time`.
    pub fn values_past_fallback(&self, time: Timestamp) -> Vec<EntryRef> {
        let is_overrun = self.lifetimes.last().is_some_and(|last| last.overrun_ttls().next().is_some());
        let mut pieces = if is_overrun || self.fallbacks().next().is_some() { self.pieces() } else { Vec::new() };
        pieces.retain(|piece| self.fallback_of(*piece).is_some_and(|at| at <= time));
        self.entries_of_pieces(pieces)
    }

    /// Iterates over the dots of the fallbacks that no value needs.
    pub fn unused_fallbacks(&self) -> impl Iterator<Item = Dot> {
        self.fallbacks().filter(|(_, cover)| !self.relies_on(cover)).map(|(entry, _)| self.store.dot(*entry))
    }

    /// Returns whether `cover` is a fallback without which some value would not expire.
    pub(super) fn relies_on(&self, cover: &Cover) -> bool {
        let needs_it = |piece| cover.dots.contains(&self.dot_of(piece)) && self.depends_on_fallback(piece);
        cover.is_fallback() && self.pieces().into_iter().any(needs_it)
    }
}
