//! Finds the TTLs of `expire` whose data has been deleted, and which only a weak cover keeps alive.
//!
//! A replica can receive a key's next value before the deletion that preceded it. It takes that
//! value for a concurrent write, and assigns it to the TTL with a weak cover. Once the deletion
//! arrives, the TTL has none of the values left that a client had set it on, and must end.

use super::key_lifetime::DotBounds;
use super::lifetime::{Lifetime, TtlMetadata};
use super::{ItemKey, Store};
use crate::ids::dot::{Dot, WriterId};
use crate::values::cell::Cell;

/// Iterates over the dots that client writes have assigned to `lifetime`.
fn listed_by_clients<'m>(metadata: &'m TtlMetadata, lifetime: &'m Lifetime) -> impl Iterator<Item = &'m Dot> {
    let covers = metadata.covers.iter().map(|(_, cover)| cover);
    covers.filter(|it| !it.is_marker() && !it.is_weak && lifetime.includes(it.time)).flat_map(|it| &it.dots)
}

impl Store {
    /// Returns the dots of the expiry entries of an item or a whole key, if its TTL is orphaned.
    pub fn orphaned_ttl(&self, (cell, element): &ItemKey) -> Vec<Dot> {
        if !self.has_several_metadata_entries(cell) {
            return Vec::new();
        }
        let metadata = self.ttl_metadata(cell, element);
        if !metadata.covers.iter().any(|(_, cover)| cover.is_weak) {
            return Vec::new();
        }
        let orphaned = match cell.is_whole_collection(element) {
            true => self.orphaned_key_lifetime(cell, &metadata),
            false => {
                self.item(cell, element).current().filter(|it| self.is_orphaned(cell, element, &metadata, it)).cloned()
            }
        };
        orphaned.iter().filter(|it| !it.expiry.is_lifted).flat_map(Lifetime::conditional_dots).collect()
    }

    fn is_orphaned(&self, cell: &Cell, element: &[u8], metadata: &TtlMetadata, lifetime: &Lifetime) -> bool {
        // A value that is merely absent may still be in transit.
        let is_deleted = |dot: &Dot| match dot.writer {
            WriterId(0) => self.has_seen_deleted(cell, element, lifetime.span.born),
            _ => self.has_seen(*dot),
        };
        let mut listed = listed_by_clients(metadata, lifetime).peekable();
        lifetime.conditional_dots().count() == lifetime.expiry_entries().count()
            && listed.peek().is_some()
            && listed.all(|dot| is_deleted(dot) && !self.survives(cell, *dot))
    }

    fn orphaned_key_lifetime(&self, key: &Cell, metadata: &TtlMetadata) -> Option<Lifetime> {
        let ttl = self.key_ttl(key)?;
        let current = ttl.current.as_ref()?;
        let listed = listed_by_clients(metadata, &current.lifetime);
        let bounds: DotBounds = listed.copied().chain(current.lifetime.conditional_dots()).collect();
        let is_orphaned = !bounds.includes(current.witness)
            && bounds.dots().all(|dot| self.has_all_up_to(dot))
            && self.find_bounded(key, &bounds, &ttl.hidden, &mut DotBounds::default()).is_none();
        is_orphaned.then(|| current.lifetime.clone())
    }
}
