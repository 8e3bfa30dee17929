//! Determines which entries of a set, map or pair have expired under the TTL of the whole key.
//!
//! A key has lifetimes like an item (`lifetime.rs`), but its metadata does not list each entry. The
//! dot of each expiry entry, and each dot in a cover, is a *bound*: it stands for all entries that
//! its writer had made in the key up to that dot. An entry belongs to the earliest lifetime that
//! bounds it. The metadata therefore grows with the number of writers, not of elements.
//!
//! All expiry entries of a key are conditional. They are void unless they bound a live value, so a
//! TTL cannot outlive a deletion of its key.
//!
//! A key's fallbacks (`lost_deadlines.rs`) hold bounds too. Those of one writer share the latest of
//! their deadlines.

use std::collections::BTreeMap;

use super::lifetime::{Lifetime, TtlMetadata};
use super::{EntryRef, Store};
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::Cover;

/// How many dots below each bound are searched for a live value before the whole key is scanned.
const NEARBY_DOTS: u64 = 8;

/// A version vector that selects entries of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DotBounds(BTreeMap<WriterId, Seq>);

impl DotBounds {
    /// Returns whether `dot` is at or below its writer's bound.
    pub fn includes(&self, dot: Dot) -> bool {
        self.0.get(&{ dot.writer }).is_some_and(|seq| dot.seq <= *seq)
    }

    /// Iterates over the bound of each writer.
    pub fn dots(&self) -> impl ExactSizeIterator<Item = Dot> + '_ {
        self.0.iter().map(|(writer, seq)| Dot { writer: *writer, seq: *seq })
    }

    /// Returns whether no writer has a bound.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Extend<Dot> for DotBounds {
    fn extend<I: IntoIterator<Item = Dot>>(&mut self, dots: I) {
        for Dot { writer, seq } in dots {
            let bound = self.0.entry(writer).or_insert(seq);
            *bound = seq.max(*bound);
        }
    }
}

impl FromIterator<Dot> for DotBounds {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut bounds = Self::default();
        bounds.extend(dots);
        bounds
    }
}

/// A period during which a key with a TTL exists continuously.
#[derive(Debug)]
pub struct KeyLifetime {
    /// The period and its deadline.
    pub lifetime: Lifetime,
    /// The covers that assign entries to this lifetime.
    pub covers: Vec<(EntryRef, Cover)>,
    /// The entries of this lifetime, and possibly of earlier ones.
    pub bounds: DotBounds,
    /// One live value of this lifetime.
    pub witness: Dot,
}

impl KeyLifetime {
    /// Iterates over the bounds of the entries that a request has put under a deadline. The
    /// fallbacks that a TTL merely extends are not among them, so the extension ends with it.
    pub(super) fn requested_bounds(&self) -> impl Iterator<Item = Dot> + '_ {
        let covers = self.covers.iter().filter(|(_, cover)| !cover.is_weak && !cover.is_fallback());
        let of_fallback = self.is_fallback().then(|| self.bounds.dots()).into_iter().flatten();
        covers
            .flat_map(|(_, cover)| cover.dots.iter().copied())
            .chain(self.lifetime.ttls().map(|ttl| ttl.dot))
            .chain(of_fallback)
    }

    fn is_fallback(&self) -> bool {
        self.lifetime.expiry_entries().next().is_none()
    }

    /// Iterates over the lifetime's expiry entries and covers.
    pub fn metadata(&self) -> impl Iterator<Item = EntryRef> + '_ {
        self.lifetime.expiry_entries().chain(self.covers.iter().map(|(entry, _)| *entry))
    }
}

/// The lifetimes of a whole key. Valid until the key or the store's time changes.
#[derive(Debug)]
pub struct KeyTtl {
    /// The lifetimes that are over, oldest first.
    pub ended: Vec<KeyLifetime>,
    /// The lifetime that a new write would belong to.
    pub current: Option<KeyLifetime>,
    /// The entries that have only a fallback deadline, earliest first. Once it passes, they count
    /// as `ended`.
    pub fallbacks: Vec<KeyLifetime>,
    /// The entries of the lifetimes that are over, which reads must skip.
    pub hidden: DotBounds,
}

impl KeyTtl {
    /// Iterates over all lifetimes, oldest first.
    pub fn lifetimes(&self) -> impl Iterator<Item = &KeyLifetime> {
        self.ended.iter().chain(&self.current)
    }

    /// Returns whether the entry with this dot belongs to a lifetime.
    pub fn covers(&self, dot: Dot) -> bool {
        self.hidden.includes(dot) || self.current.as_ref().is_some_and(|it| it.bounds.includes(dot))
    }

    /// Returns whether a fallback whose deadline has not passed bounds `dot`.
    pub fn has_fallback_for(&self, dot: Dot) -> bool {
        self.fallbacks.iter().any(|own| own.bounds.includes(dot))
    }

    /// Returns the entries that need no further fallback with this deadline.
    pub(super) fn bounds_with_ttl(&self, deadline: Timestamp) -> DotBounds {
        let mut bounds = DotBounds::default();
        for own in self.lifetimes().chain(&self.fallbacks) {
            let expiry = own.lifetime.expiry;
            if expiry.is_removal() {
                bounds.extend(own.bounds.dots());
            } else if !expiry.is_unbounded() && (!own.is_fallback() || expiry.at >= deadline) {
                bounds.extend(own.requested_bounds());
            }
        }
        bounds
    }

    /// Returns the key's deadline, unless it has passed or was removed.
    pub fn deadline(&self) -> Option<Timestamp> {
        self.current.as_ref().map(|it| it.lifetime.expiry).filter(|it| !it.is_lifted).map(|it| it.at)
    }
}

impl Store {
    /// Computes the lifetimes of `key`. `vacant` caches, for each writer, a dot up to which the key
    /// is known to have no values, which avoids repeated scans.
    pub(super) fn key_ttl_with(&self, key: &Cell, metadata: &TtlMetadata, vacant: &mut DotBounds) -> KeyTtl {
        let presumed = |cover: &Cover| metadata.start_for(cover);
        let mut ended = self.key_lifetimes(key, metadata, presumed, vacant);
        if ended.iter().any(|it| !it.bounds.includes(it.witness)) {
            // A TTL was shortened, so a weak cover lies outside the lifetime that it was made for.
            let actual = |cover: &Cover| {
                ended.iter().find(|it| it.lifetime.includes(cover.time)).map(|it| it.lifetime.span.born)
            };
            ended = self.key_lifetimes(key, metadata, actual, vacant);
        }
        let mut fallbacks = self.key_fallbacks(key, metadata, &ended, vacant);
        for extension in &mut ended {
            for extended in fallbacks.extract_if(.., |own| extension.lifetime.extends(own.lifetime.expiry.at)) {
                extension.bounds.extend(extended.bounds.dots());
                extension.covers.extend(extended.covers);
            }
        }
        // A lifetime with a successor is over even if the local clock has not reached its deadline.
        // Otherwise a write here could carry an expired counter total into the successor.
        let current = ended.pop_if(|last| !last.lifetime.has_expired(self.now()));
        for passed in fallbacks.extract_if(.., |own| own.lifetime.has_expired(self.now())) {
            ended.insert(ended.partition_point(|other| other.lifetime.expiry.at < passed.lifetime.expiry.at), passed);
        }
        let hidden = ended.iter().flat_map(|it| it.bounds.dots()).collect();
        KeyTtl { ended, current, fallbacks, hidden }
    }

    /// Returns the entries of the key's fallbacks and overrun TTLs, for each deadline that has a
    /// live value.
    fn key_fallbacks(
        &self,
        key: &Cell,
        metadata: &TtlMetadata,
        lifetimes: &[KeyLifetime],
        vacant: &mut DotBounds,
    ) -> Vec<KeyLifetime> {
        let mut fallbacks = Vec::new();
        for (at, bounds) in fallback_bounds(metadata, lifetimes) {
            let Some(witness) = self.find_bounded(key, &bounds, &DotBounds::default(), vacant) else { continue };
            let is_own = |cover: &Cover| cover.is_fallback() && cover.dots.iter().any(|dot| bounds.includes(*dot));
            let covers = metadata.covers.iter().filter(|(_, cover)| is_own(cover)).cloned().collect();
            fallbacks.push(KeyLifetime { lifetime: Lifetime::until(at), covers, bounds, witness });
        }
        fallbacks
    }

    /// Returns the lifetimes of `key` that have a live value. `start_for` returns the start of the
    /// lifetime that the values of a weak cover keep from being void.
    fn key_lifetimes(
        &self,
        key: &Cell,
        metadata: &TtlMetadata,
        start_for: impl Fn(&Cover) -> Option<Timestamp>,
        vacant: &mut DotBounds,
    ) -> Vec<KeyLifetime> {
        let mut witnesses = BTreeMap::new();
        let (lifetimes, _) = metadata.lifetimes(|born, earlier| {
            let witness = witnesses.entry(born).or_insert_with(|| {
                let taken = bounds_of(metadata, |time| earlier.iter().any(|it| it.includes(time)));
                let mut own = bounds_of(metadata, |time| time == born);
                let weak = metadata.covers.iter().filter(|(_, it)| it.is_weak && start_for(it) == Some(born));
                own.extend(weak.flat_map(|(_, cover)| cover.dots.iter().copied()));
                self.find_bounded(key, &own, &taken, vacant)
            });
            witness.is_some()
        });
        let describe = |lifetime: Lifetime| KeyLifetime {
            witness: witnesses[&lifetime.span.born]
                .expect("a conditional entry starts a lifetime only if it has a value"),
            covers: metadata.covers.iter().filter(|(_, cover)| lifetime.includes(cover.time)).cloned().collect(),
            bounds: bounds_of(metadata, |time| lifetime.includes(time)),
            lifetime,
        };
        lifetimes.into_iter().map(describe).collect()
    }

    /// Finds a live value of `key` that is within `bounds` but not within `taken`.
    pub fn find_bounded(
        &self,
        key: &Cell,
        bounds: &DotBounds,
        taken: &DotBounds,
        vacant: &mut DotBounds,
    ) -> Option<Dot> {
        if bounds.dots().all(|dot| vacant.includes(dot)) {
            return None;
        }
        let nearby =
            bounds.dots().flat_map(|it| self.entries_within(it.writer, it.seq.0.saturating_sub(NEARBY_DOTS), it.seq.0));
        let is_value = |cell: &Cell| cell.has_value() && cell.key_type == key.key_type && cell.name == key.name;
        let values = nearby.chain(self.contents(key)).filter(|entry| is_value(self.cell_of(*entry)));
        // A counter total is represented by its writer's newest entry.
        let is_newest = |entry: &EntryRef| {
            let cell = self.cell_of(*entry);
            !cell.leaf.is_counter()
                || self.find(cell).and_then(|it| self.entry_of_writer(it, self.dot(*entry).writer)) == Some(*entry)
        };
        let mut bounded =
            values.filter(is_newest).map(|entry| self.dot(entry)).filter(|dot| bounds.includes(*dot)).peekable();
        if bounded.peek().is_none() {
            vacant.extend(bounds.dots().filter(|dot| self.has_all_up_to(*dot)));
        }
        bounded.find(|dot| !taken.includes(*dot))
    }

    /// Iterates over the entries that expire with `key`: its values and the TTLs of its items.
    pub fn contents<'s>(&'s self, key: &'s Cell) -> impl Iterator<Item = EntryRef> + 's {
        let cells = self.cells_of_key(&key.name, key.key_type);
        let cells = cells.filter(|(cell, _)| cell.has_value() || cell.leaf == DataType::Expiry);
        cells.flat_map(|(_, found)| self.entries(found)).filter(|entry| !self.is_key_metadata(*entry))
    }

    /// Returns the expiry entries of the earliest lifetime of `key` that bounds `dot`, even if they
    /// are void because that value is not in the store.
    pub fn key_ttls_bounding(&self, key: &Cell, dot: Dot) -> Vec<EntryRef> {
        let metadata = self.decode_ttl_metadata(key, &[]);
        let mut starts: Vec<Timestamp> = metadata.expiry_entries.iter().map(|it| it.span.born).collect();
        starts.sort_unstable();
        let start = starts.into_iter().find(|born| bounds_of(&metadata, |time| time == *born).includes(dot));
        metadata.expiry_entries.iter().filter(|it| Some(it.span.born) == start).map(|it| it.entry).collect()
    }

    /// Returns whether no entry of the same writer up to `dot` can still arrive.
    pub fn has_all_up_to(&self, dot: Dot) -> bool {
        self.has_seen_up_to(dot.writer, dot.seq) || self.is_retired(dot.writer)
    }
}

/// Returns the bounds of the fallbacks and overrun TTLs, by the latest deadline of their writer.
fn fallback_bounds(metadata: &TtlMetadata, lifetimes: &[KeyLifetime]) -> BTreeMap<Timestamp, DotBounds> {
    let (mut bounds, mut deadlines) = (DotBounds::default(), BTreeMap::<WriterId, Timestamp>::new());
    let mut add = |dots: &[Dot], at: Timestamp| {
        for dot in dots {
            bounds.extend([*dot]);
            deadlines.entry(dot.writer).and_modify(|latest| *latest = at.max(*latest)).or_insert(at);
        }
    };
    let covers = || metadata.covers.iter().map(|(_, cover)| cover);
    covers().filter(|cover| cover.is_fallback()).for_each(|cover| add(&cover.dots, cover.review_at));
    for ttl in lifetimes.iter().flat_map(|own| own.lifetime.overrun_ttls()) {
        let own = covers().filter(|cover| !cover.is_weak && cover.review_at == ttl.expiry.at);
        own.for_each(|cover| add(&cover.dots, ttl.expiry.at));
        add(&[ttl.dot], ttl.expiry.at);
    }
    let mut by_deadline = BTreeMap::<Timestamp, DotBounds>::new();
    for dot in bounds.dots() {
        by_deadline.entry(deadlines[&{ dot.writer }]).or_default().extend([dot]);
    }
    by_deadline
}

/// Returns the bounds in the metadata entries whose lifetime began at a selected time.
pub(super) fn bounds_of(metadata: &TtlMetadata, is_selected: impl Fn(Timestamp) -> bool) -> DotBounds {
    let own = metadata.expiry_entries.iter().filter(|it| is_selected(it.span.born)).map(|it| it.dot);
    let covers = metadata.covers.iter().filter(|(_, cover)| is_selected(cover.time));
    own.chain(covers.flat_map(|(_, cover)| cover.dots.iter().copied())).collect()
}
