//! Keeps a value from losing its deadline.
//!
//! A deadline is a separate entry, which a deletion, a correction or a peer's collection can remove
//! while one of its values remains. The store therefore notes the TTL metadata that each call
//! removes. If a value is then left without a TTL, the item is evaluated as if that metadata were
//! still there, and the value keeps the resulting deadline in a fallback.

use std::collections::{BTreeMap, BTreeSet};

use super::lifetime::TtlMetadata;
use super::records::holds_records;
use super::{DotBounds, EntryRef, ItemKey, Store, TtlItem};
use crate::ids::dot::Dot;
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::Payload;
use crate::values::payload::expiry::{Cover, ExpiryPayload, of_target, target_of};

/// A request may have removed an older TTL, and the record of that may have been collected.
const AGE_MAX_MS: u64 = 7 * 24 * 3_600_000;
/// Stands in for the handle of an entry that is not in the store.
const NO_ENTRY: EntryRef = EntryRef(u32::MAX);

/// An expiry entry or cover that has left the store.
#[derive(Debug)]
pub struct RemovedMetadata {
    pub(super) dot: Dot,
    pub(super) payload: Payload,
}

impl RemovedMetadata {
    /// Returns the start of the lifetime that a request wrote this entry for.
    fn start(&self) -> Option<Timestamp> {
        match ExpiryPayload::of_payload(&self.payload) {
            ExpiryPayload::Deadline(_, span) => span.map(|span| span.born),
            ExpiryPayload::Cover(cover) => (!cover.is_weak && !cover.is_fallback()).then_some(cover.time),
        }
    }

    fn is_outdated(&self, now: Timestamp) -> bool {
        let ExpiryPayload::Deadline(expiry, span) = ExpiryPayload::of_payload(&self.payload) else { return false };
        !expiry.is_lifted && now.since_ms(span.map_or(expiry.set_at(), |span| span.written)) > AGE_MAX_MS
    }
}

/// A deadline that some values of an item or a whole key have lost.
#[derive(Debug)]
pub struct LostDeadline {
    /// The item or whole key.
    pub item: ItemKey,
    at: Timestamp,
    /// The values, or their bounds in a whole key.
    dots: Vec<Dot>,
}

impl LostDeadline {
    /// Returns the deadlines that the values of `item` had only through `removed`.
    pub fn of_item(store: &Store, key: &ItemKey, item: &TtlItem<'_>, removed: &[RemovedMetadata]) -> Vec<Self> {
        let mut pieces = if removed.is_empty() { Vec::new() } else { item.pieces() };
        pieces.retain(|piece| item.depends_on_fallback(*piece));
        if pieces.is_empty() {
            return Vec::new();
        }
        let (cell, element) = key;
        let states = store.former_states(key, removed).into_iter();
        let states: Vec<_> = states.map(|metadata| store.item_with(cell, element, metadata)).collect();
        let mut by_deadline = BTreeMap::<Timestamp, Vec<Dot>>::new();
        for piece in pieces {
            let latest = states.iter().filter_map(|former| former.deadline_to_keep(piece, item)).max();
            if let Some(at) = latest.filter(|at| Some(*at) > item.listed_deadline(piece)) {
                by_deadline.entry(at).or_default().push(item.dot_of(piece));
            }
        }
        by_deadline.into_iter().map(|(at, dots)| Self { item: key.clone(), at, dots }).collect()
    }

    /// Like [`Self::of_item`], for the TTL of a whole key.
    pub fn of_key(store: &Store, item @ (key, _): &ItemKey, removed: &[RemovedMetadata]) -> Vec<Self> {
        let kept = store.key_ttl(key).map(|ttl| ttl.bounds_with_ttl(Timestamp(u64::MAX))).unwrap_or_default();
        let mut lost = DotBounds::default();
        for RemovedMetadata { dot, payload } in removed {
            match ExpiryPayload::of_payload(payload) {
                ExpiryPayload::Deadline(..) => lost.extend([*dot]),
                ExpiryPayload::Cover(cover) => lost.extend(cover.dots),
            }
        }
        if lost.dots().all(|dot| kept.includes(dot) || store.live(dot.writer).next().is_none()) {
            return Vec::new();
        }
        let states = store.former_states(item, removed).into_iter();
        let states: Vec<_> = states.map(|it| store.key_ttl_with(key, &it, &mut DotBounds::default())).collect();
        let lifetimes = states.iter().flat_map(|former| former.lifetimes().chain(&former.fallbacks));
        let expiring = lifetimes.filter(|own| !own.lifetime.expiry.is_lifted);
        let all = expiring.map(|own| Self {
            item: item.clone(),
            at: own.lifetime.expiry.at,
            dots: own.requested_bounds().collect::<DotBounds>().dots().collect(),
        });
        all.filter(|lost| lost.fallback(store).is_some()).collect()
    }

    /// Returns the fallback to write, unless the values are gone or have a TTL again.
    pub fn fallback(&self, store: &Store) -> Option<Cover> {
        let (cell, element) = &self.item;
        let dots = match cell.is_whole_collection(element) {
            true => self.bounds_without_ttl(store, cell),
            false => self.values_without_ttl(&store.item(cell, element)),
        };
        (!dots.is_empty()).then(|| Cover::fallback(self.at, dots))
    }

    fn values_without_ttl(&self, item: &TtlItem<'_>) -> Vec<Dot> {
        let mut pieces = item.pieces();
        pieces.retain(|piece| item.depends_on_fallback(*piece) && item.listed_deadline(*piece) < Some(self.at));
        pieces.into_iter().map(|piece| item.dot_of(piece)).filter(|dot| self.dots.contains(dot)).collect()
    }

    fn bounds_without_ttl(&self, store: &Store, key: &Cell) -> Vec<Dot> {
        let kept = store.key_ttl(key).map(|ttl| ttl.bounds_with_ttl(self.at)).unwrap_or_default();
        let bounds: DotBounds = self.dots.iter().copied().filter(|dot| !kept.includes(*dot)).collect();
        let value = store.find_bounded(key, &bounds, &kept, &mut DotBounds::default());
        value.map(|_| bounds.dots().collect()).unwrap_or_default()
    }
}

impl Store {
    /// Notes a received entry whose removal had arrived first. Its values may be new here.
    pub(super) fn note_overtaken(&mut self, cell: &Cell, dot: Dot, payload: &Payload) {
        if cell.leaf == DataType::Expiry && !holds_records(cell) && !self.is_live(dot) {
            let (leaf, element) = of_target(target_of(payload)).expect("payloads are checked on decoding");
            let item = (Cell { leaf, ..cell.clone() }, element.to_vec());
            self.deadlines.changed.entry(item).or_default().push(RemovedMetadata { dot, payload: payload.clone() });
        }
    }

    /// Returns whether some totals of `counter` may have a deadline that the others do not share.
    pub(super) fn has_fallback(&self, counter: &Cell) -> bool {
        self.has_ttls()
            && (self.key_ttl(counter).is_some_and(|ttl| !ttl.fallbacks.is_empty())
                || (counter.generation == 0 && self.item(counter, &[]).fallbacks().next().is_some()))
    }

    /// Returns the item's metadata with the `removed` entries, once for each deleted TTL among
    /// them. Together, those TTLs would merge, and each value would keep the other's deadline.
    fn former_states(&self, item @ (cell, element): &ItemKey, removed: &[RemovedMetadata]) -> Vec<TtlMetadata> {
        let mut deleted: BTreeSet<Timestamp> = removed.iter().filter_map(RemovedMetadata::start).collect();
        deleted.retain(|start| self.has_seen_deleted(cell, element, *start));
        if deleted.is_empty() {
            return vec![self.metadata_with(item, removed.iter())];
        }
        let state_for = |own: &Timestamp| {
            let is_other = |start: Timestamp| start != *own && deleted.contains(&start);
            self.metadata_with(item, removed.iter().filter(|entry| !entry.start().is_some_and(is_other)))
        };
        deleted.iter().map(state_for).collect()
    }

    fn metadata_with<'r>(
        &self,
        (cell, element): &ItemKey,
        removed: impl Iterator<Item = &'r RemovedMetadata>,
    ) -> TtlMetadata {
        let mut metadata = self.decode_ttl_metadata(cell, element);
        for entry in removed.filter(|entry| !entry.is_outdated(self.now()) && !self.is_live(entry.dot)) {
            self.add_ttl_metadata(&mut metadata, cell, NO_ENTRY, entry.dot, &entry.payload);
        }
        self.rank_ttl_metadata(cell, element, metadata)
    }

    /// Returns the dot of TTL metadata, unless it has been removed.
    pub(super) fn dot_of_metadata(&self, entry: EntryRef) -> Option<Dot> {
        (entry != NO_ENTRY).then(|| self.dot(entry))
    }
}
