//! Determines which entries of an item have expired.
//!
//! An *item* is the unit that a TTL applies to: a cell, or one element of a set. Its expiry entries
//! divide time into *lifetimes*, each from a first write to a deadline, and every entry belongs to
//! at most one lifetime. A *cover* is a metadata entry that explicitly assigns entries to a
//! lifetime. All of this is a function of the replicated state. If a late TTL extension makes two
//! lifetimes overlap, the join alone merges them, and hidden entries become visible again. Only a
//! counter's windows never merge (`windows.rs`).
//!
//! The first of these that exists determines an entry's lifetime:
//!
//! 1. the latest cover that lists the entry and was made by a write to the item;
//! 2. the entry's generation, if it is a counter total in a generation cell;
//! 3. the same writer's next expiry entry, since every write to an expiring item ends with one;
//! 4. an expiry entry in an older member format, if the entry is a total from before the upgrade.
//!
//! A weak cover, which a replica adds without a client write, overrides rules 2 to 4 if its
//! lifetime is earlier.
//!
//! Any other entry does not expire, unless it has a fallback deadline (`fallbacks.rs`).
//!
//! A *conditional* expiry entry, which `expire` writes, applies while a value that it was set on is
//! live, or while another write continues the lifetime with the same start. Otherwise it is *void*.
//!
//! Entries that have expired with their whole key (`key_lifetime.rs`) are treated as removed.

mod fallbacks;
mod windows;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::{CellRef, DotBounds, EntryRef, KeyTtl, Store};
use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::{Cover, Expiry, ExpiryPayload, LifetimeSpan, is_conditional, target};

/// How long a TTL extension may take to reach the broker. Hosts time out an unconfirmed publish
/// sooner than this.
pub const GRACE_MS: u64 = 15_000;
/// The minimum time after a deadline before a peer may remove the expired entries: `GRACE_MS` minus
/// a margin for clock skew.
const EARLIEST_COLLECTION_MS: u64 = GRACE_MS - 5_000;

/// A period during which an item with a TTL exists continuously.
#[derive(Clone, Debug)]
pub struct Lifetime {
    /// The times of the first and the latest write in this lifetime.
    pub span: LifetimeSpan,
    /// The effective deadline, chosen among the lifetime's expiry entries.
    pub expiry: Expiry,
    expiry_entries: Vec<ExpiryEntry>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ExpiryEntry {
    pub entry: EntryRef,
    pub dot: Dot,
    pub expiry: Expiry,
    pub span: LifetimeSpan,
    is_conditional: bool,
    /// Whether this conditional entry began a lifetime whose values are gone, while other entries
    /// have the same start only by coincidence.
    is_void: bool,
    has_span: bool,
    is_window: bool,
    /// For an `ivar`, the timestamp of the value that was written together with this expiry entry.
    pub claim: Option<Stamp>,
}

/// The decoded TTL metadata of an item or a whole key.
#[derive(Default)]
pub(super) struct TtlMetadata {
    /// Sorted by the start of their lifetime, with conditional entries last among equals.
    pub expiry_entries: Vec<ExpiryEntry>,
    pub covers: Vec<(EntryRef, Cover)>,
}

impl TtlMetadata {
    /// Merges the expiry entries into lifetimes, and also returns the void ones. `has_value` is
    /// called with the start of a conditional entry's lifetime and the lifetimes before it.
    pub fn lifetimes(
        &self,
        mut has_value: impl FnMut(Timestamp, &[Lifetime]) -> bool,
    ) -> (Vec<Lifetime>, Vec<Lifetime>) {
        let (mut lifetimes, mut void) = (Vec::<Lifetime>::new(), Vec::new());
        for &expiry_entry in &self.expiry_entries {
            let born = expiry_entry.span.born;
            let joined = lifetimes.last().filter(|last| last.merges_with(&expiry_entry));
            let is_continued = joined.is_some_and(|last| last.expiry_entries.iter().any(|it| it.span.born == born));
            let index = lifetimes.len() - usize::from(joined.is_some());
            let mut lacks_value = || !is_continued && !has_value(born, &lifetimes[..index]);
            if expiry_entry.is_void || (expiry_entry.is_conditional && lacks_value()) {
                void.push(Lifetime::of(expiry_entry));
            } else if let Some(last) = lifetimes.get_mut(index) {
                last.add(expiry_entry);
                windows::merge_into_last(&mut lifetimes);
            } else {
                lifetimes.push(Lifetime::of(expiry_entry));
            }
        }
        (lifetimes, void)
    }

    /// Returns the start of the lifetime that a weak cover was made for. If that TTL has been
    /// replaced, this is the last lifetime that began before the cover.
    pub fn start_for(&self, cover: &Cover) -> Option<Timestamp> {
        let earlier = self.expiry_entries.iter().filter(|it| it.span.born <= cover.time);
        earlier.max_by_key(|it| (it.has_cover(cover), it.span.born)).map(|it| it.span.born)
    }

    /// Returns whether `entry` is from `expire`, and two replicas have set a first TTL in the
    /// millisecond of its start. A write that knew a first TTL would have replaced or repeated it.
    fn has_coincident_start(&self, entry: &ExpiryEntry) -> bool {
        let others = || self.expiry_entries.iter().filter(|it| it.span.born == entry.span.born && it.dot != entry.dot);
        let is_first = |it: &ExpiryEntry| it.is_conditional && it.span.written == it.span.born;
        entry.is_conditional
            && (is_first(entry) || others().all(is_first))
            && others().next().is_some()
            && others().all(|it| it.expiry != entry.expiry)
    }

    /// Iterates over the dots of the values assigned to the lifetime that began at `born`.
    fn listed(&self, born: Timestamp) -> impl Iterator<Item = Dot> + '_ {
        let is_own =
            move |cover: &Cover| self.expiry_entries.iter().any(|it| it.span.born == born && it.has_cover(cover));
        self.covers.iter().filter(move |(_, cover)| is_own(cover)).flat_map(|(_, cover)| cover.dots.iter().copied())
    }
}

impl ExpiryEntry {
    /// Returns whether `cover` was made for this entry's TTL, and not for a later re-creation.
    fn has_cover(&self, cover: &Cover) -> bool {
        if cover.is_weak { cover.review_at == self.expiry.at } else { cover.time == self.span.born }
    }
}

/// A part of an item that expires as a unit: a single entry, or all totals that a counter received
/// in one generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemPiece {
    /// A single entry outside any counter generation. For a counter, this is the newest total of
    /// one writer.
    Entry(EntryRef),
    /// All per-writer totals that a counter received in one TTL period. Holds the creation time of
    /// that period's cell, in Unix milliseconds.
    Generation(u64),
}

/// The unit that a TTL applies to (a cell or one set element), with its computed lifetimes. Valid
/// until the store is next modified.
pub struct TtlItem<'s> {
    store: &'s Store,
    /// The item's cell. For a counter, which can have a further cell for each generation, this is
    /// the original one (generation 0).
    cell: Cell,
    element: &'s [u8],
    /// The item's lifetimes in order of their start.
    lifetimes: Vec<Lifetime>,
    /// The void expiry entries. They are kept until their deadline, since a value may yet arrive.
    void: Vec<Lifetime>,
    /// The lifetimes of the item's key, if some entries have expired with the key.
    expired_key: Option<Rc<KeyTtl>>,
    covers: Vec<(EntryRef, Cover)>,
    /// Maps `(is_weak, dot)` to an index in `lifetimes`, for entries that a cover explicitly
    /// assigns to a lifetime. Weak covers are those added without a client write.
    covered: BTreeMap<(bool, Dot), usize>,
}

impl Lifetime {
    fn of(expiry_entry: ExpiryEntry) -> Self {
        Self { span: expiry_entry.span, expiry: expiry_entry.expiry, expiry_entries: vec![expiry_entry] }
    }

    /// Returns a lifetime that has only the deadline of a fallback.
    pub(super) fn until(at: Timestamp) -> Self {
        let span = LifetimeSpan { born: at, written: Timestamp(0) };
        Self { span, expiry: Expiry { stamp: Stamp(0), at, is_lifted: false }, expiry_entries: Vec::new() }
    }

    /// Adds an entry that stores a TTL to this lifetime, and recomputes the effective deadline.
    fn add(&mut self, expiry_entry: ExpiryEntry) {
        self.expiry_entries.push(expiry_entry);
        let written = self.span.written.max(expiry_entry.span.written);
        // Prefer deadlines that lie after the item's latest write. A deadline before that write
        // must have been set concurrently with it, and applying it would lose the write.
        let outlasts_writes =
            |it: &ExpiryEntry| it.expiry.is_lifted || it.expiry.at > written || it.span.written == written;
        let ignored = self.expiry_entries.iter().filter(|it| !outlasts_writes(it)).map(|it| it.expiry);
        let ignored = ignored.max_by_key(|it| (it.stamp, it.at));
        // The `ignored` TTL does not apply, but the TTLs that it replaced must not come back to
        // shorten one under which the item was written at or after the ignored deadline.
        let relied_on = self.expiry_entries.iter().filter(|it| ignored.is_some_and(|by| it.span.written >= by.at));
        let longest = relied_on.map(|it| it.expiry).max_by_key(|it| (it.is_lifted, it.at));
        let is_overruled = |it: &ExpiryEntry| {
            ignored.zip(longest).is_some_and(|(by, longest)| {
                it.expiry.stamp < by.stamp && it.span.written < by.at && it.expiry.expires_before(longest)
            })
        };
        let order = |it: &&ExpiryEntry| {
            // Equal stamps are ordered as in `Expiry::precedes`.
            let shortness = (!it.expiry.is_lifted).then_some(Reverse(it.expiry.at));
            (it.claim.map(Reverse), outlasts_writes(it), !is_overruled(it), it.expiry.stamp, shortness, it.dot)
        };
        self.expiry = self.expiry_entries.iter().max_by_key(order).expect("an expiry entry was just added").expiry;
        self.span.written = written;
    }

    /// Returns the start that the effective TTL records. Concurrent TTLs may have begun earlier.
    pub fn start_of_ttl(&self) -> Timestamp {
        self.expiry_entries.iter().find(|it| it.expiry == self.expiry).map_or(self.span.born, |it| it.span.born)
    }

    /// Returns whether `time` falls within this lifetime.
    pub fn includes(&self, time: Timestamp) -> bool {
        self.span.born <= time && (self.expiry.is_lifted || time < self.expiry.at || time <= self.span.written)
    }

    /// Returns whether the deadline has passed at time `now`.
    pub fn has_expired(&self, now: Timestamp) -> bool {
        !self.expiry.is_lifted && self.expiry.at <= now
    }

    /// Returns whether this lifetime expired so long ago that some replicas may have
    /// garbage-collected its values while others still hold them. A write must then keep the TTL
    /// metadata, since removing it would resurrect those values at a peer.
    pub fn may_be_half_collected(&self, now: Timestamp) -> bool {
        may_be_collected(self.expiry, now)
            && self
                .expiry_entries
                .iter()
                .any(|expiry_entry| expiry_entry.dot.writer.has_generations() || expiry_entry.has_span)
    }

    /// Iterates over the dots of the lifetime's conditional expiry entries.
    pub fn conditional_dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.expiry_entries.iter().filter(|it| it.is_conditional).map(|it| it.dot)
    }

    /// Iterates over the TTLs, including overruled ones, that apply to all values of the expiry
    /// entry `entry`, or that can still be applied to them at `now`. There are none if it belongs
    /// to another lifetime.
    pub fn ttls_around(&self, entry: EntryRef, now: Timestamp) -> impl Iterator<Item = (Dot, Expiry)> + '_ {
        let born = self.expiry_entries.iter().find(|it| it.entry == entry).map(|it| it.span.born);
        // A TTL with a later start may itself be removed in favour of another such TTL.
        let are_running = self.expiry_entries.iter().all(|it| Some(it.span.born) <= born || now < it.expiry.at);
        let applies = move |it: &&ExpiryEntry| born.is_some_and(|born| it.span.born <= born || are_running);
        self.expiry_entries.iter().filter(applies).map(|it| (it.dot, it.expiry))
    }

    /// Iterates over the entries that store the TTLs set during this lifetime.
    pub fn expiry_entries(&self) -> impl Iterator<Item = EntryRef> + '_ {
        self.expiry_entries.iter().map(|expiry_entry| expiry_entry.entry)
    }
}

impl Store {
    /// Computes the lifetimes of the item in `cell`, which may be any generation of a counter.
    /// `element` is empty except for sets.
    pub fn item<'s>(&'s self, cell: &Cell, element: &'s [u8]) -> TtlItem<'s> {
        self.item_with(cell, element, self.ttl_metadata(cell, element))
    }

    pub(super) fn item_with<'s>(&'s self, cell: &Cell, element: &'s [u8], mut metadata: TtlMetadata) -> TtlItem<'s> {
        let (cell, expired_key) = (cell.base(), self.expired_key(cell));
        if let Some(key) = &expired_key {
            metadata.expiry_entries.retain(|it| !key.hidden.includes(it.dot));
            metadata
                .covers
                .retain(|(entry, _)| self.dot_of_metadata(*entry).is_none_or(|dot| !key.hidden.includes(dot)));
        }
        let (lifetimes, void) =
            metadata.lifetimes(|born, _| metadata.listed(born).any(|dot| self.survives(&cell, dot)));
        let covers = metadata.covers;
        let mut covered = BTreeMap::new();
        for (_, Cover { time, is_weak, dots, .. }) in
            covers.iter().filter(|(_, cover)| !cover.is_marker() && !cover.is_fallback())
        {
            let Some(index) = lifetimes.iter().rposition(|lifetime| lifetime.includes(*time)) else { continue };
            for dot in dots {
                let known = covered.entry((*is_weak, *dot)).or_insert(index);
                *known = if *is_weak { index.min(*known) } else { index.max(*known) };
            }
        }
        TtlItem { store: self, cell, element, lifetimes, void, expired_key, covers, covered }
    }

    /// Returns false if no item in `cell` can have both an expiry entry and other TTL metadata.
    pub(super) fn has_several_metadata_entries(&self, cell: &Cell) -> bool {
        self.find(&cell.expiry()).is_some_and(|found| self.entry_count_of(found) > 1)
    }

    pub(super) fn ttl_metadata(&self, cell: &Cell, element: &[u8]) -> TtlMetadata {
        self.rank_ttl_metadata(cell, element, self.decode_ttl_metadata(cell, element))
    }

    pub(super) fn decode_ttl_metadata(&self, cell: &Cell, element: &[u8]) -> TtlMetadata {
        let (mut metadata, target) = (TtlMetadata::default(), target(cell.leaf, element));
        for entry in self.find(&cell.expiry()).into_iter().flat_map(|found| self.entries_of_element(found, &target)) {
            self.add_ttl_metadata(&mut metadata, cell, entry, self.dot(entry), self.payload(entry));
        }
        metadata
    }

    /// Sorts decoded metadata, and determines what depends on several of its entries.
    pub(super) fn rank_ttl_metadata(&self, cell: &Cell, element: &[u8], metadata: TtlMetadata) -> TtlMetadata {
        let TtlMetadata { mut expiry_entries, covers } = metadata;
        // `expire` writes no value, so in an `ivar` it ranks with the first value that it covers.
        for it in expiry_entries.iter_mut().filter(|it| it.is_conditional && cell.leaf == DataType::IVar) {
            let is_listed = |dot| covers.iter().any(|(_, cover)| it.has_cover(cover) && cover.dots.contains(&dot));
            let claims = self.find(cell).into_iter().flat_map(|found| self.entries(found));
            it.claim = claims
                .filter(|claim| is_listed(self.dot(*claim)))
                .map(|claim| Stamp::of_payload(self.payload(claim)))
                .min();
        }
        expiry_entries.sort_by_key(|it| (it.span.born, it.is_conditional));
        let mut metadata = TtlMetadata { expiry_entries, covers };
        for at in 0..metadata.expiry_entries.len() {
            let entry = &metadata.expiry_entries[at];
            metadata.expiry_entries[at].is_void =
                metadata.has_coincident_start(entry) && !self.has_own_value(cell, element, &metadata, entry);
        }
        metadata
    }

    /// Returns whether a value that `entry` was set on is live.
    fn has_own_value(&self, cell: &Cell, element: &[u8], metadata: &TtlMetadata, entry: &ExpiryEntry) -> bool {
        let covers = metadata.covers.iter().map(|(_, cover)| cover);
        let own = covers.filter(|it| entry.has_cover(it) && it.review_at == entry.expiry.at);
        let mut listed = own.flat_map(|it| &it.dots).copied();
        if !cell.is_whole_collection(element) {
            return listed.any(|dot| self.survives(&cell.base(), dot));
        }
        let bounds: DotBounds = listed.chain([entry.dot]).collect();
        self.find_bounded(cell, &bounds, &DotBounds::default(), &mut DotBounds::default()).is_some()
    }

    /// Returns whether the value that a cover lists as `dot` is still in `cell`. A counter total
    /// lives on in its writer's later totals, until it is deleted.
    pub(super) fn survives(&self, cell: &Cell, dot: Dot) -> bool {
        match dot.writer {
            WriterId(0) => self.find(&cell.in_generation(dot.seq.0)).is_some(),
            writer if cell.leaf.is_counter() => dot.seq.0 > self.deleted_up_to(cell, writer),
            _ => self.is_live(dot),
        }
    }

    pub(super) fn add_ttl_metadata(
        &self,
        metadata: &mut TtlMetadata,
        cell: &Cell,
        entry: EntryRef,
        dot: Dot,
        payload: &[u8],
    ) {
        let (expiry, span) = match ExpiryPayload::of_payload(payload) {
            ExpiryPayload::Deadline(expiry, span) => (expiry, span),
            ExpiryPayload::Cover(cover) => return metadata.covers.push((entry, cover)),
        };
        let is_conditional = is_conditional(payload);
        let claims = (cell.leaf == DataType::IVar).then(|| self.find(cell)).flatten().into_iter();
        let mut claims = claims.flat_map(|found| self.entries(found)).filter(|claim| precedes(self.dot(*claim), dot));
        let claim = claims.next_back().map(|claim| Stamp::of_payload(self.payload(claim)));
        metadata.expiry_entries.push(ExpiryEntry {
            entry,
            dot,
            expiry,
            span: span.unwrap_or_else(|| inferred_span(dot.writer, expiry)),
            has_span: span.is_some(),
            is_conditional,
            is_window: !is_conditional && span.is_some() && windows::is_window(cell, expiry),
            is_void: false,
            claim,
        });
    }

    /// Iterates over the cells of a counter, oldest first: its original cell if that exists, then
    /// one cell with the totals of each generation.
    pub fn generations<'s>(&'s self, counter: &Cell) -> impl Iterator<Item = (&'s Cell, CellRef)> + use<'s> {
        let base = counter.base();
        self.cells_from(&base).take_while(move |(cell, _)| cell.has_base(&base))
    }
}

/// Infers the span of an expiry entry in the older encoding, which does not record it.
///
/// An older replica means its deadline to apply to all of the item's values, so its lifetime begins
/// at time 0. A current replica, which writes such entries only while bootstrapping, must not
/// revive values that have already expired, so its lifetime begins with the write.
pub(super) fn inferred_span(writer: WriterId, expiry: Expiry) -> LifetimeSpan {
    let written = expiry.stamp.time().min(Timestamp(expiry.at.0.saturating_sub(1)));
    LifetimeSpan { born: if writer.has_generations() { written } else { Timestamp(0) }, written }
}

/// Returns whether this deadline passed so long ago that a peer may have removed the expired
/// entries.
pub fn may_be_collected(expiry: Expiry, now: Timestamp) -> bool {
    !expiry.is_lifted && expiry.at.0 <= now.0.saturating_sub(EARLIEST_COLLECTION_MS)
}

/// Returns whether both dots have the same writer and `earlier` was created first.
pub(super) fn precedes(earlier: Dot, later: Dot) -> bool {
    earlier.writer == later.writer && earlier.seq < later.seq
}

impl TtlItem<'_> {
    /// Returns the item's lifetimes, oldest first.
    pub fn lifetimes(&self) -> &[Lifetime] {
        &self.lifetimes
    }

    /// Returns the lifetime that a new write would belong to, or `None` if the item has no TTL or
    /// has expired.
    pub fn current(&self) -> Option<&Lifetime> {
        match self.lifetimes.last()? {
            last if self.lifetimes.len() > 1 && last.is_window() => self.current_window(),
            last => Some(last).filter(|last| !last.has_expired(self.store.now())),
        }
    }

    /// Iterates over the lifetimes that have not expired.
    pub fn running(&self) -> impl Iterator<Item = &Lifetime> {
        self.lifetimes.iter().filter(|it| !it.has_expired(self.store.now()))
    }

    /// Returns the last lifetime that includes `time`, if any.
    pub fn lifetime_at(&self, time: Timestamp) -> Option<&Lifetime> {
        let begun = self.lifetimes.partition_point(|lifetime| lifetime.span.born <= time);
        self.lifetimes[..begun].iter().rfind(|lifetime| lifetime.includes(time))
    }

    /// Returns the most recent TTL that was set before `stamp`.
    pub fn ttl_before(&self, stamp: Stamp) -> Option<Expiry> {
        self.expiry_entries().map(|(_, it)| it.expiry).filter(|it| it.stamp < stamp).max_by_key(|it| it.stamp)
    }

    /// Returns whether any of the item's expiry entries records the times of the first and latest
    /// write, which requires version 6 of the data format.
    pub fn has_spans(&self) -> bool {
        self.expiry_entries().any(|(_, expiry_entry)| expiry_entry.has_span)
    }

    fn expiry_entries(&self) -> impl Iterator<Item = (&Lifetime, &ExpiryEntry)> {
        self.lifetimes.iter().flat_map(|lifetime| lifetime.expiry_entries.iter().map(move |it| (lifetime, it)))
    }

    /// Returns all separately expiring pieces of the item (entries and counter generations),
    /// including expired ones.
    pub fn pieces(&self) -> Vec<ItemPiece> {
        let mut pieces = self.stored_pieces();
        pieces.retain(|piece| !self.has_expired_with_key(*piece));
        pieces
    }

    fn has_expired_with_key(&self, piece: ItemPiece) -> bool {
        let (store, Some(key)) = (self.store, &self.expired_key) else { return false };
        let is_hidden = |entry| key.hidden.includes(store.dot(entry));
        match piece {
            ItemPiece::Entry(entry) => is_hidden(entry),
            ItemPiece::Generation(born) => {
                store.find(&self.cell.in_generation(born)).is_none_or(|found| store.entries(found).all(is_hidden))
            }
        }
    }

    fn stored_pieces(&self) -> Vec<ItemPiece> {
        let store = self.store;
        let Some(found) = store.find(&self.cell) else { return self.generations().collect() };
        if self.cell.leaf.is_set() {
            return store.entries_of_element(found, self.element).map(ItemPiece::Entry).collect();
        }
        let counts = |entry: &EntryRef| {
            !self.cell.leaf.is_counter() || store.entry_of_writer(found, store.dot(*entry).writer) == Some(*entry)
        };
        store.entries(found).filter(counts).map(ItemPiece::Entry).chain(self.generations()).collect()
    }

    fn generations(&self) -> impl Iterator<Item = ItemPiece> + '_ {
        let cells = self.cell.leaf.is_counter().then(|| self.store.generations(&self.cell)).into_iter().flatten();
        cells.filter(|(cell, _)| cell.generation > 0).map(|(cell, _)| ItemPiece::Generation(cell.generation))
    }

    /// Returns the dot under which TTL metadata refers to `piece`. A counter generation has no dot
    /// of its own, so it is encoded as its creation time with writer id 0, which no real writer
    /// has.
    pub fn dot_of(&self, piece: ItemPiece) -> Dot {
        match piece {
            ItemPiece::Entry(entry) => self.store.dot(entry),
            ItemPiece::Generation(born) => Dot { writer: WriterId(0), seq: Seq(born) },
        }
    }

    /// Returns the TTL period in which `piece` expires, or `None` if no TTL applies to it.
    pub fn lifetime_of(&self, piece: ItemPiece) -> Option<&Lifetime> {
        match self.assigned_lifetime(piece) {
            Some(lifetime) if !lifetime.expiry.is_unbounded() || lifetime.is_open_generation(piece) => Some(lifetime),
            without_ttl => self.listed_deadline(piece).map_or(without_ttl, |deadline| self.extension_of(deadline)),
        }
    }

    /// Returns the lifetime that `piece` was written in.
    fn own_lifetime(&self, piece: ItemPiece) -> Option<&Lifetime> {
        match piece {
            ItemPiece::Generation(born) => self.lifetime_at(Timestamp(born)),
            ItemPiece::Entry(entry) => self.lifetime_by_expiry_entry(self.store.dot(entry)),
        }
    }

    fn assigned_lifetime(&self, piece: ItemPiece) -> Option<&Lifetime> {
        let dot = self.dot_of(piece);
        let covered = |is_weak| self.covered.get(&(is_weak, dot)).map(|index| &self.lifetimes[*index]);
        let weak = || covered(true).filter(|lifetime| !self.wins_against_claims(piece, lifetime));
        covered(false)
            .or_else(|| self.own_lifetime(piece).into_iter().chain(weak()).min_by_key(|lifetime| lifetime.span.born))
    }

    /// Returns whether `piece` is a value of a first-writer-wins register (`ivar`) and was written
    /// before every value that set a TTL in `lifetime`. The earlier value wins, so the TTLs of the
    /// losing values do not apply to it. An assignment to `lifetime` that a replica made without a
    /// client write is ignored, since it was made for a winning value that has since been deleted.
    fn wins_against_claims(&self, piece: ItemPiece, lifetime: &Lifetime) -> bool {
        let (DataType::IVar, ItemPiece::Entry(entry)) = (self.cell.leaf, piece) else { return false };
        let stamp = Stamp::of_payload(self.store.payload(entry));
        let has_lost = |it: &ExpiryEntry| match it.claim {
            Some(claim) => stamp < claim,
            // The removal of a losing value can leave its TTL behind.
            None => stamp.time() < it.span.born && !self.covers.iter().any(|(_, cover)| it.has_cover(cover)),
        };
        lifetime.expiry_entries.iter().all(has_lost)
            && !self.covers.iter().any(|(_, cover)| !cover.is_weak && lifetime.includes(cover.time))
    }

    fn lifetime_by_expiry_entry(&self, dot: Dot) -> Option<&Lifetime> {
        let own = self.expiry_entries().filter(|(_, it)| precedes(dot, it.dot)).min_by_key(|(_, it)| it.dot);
        let expires_whole_counter = |(lifetime, it): &(&Lifetime, &ExpiryEntry)| {
            let is_old = !dot.writer.has_generations() || dot.writer.created_at() <= it.span.written;
            let is_old_format = !it.has_span && !it.dot.writer.has_generations();
            self.cell.leaf.is_counter() && is_old && is_old_format && lifetime.includes(dot.writer.created_at())
        };
        own.or_else(|| self.expiry_entries().find(expires_whole_counter)).map(|(lifetime, _)| lifetime)
    }

    /// Returns whether the lifetime of `piece` has expired, which hides the piece from reads.
    pub fn has_expired(&self, piece: ItemPiece) -> bool {
        self.has_expired_with_key(piece)
            || match self.lifetime_of(piece) {
                Some(lifetime) => lifetime.has_expired(self.store.now()),
                None => self.listed_deadline(piece).is_some_and(|at| at <= self.store.now()),
            }
    }

    /// Returns a dot (see `dot_of`) for each unexpired piece that a new cover should list.
    pub fn uncovered(&self) -> Vec<Dot> {
        let mut pieces = self.pieces();
        pieces.retain(|piece| self.lifetime_of(*piece).is_none() && !self.has_expired(*piece));
        pieces.retain(|piece| !self.expires_apart_from_window(*piece));
        pieces.into_iter().map(|piece| self.dot_of(piece)).collect()
    }

    /// Returns whether an entry written without knowledge of the TTL still needs a weak cover to
    /// expire with `lifetime`. It does not if it already has one, or if it is recorded as written
    /// after the deadline.
    pub fn needs_weak_cover(&self, dot: Dot, lifetime: &Lifetime) -> bool {
        let mut covers = self.covers.iter().map(|(_, cover)| cover).filter(|cover| cover.dots.contains(&dot));
        !covers.any(|it| if it.is_marker() { it.time >= lifetime.expiry.at } else { lifetime.includes(it.time) })
    }

    /// Returns the covers that keep the current TTL from being void once the totals of the `folded`
    /// writers have become a sum on the total `anchor`.
    pub fn covers_for_sum(&self, folded: &[WriterId], anchor: EntryRef) -> Vec<Cover> {
        let (store, dot) = (self.store, self.store.dot(anchor));
        let current = self.current().filter(|_| !self.has_expired(ItemPiece::Entry(anchor)));
        let is_needed = |cover: &&Cover| {
            !cover.is_weak
                && current.iter().flat_map(|it| &it.expiry_entries).any(|it| it.is_conditional && it.has_cover(cover))
                && cover.dots.iter().any(|it| folded.contains(&{ it.writer }) && store.survives(&self.cell, *it))
                && !cover.dots.contains(&dot)
        };
        let needed = self.covers.iter().map(|(_, cover)| cover).filter(is_needed);
        needed.map(|cover| Cover { dots: vec![dot], ..*cover }).collect()
    }

    /// Returns whether `entry` is a marker for a write after `time`.
    pub(super) fn is_marker_after(&self, entry: EntryRef, time: Timestamp) -> bool {
        self.covers.iter().any(|(it, cover)| *it == entry && cover.is_marker() && cover.time > time)
    }

    /// Returns whether an expiry entry can be removed without leaving any value of the item with no
    /// TTL. That is the case if the entry applies to no values, or if another expiry entry that
    /// `is_substitute` accepts applies to them too.
    ///
    /// Used to deduplicate a retried request. `sets_ttl` means that the request specified the TTL
    /// instead of inheriting the item's existing one. `was_seen` means that the expiry entry from
    /// another attempt of the request has been removed or replaced.
    pub fn is_removable(
        &self,
        expiry_entry: EntryRef,
        sets_ttl: bool,
        was_seen: bool,
        is_substitute: impl Fn(Dot, Expiry) -> bool,
    ) -> bool {
        let Some((lifetime, own)) = self.expiry_entries().find(|(_, it)| it.entry == expiry_entry) else {
            return false;
        };
        let pieces = self.pieces_of(lifetime);
        if pieces.is_empty() && lifetime.may_be_half_collected(self.store.now()) {
            // The expiry entry has no values here, but must be kept: it may override an older TTL,
            // which would otherwise apply to the next write.
            return false;
        }
        // An expiry entry that applies to no values is removable only before its deadline. After
        // the deadline it must stay until garbage collection, to hide any expired values that are
        // still in transit.
        let is_idle = was_seen && pieces.is_empty() && !lifetime.has_expired(self.store.now());
        let follows_own = |piece: &ItemPiece| precedes(self.dot_of(*piece), own.dot);
        // Once `expiry_entry` is removed, the item's values need another stored deadline. One that
        // passed long ago does not qualify, because a peer may have garbage-collected it. That peer
        // would be left with no deadline at all, and would keep the values forever.
        let others = lifetime.expiry_entries.iter().filter(|other| other.entry != expiry_entry);
        let mut others = others.filter(|other| !may_be_collected(other.expiry, self.store.now()));
        let is_replaceable =
            others.any(|other| other.span.born <= own.span.born && is_substitute(other.dot, other.expiry));
        if own.is_conditional {
            // Its cover stays, and keeps the values in the lifetime.
            return sets_ttl && is_replaceable;
        }
        // For types that keep one entry per write, an expiry entry applies only to the value
        // written just before it.
        let is_unused = !self.cell.leaf.merges_entries() && self.covers.is_empty();
        is_idle || (sets_ttl && !pieces.iter().any(follows_own) && (is_unused || is_replaceable))
    }

    /// Returns the covers that are no longer needed, because their lifetime does not exist or all
    /// of their values were removed.
    ///
    /// Unseen dots do not count as removed, since a cover can arrive before its values. Neither do
    /// missing counter generations, which may still be in transit. The covers of an expired
    /// lifetime are left to garbage collection.
    pub fn obsolete_covers(&self) -> impl Iterator<Item = EntryRef> + '_ {
        let is_removed = |dot: &Dot| self.is_removed(*dot);
        // A conditional expiry entry needs its covers to determine whether it is void.
        let is_needed = |cover: &Cover| {
            let mut all = self.lifetimes.iter().chain(&self.void).flat_map(|it| &it.expiry_entries);
            all.any(|it| it.is_conditional && it.has_cover(cover)) || self.relies_on(cover)
        };
        let covers = self.covers.iter().filter(move |(_, cover)| !is_needed(cover));
        let obsolete = covers.filter(move |(_, Cover { time, dots, .. })| {
            self.lifetime_at(*time).is_none_or(|it| !it.has_expired(self.store.now()) && dots.iter().all(is_removed))
        });
        obsolete.map(|(entry, ..)| *entry)
    }

    fn is_removed(&self, dot: Dot) -> bool {
        dot.writer != WriterId(0) && self.store.has_seen(dot) && !self.store.is_live(dot)
    }

    /// Returns the metadata of the current lifetime that a new expiry entry with a cover of `dots`
    /// makes redundant.
    pub fn metadata_replaced_by(&self, dots: &[Dot]) -> Vec<EntryRef> {
        let Some(current) = self.current() else { return Vec::new() };
        let covers = self.covers.iter().filter(|(_, cover)| {
            current.includes(cover.time)
                && !self.is_reservation(cover, current)
                && cover.dots.iter().all(|dot| dots.contains(dot) || self.is_removed(*dot))
        });
        current.expiry_entries().chain(covers.map(|(entry, _)| *entry)).collect()
    }

    /// Iterates over the void expiry entries whose deadline is at or before `time`, and over their
    /// covers unless another expiry entry uses them.
    pub fn void_metadata(&self, time: Timestamp) -> impl Iterator<Item = EntryRef> + '_ {
        let void = || self.void.iter().flat_map(|it| &it.expiry_entries);
        let covers = self.covers.iter().filter(move |(_, cover)| {
            let last = void().filter(|it| it.has_cover(cover)).map(|it| it.expiry.at).max();
            last.is_some_and(|at| at <= time)
                && (self.lifetime_at(cover.time).is_none() || cover.dots.iter().all(|dot| self.is_removed(*dot)))
        });
        void().filter(move |it| it.expiry.at <= time).map(|it| it.entry).chain(covers.map(|(entry, _)| *entry))
    }

    /// Iterates over the TTL metadata of `lifetime`: the entries that set its deadline, and the
    /// covers that assign values to it.
    pub fn metadata_of<'a>(&'a self, lifetime: &'a Lifetime) -> impl Iterator<Item = EntryRef> + 'a {
        let is_own = |cover: &Cover| self.lifetime_at(cover.time).is_some_and(|it| it.span == lifetime.span);
        let covers = self.covers.iter().filter(move |(_, cover)| is_own(cover));
        lifetime.expiry_entries().chain(covers.map(|(entry, ..)| *entry))
    }

    /// Returns the parts of the item that expire with `lifetime`: single entries, and the cells
    /// that hold a counter's totals for one TTL period.
    pub fn pieces_of(&self, lifetime: &Lifetime) -> Vec<ItemPiece> {
        let mut pieces = self.pieces();
        pieces.retain(|piece| self.lifetime_of(*piece).is_some_and(|own| own.span == lifetime.span));
        pieces
    }

    /// Returns all entries to remove when `lifetime` is collected: its values and its TTL metadata.
    pub fn entries_of(&self, lifetime: &Lifetime) -> Vec<EntryRef> {
        self.metadata_of(lifetime).chain(self.values_of(lifetime)).collect()
    }

    /// Returns the entries that expire with `lifetime`, excluding the TTL metadata.
    pub fn values_of(&self, lifetime: &Lifetime) -> Vec<EntryRef> {
        let (store, mut entries) = (self.store, self.entries_of_pieces(self.pieces_of(lifetime)));
        if self.cell.leaf.is_counter() {
            // Concurrent deletions can leave deduction entries (baselines and repeat entries) for a
            // writer that no longer has a total. Remove those too.
            entries.extend(store.entries_of_counter(&self.cell, |writer| !store.has_total(&self.cell, writer)));
        }
        if self.cell.leaf == DataType::BCounter {
            let leases = store.leases(&self.cell.name);
            entries.extend(
                leases
                    .filter(|lease| self.lifetime_at(lease.taken).is_some_and(|own| own.span == lifetime.span))
                    .map(|lease| lease.entry),
            );
        }
        entries
    }

    fn entries_of_pieces(&self, pieces: Vec<ItemPiece>) -> Vec<EntryRef> {
        let (store, mut entries) = (self.store, Vec::new());
        for piece in pieces {
            match piece {
                ItemPiece::Entry(entry) if self.cell.leaf.is_counter() => {
                    let writer = store.dot(entry).writer;
                    entries.extend(store.entries_of_counter(&self.cell, |other| other == writer));
                }
                ItemPiece::Entry(entry) => entries.push(entry),
                ItemPiece::Generation(born) => {
                    entries.extend(store.entries_of_counter(&self.cell.in_generation(born), |_| true))
                }
            }
        }
        entries
    }
}
