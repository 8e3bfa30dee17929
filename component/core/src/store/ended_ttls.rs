//! Keeps a deleted item's TTL from applying to the item's next value.
//!
//! A write that is concurrent with a deletion carries the item's TTL, which then returns after the
//! deletion. The state does not distinguish it from a TTL that has only just arrived. Each replica
//! therefore remembers the TTLs that it has recently seen deleted, and removes such a TTL again if
//! it meets newer data. `late_ttls.rs` covers writes that arrive after those replicas have gone.

use std::collections::{BTreeMap, BTreeSet};

use super::lifetime::ExpiryEntry;
use super::records::holds_records;
use super::{CellRef, EntryRef, GRACE_MS, ItemKey, Store};
use crate::ids::digest::hash;
use crate::ids::dot::{Dot, Seq};
use crate::structures::recent::Recent;
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::{Expiry, ExpiryPayload, target, target_of};
use crate::wire::chunk::Chunk;

/// How many deleted TTLs are remembered at least.
const REMEMBERED: usize = 5_000;
/// How many TTL changes of local writes are remembered while the replica is cut off or behind. The
/// outbox rejects writes before it holds that many.
const REMEMBERED_LOCAL_MAX: u64 = 200_000;

/// How many deleted lifetimes are remembered per item.
const LIFETIMES: usize = 3;
/// How much earlier than a deleted lifetime its successor may seem to have begun.
const SKEW_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug)]
struct Ttl {
    /// The start of its lifetime.
    born: Timestamp,
    set_at: Timestamp,
}

#[derive(Clone, Copy, Debug)]
struct Ending {
    /// The starts of the lifetimes that were deleted last, which identify them on any clock.
    deleted: [Timestamp; LIFETIMES],
    /// Lifetimes that began until this time are taken for ended too.
    born: Timestamp,
    /// When the latest of the deleted TTLs was set. One that was set later is a new TTL.
    set_at: Timestamp,
    /// Whether the TTL has already returned once and met newer data.
    has_newer_data: bool,
}

/// The TTLs that one delta removes, and those that it sets, by item.
#[derive(Debug, Default)]
pub struct TtlChanges {
    removed: Vec<(u64, Ttl)>,
    set: BTreeSet<u64>,
}

/// The source of the store's current change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeOrigin {
    /// A join or garbage collection.
    Remote,
    LocalWrite,
    /// The rollback of a local write. Its removals are no deletions.
    Rollback,
}

/// Items are identified by a hash of their cell and element.
#[derive(Debug)]
pub(super) struct EndedTtls {
    /// The lifetimes that have lost their last expiry entry during this call, by item.
    removed: BTreeMap<u64, Ttl>,
    /// The recently replaced expiry entries, with their items. A peer's deletion may name one.
    replaced: Recent<Dot, (u64, Ttl)>,
    /// The same for local writes, until the replica has read all deletions that they may have
    /// missed.
    replaced_locally: Recent<Dot, (u64, Ttl)>,
    /// The deletions that a concurrent write has missed. Other deletions do not evict them.
    missed: Recent<u64, Ttl>,
    ended: Recent<u64, Ending>,
    /// The changed items whose TTL has been deleted before.
    to_check: BTreeSet<ItemKey>,
    pub origin: ChangeOrigin,
}

impl Default for EndedTtls {
    fn default() -> Self {
        Self {
            removed: BTreeMap::new(),
            replaced: Recent::with_weight(REMEMBERED as u64),
            replaced_locally: Recent::with_weight(REMEMBERED_LOCAL_MAX),
            missed: Recent::with_weight(REMEMBERED as u64),
            ended: Recent::with_weight(REMEMBERED as u64),
            to_check: BTreeSet::new(),
            origin: ChangeOrigin::Remote,
        }
    }
}

fn item_hash(expiry_cell: &Cell, target: &[u8]) -> u64 {
    hash([&expiry_cell.hash().to_be_bytes()[..], target])
}

impl Store {
    /// Returns the start of the lifetime of an expiry entry.
    fn born_of(&self, entry: EntryRef) -> Option<Timestamp> {
        match ExpiryPayload::of_payload(self.payload(entry)) {
            ExpiryPayload::Deadline(_, span) => span.map(|it| it.born),
            ExpiryPayload::Cover(_) => None,
        }
    }

    fn hash_of(&self, entry: EntryRef) -> u64 {
        item_hash(self.cell_of(entry), target_of(self.payload(entry)))
    }

    /// Notes that TTL metadata is about to be removed.
    pub(super) fn note_ttl_removal(&mut self, entry: EntryRef) {
        if self.ended_ttls.origin == ChangeOrigin::Rollback {
            return;
        }
        // A peer's deletion may be read after the deadline. Garbage collection comes later still.
        let deadline = self.deadline_of(entry.0);
        let Some(born) = self.born_of(entry).filter(|_| deadline.plus_ms(GRACE_MS) > self.now()) else { return };
        let mut others = self.entries_of_element(CellRef(self.entry(entry.0).cell), target_of(self.payload(entry)));
        let is_continued = others.any(|it| it != entry && self.born_of(it).is_some_and(|other| other <= born));
        drop(others);
        let item = self.hash_of(entry);
        let ttl = Ttl { born, set_at: Expiry::of_payload(self.payload(entry)).set_at() };
        let dot = self.dot(entry);
        let EndedTtls { replaced, replaced_locally, origin, .. } = &mut self.ended_ttls;
        if *origin == ChangeOrigin::LocalWrite { replaced_locally } else { replaced }.insert(dot, (item, ttl), 1);
        if !is_continued && deadline > self.now() && self.ended_ttls.removed.len() < REMEMBERED {
            self.ended_ttls.removed.insert(item, ttl);
        }
    }

    /// Adds the TTLs that a piece of a peer's delta removes and sets to `changes`. Call this after
    /// joining the piece.
    pub fn scan_ttl_changes(&self, piece: &Chunk, changes: &mut TtlChanges) {
        let EndedTtls { replaced, replaced_locally, .. } = &self.ended_ttls;
        for part in piece.parts.iter().filter(|_| !replaced.is_empty() || !replaced_locally.is_empty()) {
            let dot = |seq| Dot { writer: part.writer, seq: Seq(seq) };
            for entries in [replaced, replaced_locally] {
                let named = part.context.iter().flat_map(|(low, high)| entries.range(dot(low)..=dot(high)));
                changes.removed.extend(named.map(|(_, ttl)| *ttl));
            }
            for (cell, entry) in part.entries.iter().map(|it| (&piece.cells[it.cell as usize], it)) {
                if cell.leaf == DataType::Expiry && !holds_records(cell) {
                    changes.set.insert(item_hash(cell, target_of(&entry.payload)));
                }
            }
        }
    }

    /// Notes the TTLs that a delta has removed without setting another. Unlike the state, the delta
    /// shows this even if a concurrent write has already carried the TTL on.
    pub fn note_deleted_ttls(&mut self, TtlChanges { removed, set }: TtlChanges) {
        for (item, ttl) in removed.into_iter().filter(|(item, _)| !set.contains(item)) {
            if !self.ended_ttls.removed.contains_key(&item) {
                self.ended_ttls.missed.insert(item, ttl, 1);
            }
            self.end_ttl(item, ttl);
        }
    }

    /// Returns whether it is time for [`Self::forget_local_ttl_changes`].
    pub fn has_many_local_ttl_changes(&self) -> bool {
        self.ended_ttls.replaced_locally.latest_weight() >= REMEMBERED as u64
    }

    /// Forgets the TTL changes that local writes made before the previous call. Since that call,
    /// the replica must have sent those writes and then read its inbox.
    pub fn forget_local_ttl_changes(&mut self) {
        self.ended_ttls.replaced_locally.evict();
    }

    fn end_ttl(&mut self, item: u64, Ttl { born, set_at }: Ttl) {
        let first = Ending { deleted: [born; LIFETIMES], born, set_at, has_newer_data: false };
        self.ended_ttls.ended.replace_with(item, 1, |known| match known {
            None => first,
            Some(known) if known.deleted.contains(&born) => Ending { set_at: set_at.max(known.set_at), ..known },
            Some(known) => {
                let deleted = std::array::from_fn(|at| at.checked_sub(1).map_or(born, |at| known.deleted[at]));
                Ending { deleted, set_at: set_at.max(known.set_at), ..if known.born >= born { known } else { first } }
            }
        });
    }

    /// Notes that a whole key has lost the last value of the lifetime that began at `born`. Expiry
    /// entries that were concurrent with the deletion remain.
    pub(super) fn note_emptied_key(&mut self, key: &Cell, born: Timestamp) {
        let entries = self.ttl_metadata(key, &[]).expiry_entries;
        let remaining = entries.iter().filter(|it| it.span.born == born && it.expiry.at > self.now());
        if let Some(set_at) = remaining.map(|it| it.expiry.set_at()).max() {
            self.end_ttl(item_hash(&key.expiry(), &target(key.leaf, &[])), Ttl { born, set_at });
        }
    }

    /// Notes that the lifetime of `entry` must have been deleted, and schedules a check.
    pub(super) fn note_unseen_deletion(&mut self, cell: &Cell, element: &[u8], entry: &ExpiryEntry) {
        let ttl = Ttl { born: entry.span.born, set_at: entry.expiry.set_at() };
        self.end_ttl(item_hash(&cell.expiry(), &target(cell.leaf, element)), ttl);
        self.check_for_ended_ttl(cell, element);
    }

    /// Notes that TTL metadata was added, possibly in place of the entry that was just removed.
    pub(super) fn note_ttl_addition(&mut self, entry: EntryRef) {
        if self.ended_ttls.origin == ChangeOrigin::Rollback {
            self.ended_ttls.replaced_locally.remove(&self.dot(entry));
        }
        if let Some(born) = self.born_of(entry).filter(|_| !self.ended_ttls.removed.is_empty()) {
            let item = self.hash_of(entry);
            if self.ended_ttls.removed.get(&item).is_some_and(|removed| born <= removed.born) {
                self.ended_ttls.removed.remove(&item);
            }
        }
    }

    /// Returns whether this replica remembers the deletion of the lifetime that began at `born`.
    pub(super) fn has_seen_deleted(&self, cell: &Cell, element: &[u8], born: Timestamp) -> bool {
        let ending = self.ended_ttls.ended.get(&item_hash(&cell.expiry(), &target(cell.leaf, element)));
        ending.is_some_and(|it| it.deleted.contains(&born))
    }

    /// Schedules a check of an item or a whole key whose values or TTL metadata have changed.
    pub(super) fn check_for_ended_ttl(&mut self, cell: &Cell, element: &[u8]) {
        let EndedTtls { ended, missed, .. } = &self.ended_ttls;
        if ended.is_empty() {
            return;
        }
        let item = item_hash(&cell.expiry(), &target(cell.leaf, element));
        if ended.get(&item).is_none() {
            let Some(ttl) = missed.get(&item) else { return };
            self.end_ttl(item, *ttl);
        }
        self.ended_ttls.to_check.insert((cell.clone(), element.to_vec()));
    }

    /// Returns the dots of the expiry entries that would apply a deleted TTL to newer data. Must be
    /// called at the end of each call from the host.
    pub fn take_ended_ttls(&mut self) -> Vec<Dot> {
        let mut dots = Vec::new();
        for (cell, element) in std::mem::take(&mut self.ended_ttls.to_check) {
            let item = item_hash(&cell.expiry(), &target(cell.leaf, &element));
            let Some(mut ending) = self.ended_ttls.ended.get(&item).copied() else { continue };
            let metadata = self.ttl_metadata(&cell, &element);
            // The writer of a newer lifetime may have had a slower clock.
            let is_deleted = |it: &ExpiryEntry| ending.deleted.contains(&it.span.born);
            let others = metadata.expiry_entries.iter().filter(|it| !is_deleted(it) && it.expiry.at > self.now());
            if let Some(other) = others.map(|it| it.span.born).max()
                && ending.born.since_ms(other) <= SKEW_MS
                && metadata.expiry_entries.iter().any(is_deleted)
            {
                ending.born = ending.born.min(Timestamp(other.0.saturating_sub(1)));
            }
            let is_newer = |born| ending.born < born && !ending.deleted.contains(&born);
            // A deadline that has passed still hides its own values. It can only harm a lifetime
            // that began before it.
            let is_joined = |at| metadata.expiry_entries.iter().any(|it| is_newer(it.span.born) && it.span.born < at);
            let is_ended = |ExpiryEntry { span, expiry, .. }: &&ExpiryEntry| {
                !is_newer(span.born)
                    && expiry.set_at() <= ending.set_at
                    && (expiry.at > self.now() || is_joined(expiry.at))
            };
            let ended: Vec<&ExpiryEntry> = metadata.expiry_entries.iter().filter(is_ended).collect();
            let has_newer_data = || {
                ending.has_newer_data
                    || ended.iter().any(|it| is_joined(it.expiry.at))
                    || metadata.covers.iter().any(|(_, cover)| cover.is_weak)
                    || self.has_uncovered_entries(&cell, &element)
            };
            if !ended.is_empty() && has_newer_data() {
                self.ended_ttls.ended.insert(item, Ending { has_newer_data: true, ..ending }, 1);
                dots.extend(ended.iter().map(|it| it.dot));
            } else {
                // If several deleted lifetimes have returned, the last one is the newer data.
                let age = |entry: &ExpiryEntry| ending.deleted.iter().position(|it| *it == entry.span.born);
                let last = metadata.expiry_entries.iter().filter_map(age).min();
                dots.extend(ended.iter().filter(|it| age(it) > last).map(|it| it.dot));
            }
        }
        while let Some((item, ttl)) = self.ended_ttls.removed.pop_first() {
            self.end_ttl(item, ttl);
        }
        dots
    }

    pub(super) fn has_uncovered_entries(&self, cell: &Cell, element: &[u8]) -> bool {
        match cell.is_whole_collection(element) {
            true => self.expiring_keys.is_uncovered(cell),
            false => !self.item(cell, element).uncovered().is_empty(),
        }
    }
}
