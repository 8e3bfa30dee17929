//! Keeps a deleted item's TTL from applying to the item's next value.
//!
//! A write that is concurrent with a deletion carries the item's TTL, which then returns after the
//! deletion. The item's entries do not distinguish it from a TTL that has only just arrived, but
//! the deletion's tombstone does (`tombstones.rs`). Any replica removes such a TTL again if it
//! meets newer data.

use std::collections::BTreeMap;

use super::lifetime::{ExpiryEntry, Lifetime, TtlMetadata};
use super::tombstones::LIFETIMES;
use super::{CellRef, EntryRef, ItemKey, Store};
use crate::ids::clock::Stamp;
use crate::ids::dot::Dot;
use crate::structures::recent::Recent;
use crate::time::Timestamp;
use crate::values::cell::Cell;
use crate::values::payload::expiry::{Expiry, ExpiryPayload, LifetimeSpan, target, target_of};
use crate::values::payload::tombstone::{DeletedTtl, Tombstone, TtlScope};

/// How many ended TTLs are remembered locally at least.
const REMEMBERED: usize = 5_000;
/// How much earlier than a deleted lifetime its successor may seem to have begun.
const SKEW_MS: u64 = 2_000;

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
    /// What the returned entries had overruled. Such a deadline may yet arrive.
    overruled: Option<Overruled>,
}

/// The deadlines that some expiry entries keep from applying. They must be removed together with
/// those entries, or the values would expire early.
#[derive(Clone, Copy, Debug)]
struct Overruled {
    span: LifetimeSpan,
    stamp: Stamp,
}

impl Overruled {
    fn union(self, other: Self) -> Self {
        let (born, written) = (self.span.born.min(other.span.born), self.span.written.max(other.span.written));
        Self { span: LifetimeSpan { born, written }, stamp: self.stamp.max(other.stamp) }
    }

    fn includes(self, ExpiryEntry { expiry, span, claim, .. }: &ExpiryEntry) -> bool {
        let overlaps = span.born <= self.span.written && self.span.born < expiry.at;
        overlaps
            && claim.is_none()
            && !expiry.is_lifted
            && (expiry.at <= self.span.written || expiry.stamp < self.stamp)
    }
}

#[derive(Debug)]
pub(super) struct EndedTtls {
    /// The lifetimes that have lost their last expiry entry during this call, by item.
    removed: BTreeMap<TtlScope, DeletedTtl>,
    /// The TTLs that this replica has seen end. Those that an older version deleted, or that ended
    /// through a join, have no tombstone.
    ended: Recent<TtlScope, Ending>,
    /// The items whose TTL has met data that was written without it, and when they last changed.
    /// A tombstone may yet arrive.
    contested: BTreeMap<TtlScope, (ItemKey, Timestamp)>,
    /// The items to check, each with whether its uncovered entries were written without its TTL.
    to_check: BTreeMap<ItemKey, bool>,
    /// The items to check again once the state is consistent.
    deferred: BTreeMap<ItemKey, bool>,
    /// Whether a local write is being rolled back. Its removals are no deletions.
    pub is_rolling_back: bool,
}

impl Default for EndedTtls {
    fn default() -> Self {
        Self {
            removed: BTreeMap::new(),
            ended: Recent::with_weight(REMEMBERED as u64),
            contested: BTreeMap::new(),
            to_check: BTreeMap::new(),
            deferred: BTreeMap::new(),
            is_rolling_back: false,
        }
    }
}

fn scope_of(cell: &Cell, element: &[u8]) -> TtlScope {
    TtlScope::of(cell, &target(cell.leaf, element))
}

fn lifetime_of<'l>(lifetimes: &'l [Lifetime], entry: &ExpiryEntry) -> Option<&'l Lifetime> {
    lifetimes.iter().rfind(|it| it.includes(entry.span.born))
}

impl Store {
    /// Returns the start of the lifetime of an expiry entry.
    fn born_of(&self, entry: EntryRef) -> Option<Timestamp> {
        match ExpiryPayload::of_payload(self.payload(entry)) {
            ExpiryPayload::Deadline(_, span) => span.map(|it| it.born),
            ExpiryPayload::Cover(_) => None,
        }
    }

    fn scope_of_entry(&self, entry: EntryRef) -> TtlScope {
        TtlScope::of(self.cell_of(entry), target_of(self.payload(entry)))
    }

    /// Notes that TTL metadata is about to be removed.
    pub(super) fn note_ttl_removal(&mut self, entry: EntryRef) {
        let expiry = Expiry::of_payload(self.payload(entry));
        if self.ended_ttls.is_rolling_back || expiry.at <= self.now() || self.ended_ttls.removed.len() >= REMEMBERED {
            return;
        }
        let Some(born) = self.born_of(entry) else { return };
        // A deadline in the older format does not record its start, which may be any time.
        let continues = |other| match ExpiryPayload::of_payload(self.payload(other)) {
            ExpiryPayload::Deadline(expiry, span) => span.map_or(expiry.at > self.now(), |it| it.born <= born),
            ExpiryPayload::Cover(_) => false,
        };
        let is_continued = self
            .entries_of_element(CellRef(self.entry(entry.0).cell), target_of(self.payload(entry)))
            .any(|it| it != entry && continues(it));
        if !is_continued {
            self.ended_ttls.removed.insert(self.scope_of_entry(entry), DeletedTtl { born, set_at: expiry.set_at() });
        }
    }

    /// Notes that TTL metadata was added, possibly in place of the entry that was just removed.
    pub(super) fn note_ttl_addition(&mut self, entry: EntryRef) {
        if let Some(born) = self.born_of(entry).filter(|_| !self.ended_ttls.removed.is_empty()) {
            let item = self.scope_of_entry(entry);
            if self.ended_ttls.removed.get(&item).is_some_and(|removed| born <= removed.born) {
                self.ended_ttls.removed.remove(&item);
            }
        }
    }

    fn end_ttl(&mut self, item: TtlScope, DeletedTtl { born, set_at }: DeletedTtl) {
        let first = Ending { deleted: [born; LIFETIMES], born, set_at, has_newer_data: false, overruled: None };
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
            self.end_ttl(scope_of(key, &[]), DeletedTtl { born, set_at });
        }
    }

    /// Returns whether the deletion of one of this counter's TTLs is remembered.
    pub(super) fn has_ended_ttl(&self, counter: &Cell) -> bool {
        !self.ended_ttls.ended.is_empty() && self.ended_ttls.ended.get(&scope_of(counter, &[])).is_some()
    }

    /// Returns whether the lifetime that began at `born` is known to have been deleted.
    pub fn has_seen_deleted(&self, cell: &Cell, element: &[u8], born: Timestamp) -> bool {
        self.ended_ttls.ended.get(&scope_of(cell, element)).is_some_and(|it| it.deleted.contains(&born))
            || self.deleted_at(cell, element, born).is_some()
    }

    /// Returns when the lifetime that began at `born` was last deleted, if it has a tombstone.
    pub(super) fn deleted_at(&self, cell: &Cell, element: &[u8], born: Timestamp) -> Option<Stamp> {
        self.tombstones(scope_of(cell, element)).iter().rfind(|(_, it)| it.ttl.born == born).map(|(_, it)| it.stamp)
    }

    /// Schedules a check of the items that a new tombstone names.
    pub(super) fn note_tombstone(&mut self, entry: EntryRef) {
        let Some(Tombstone { scope, stamp, .. }) = Tombstone::parse(self.payload(entry)) else { return };
        let named = self.ended_ttls.contested.range(scope.items()).map(|(_, it)| it);
        // A merged tombstone is rewritten often, and matters only for changes that overtook it.
        for (item, _) in named.filter(|(_, changed_at)| scope != TtlScope::ALL || stamp.time() <= *changed_at) {
            self.ended_ttls.to_check.entry(item.clone()).or_default();
        }
    }

    /// Schedules a check of an item or a whole key with entries that belong to no lifetime.
    /// `is_unaware` means that they were written without knowledge of its TTL.
    pub fn note_uncovered(&mut self, item: &ItemKey, is_unaware: bool) {
        *self.ended_ttls.to_check.entry(item.clone()).or_default() |= is_unaware;
    }

    /// Schedules a check of an item or a whole key whose values or TTL metadata have changed.
    pub fn check_for_ended_ttl(&mut self, item @ (cell, element): &ItemKey) {
        let (scope, TtlMetadata { expiry_entries, covers }) =
            (scope_of(cell, element), self.ttl_metadata(cell, element));
        let is_contested = expiry_entries.windows(2).any(|pair| pair[0].span.born != pair[1].span.born)
            || covers.iter().any(|(_, cover)| cover.is_weak);
        let now = self.now();
        let EndedTtls { contested, ended, to_check, .. } = &mut self.ended_ttls;
        match is_contested {
            true => contested.insert(scope, (item.clone(), now)),
            false => contested.remove(&scope),
        };
        if is_contested || ended.get(&scope).is_some() {
            to_check.entry(item.clone()).or_default();
        }
    }

    /// Returns the dots of the expiry entries that would apply a deleted TTL to newer data. Must be
    /// called at the end of each call from the host. `is_consistent` means that no bootstrap or
    /// repair is half applied.
    pub fn take_ended_ttls(&mut self, is_consistent: bool) -> Vec<Dot> {
        let mut dots = Vec::new();
        while let Some((item, is_unaware)) = self.ended_ttls.to_check.pop_first() {
            if self.has_only_windows(&item) {
                continue;
            }
            dots.extend(self.deleted_entries(&item));
            *self.ended_ttls.deferred.entry(item).or_default() |= is_unaware;
        }
        while is_consistent && let Some((item, is_unaware)) = self.ended_ttls.deferred.pop_first() {
            dots.extend(self.possibly_deleted_entries(&item, is_unaware));
            // The item's tombstone may have been in a later piece of the state.
            if is_unaware {
                dots.extend(self.deleted_entries(&item));
            }
        }
        while let Some((item, ttl)) = self.ended_ttls.removed.pop_first() {
            self.end_ttl(item, ttl);
        }
        dots
    }

    fn has_only_windows(&self, (cell, element): &ItemKey) -> bool {
        cell.leaf.is_counter() && self.item(cell, element).has_only_windows()
    }

    /// Returns the item's expiry entries whose TTL was deleted and has met newer data.
    fn deleted_entries(&mut self, (cell, element): &ItemKey) -> Vec<Dot> {
        let item = scope_of(cell, element);
        let tombstones = self.tombstones(item);
        tombstones.iter().for_each(|(_, it)| self.end_ttl(item, it.ttl));
        let Some(mut ending) = self.ended_ttls.ended.get(&item).copied() else { return Vec::new() };
        let metadata = self.ttl_metadata(cell, element);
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
        // A bootstrapping replica records no start, so only the stamps order its TTL and deletion.
        let follows_deletion = |dot: Dot, expiry: &Expiry| {
            tombstones.last().is_some_and(|(entry, it)| {
                self.dot(*entry).writer == dot.writer && it.stamp < expiry.stamp && it.stamp.time() == expiry.set_at()
            })
        };
        let is_ended = |ExpiryEntry { dot, span, expiry, claim, .. }: &&ExpiryEntry| {
            // Times are in milliseconds, so another lifetime's TTL of the same time may be newer.
            let is_older = expiry.set_at() < ending.set_at
                || (expiry.set_at() == ending.set_at
                    && ending.deleted.contains(&span.born)
                    && !follows_deletion(*dot, expiry));
            // An `ivar` whose value survived hides the newer ones anyway, and must still expire.
            claim.is_none() && !is_newer(span.born) && is_older && (expiry.at > self.now() || is_joined(expiry.at))
        };
        let mut ended: Vec<&ExpiryEntry> = metadata.expiry_entries.iter().filter(is_ended).collect();
        if ended.is_empty() && !ending.has_newer_data {
            return Vec::new();
        }
        let lifetimes = self.lifetimes_of(cell, element);
        // An entry that a newer TTL has overruled applies that TTL to its own values. They need it
        // once it has run out, or if their lifetime was only concurrent with the deleted one.
        let newer = metadata.expiry_entries.iter().filter(|it| is_newer(it.span.born)).map(|it| it.expiry);
        let is_unneeded = |it: &&ExpiryEntry| {
            let needed = lifetime_of(&lifetimes, it).filter(|own| !is_deleted(it) || own.has_expired(self.now()));
            needed.is_none_or(|own| newer.clone().all(|it| it != own.expiry))
        };
        ended.retain(is_unneeded);
        let has_newer_data = || {
            ended.iter().any(|it| is_joined(it.expiry.at))
                || metadata.covers.iter().any(|(_, cover)| cover.is_weak)
                || self.has_uncovered_entries(cell, element)
        };
        if ending.has_newer_data || (!ended.is_empty() && has_newer_data()) {
            let overruled = self.overruled_by(&lifetimes, &ended).chain(ending.overruled).reduce(Overruled::union);
            let older =
                metadata.expiry_entries.iter().filter(|it| !is_newer(it.span.born) && it.expiry.at <= self.now());
            ended.extend(older.filter(|entry| overruled.is_some_and(|it| it.includes(entry))).filter(is_unneeded));
            self.ended_ttls.ended.insert(item, Ending { has_newer_data: true, overruled, ..ending }, 1);
            return ended.iter().map(|it| it.dot).collect();
        }
        // If several deleted lifetimes have returned, the last one is the newer data.
        let age = |entry: &ExpiryEntry| ending.deleted.iter().position(|it| *it == entry.span.born);
        let last = metadata.expiry_entries.iter().filter_map(age).min();
        ended.iter().filter(|it| age(it) > last).map(|it| it.dot).collect()
    }

    /// Returns the item's expiry entries whose TTL may have been deleted according to a merged
    /// tombstone, and would shorten the life of newer data. In doubt, the data is kept.
    fn possibly_deleted_entries(&self, (cell, element): &ItemKey, is_unaware: bool) -> Vec<Dot> {
        let [of_key, of_all] = [scope_of(cell, element).key(), TtlScope::ALL].map(|scope| self.tombstones(scope));
        let is_key = cell.is_whole_collection(element);
        // The TTL of a whole key is never merged with those of its items.
        let of_key = if is_key { Vec::new() } else { of_key };
        let Some(until) = of_key.iter().chain(&of_all).map(|(_, it)| it.ttl.set_at).max() else { return Vec::new() };
        let TtlMetadata { expiry_entries, covers } = self.ttl_metadata(cell, element);
        // A deletion would have removed the entry that set the TTL, and the cover of a whole key.
        let is_carried = |it: &ExpiryEntry| {
            it.claim.is_none()
                && !it.expiry.is_lifted
                && it.expiry.set_at() <= until
                && it.expiry.set_at() < it.span.written
        };
        let lacks_cover = is_key && covers.iter().all(|(_, it)| it.is_weak);
        let follows_deletion =
            |time| lacks_cover || (!is_key && of_key.iter().chain(&of_all).any(|(_, it)| it.stamp.time() <= time));
        let has_newer_data = covers.iter().any(|(_, it)| it.is_weak && follows_deletion(it.time))
            || ((is_unaware || lacks_cover) && self.has_uncovered_entries(cell, element));
        let shortens = |old: &ExpiryEntry, new: &ExpiryEntry| {
            (old.span.born.plus_ms(1)..old.expiry.at).contains(&new.span.born)
                && new.expiry.stamp < old.expiry.stamp
                && new.expiry.at > old.expiry.at.max(self.now()).plus_ms(SKEW_MS)
        };
        let is_harmful = |old: &ExpiryEntry| {
            (has_newer_data && old.expiry.at > self.now()) || expiry_entries.iter().any(|new| shortens(old, new))
        };
        let by_start = expiry_entries.chunk_by(|one, other| one.span.born == other.span.born);
        let ended = by_start.filter(|all| all.iter().all(is_carried) && all.iter().any(is_harmful));
        let mut ended: Vec<&ExpiryEntry> = ended.flatten().collect();
        let lifetimes = if ended.is_empty() { Vec::new() } else { self.lifetimes_of(cell, element) };
        if let Some(overruled) = self.overruled_by(&lifetimes, &ended).reduce(Overruled::union) {
            ended.extend(expiry_entries.iter().filter(|it| it.expiry.at <= self.now() && overruled.includes(it)));
        }
        ended.iter().map(|it| it.dot).collect()
    }

    /// Iterates over what each of the `entries` overrules, unless another TTL has expired it.
    fn overruled_by(&self, lifetimes: &[Lifetime], entries: &[&ExpiryEntry]) -> impl Iterator<Item = Overruled> {
        let is_effective = |it: &&&ExpiryEntry| {
            lifetime_of(lifetimes, it).is_some_and(|own| own.expiry == it.expiry || !own.has_expired(self.now()))
        };
        entries.iter().filter(is_effective).map(|it| Overruled { span: it.span, stamp: it.expiry.stamp })
    }

    /// Returns the lifetimes of an item or a whole key.
    fn lifetimes_of(&self, cell: &Cell, element: &[u8]) -> Vec<Lifetime> {
        match cell.is_whole_collection(element) {
            true => self.key_ttl(cell).iter().flat_map(|it| it.lifetimes()).map(|it| it.lifetime.clone()).collect(),
            false => self.item(cell, element).lifetimes().to_vec(),
        }
    }

    fn has_uncovered_entries(&self, cell: &Cell, element: &[u8]) -> bool {
        match cell.is_whole_collection(element) {
            true => self.is_key_uncovered(cell),
            false => !self.item(cell, element).uncovered().is_empty(),
        }
    }
}
