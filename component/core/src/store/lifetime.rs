//! Determines which entries of an item have expired.
//!
//! An *item* is the unit that a TTL applies to: a cell, or one element of a set. Its expiry entries
//! divide time into *lifetimes*, each from a first write to a deadline, and every entry belongs to
//! at most one lifetime. A *cover* is a metadata entry that explicitly assigns entries to a
//! lifetime. All of this is a function of the replicated state. If a late TTL extension makes two
//! lifetimes overlap, the join alone merges them, and hidden entries become visible again.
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
//! Any other entry was written without knowledge of a TTL, and does not expire.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{CellRef, EntryRef, Store};
use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::{Cover, Expiry, Form, Span, target};

/// How long a TTL extension may take to reach the broker. Hosts time out an unconfirmed publish
/// sooner than this.
pub const GRACE_MS: u64 = 15_000;
/// The earliest that a peer may remove expired entries after their deadline: the grace period minus
/// a margin for clock skew.
const EARLIEST_COLLECTION_MS: u64 = GRACE_MS - 5_000;

/// A period during which an item with a TTL exists continuously.
#[derive(Clone, Debug)]
pub struct Lifetime {
    /// The times of the first and the latest write in this lifetime.
    pub span: Span,
    /// The effective deadline, chosen among the lifetime's expiry entries.
    pub expiry: Expiry,
    statements: Vec<Statement>,
}

#[derive(Clone, Copy, Debug)]
struct Statement {
    entry: EntryRef,
    dot: Dot,
    expiry: Expiry,
    span: Span,
    has_span: bool,
    /// For an `ivar` (a first-writer-wins register), the timestamp of the value that was written
    /// together with this expiry entry.
    claim: Option<Stamp>,
}

/// A part of an item that expires as a unit: an entry of the base cell, or one generation of a
/// counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece {
    /// An entry of the base cell. For a counter, this is the newest total of one writer.
    Entry(EntryRef),
    /// All totals in a counter's generation cell, identified by its creation time in Unix
    /// milliseconds.
    Generation(u64),
}

/// The unit that a TTL applies to (a cell or one set element), with its computed lifetimes. Valid
/// until the store is next modified.
pub struct Item<'s> {
    store: &'s Store,
    /// The item's cell, with generation 0.
    cell: Cell,
    element: &'s [u8],
    /// The item's lifetimes in chronological order. They do not overlap.
    lifetimes: Vec<Lifetime>,
    covers: Vec<(EntryRef, Cover)>,
    /// Maps `(is_weak, dot)` to the index of the lifetime to which weak or strong covers assign
    /// that dot.
    covered: BTreeMap<(bool, Dot), usize>,
}

impl Lifetime {
    fn of(statement: Statement) -> Self {
        Self { span: statement.span, expiry: statement.expiry, statements: vec![statement] }
    }

    /// Adds an expiry entry to this lifetime and recomputes the effective deadline.
    fn add(&mut self, statement: Statement) {
        self.statements.push(statement);
        let written = self.span.written.max(statement.span.written);
        // Applying a deadline that precedes a write would lose that write.
        let outlasts_writes =
            |it: &Statement| it.expiry.is_lifted || it.expiry.at > written || it.span.written == written;
        let ignored = self.statements.iter().filter(|it| !outlasts_writes(it)).map(|it| it.expiry);
        let ignored = ignored.max_by_key(|it| (it.stamp, it.at));
        // An ignored TTL still overrides earlier TTLs, unless the item was written under them after
        // the ignored deadline.
        let is_overruled =
            |it: &Statement| ignored.is_some_and(|by| it.expiry.stamp < by.stamp && it.span.written < by.at);
        let order =
            |it: &&Statement| (it.claim.map(Reverse), outlasts_writes(it), !is_overruled(it), it.expiry.stamp, it.dot);
        self.expiry = self.statements.iter().max_by_key(order).expect("an expiry entry was just added").expiry;
        self.span.written = written;
    }

    /// Returns whether `time` falls within this lifetime.
    pub fn includes(&self, time: Timestamp) -> bool {
        self.span.born <= time && (self.expiry.is_lifted || time < self.expiry.at || time <= self.span.written)
    }

    /// Returns whether the deadline has passed at time `now`.
    pub fn has_expired(&self, now: Timestamp) -> bool {
        !self.expiry.is_lifted && self.expiry.at <= now
    }

    /// Returns whether the lifetime's values may have been garbage-collected on this replica but
    /// not on others. A write must then keep the lifetime's expiry entries and covers, since
    /// removing them would resurrect those values at a peer.
    pub fn may_be_half_collected(&self, now: Timestamp) -> bool {
        may_be_collected(self.expiry, now)
            && self.statements.iter().any(|statement| statement.dot.writer.has_generations() || statement.has_span)
    }

    /// Iterates over the expiry entries that make up this lifetime.
    pub fn statements(&self) -> impl Iterator<Item = EntryRef> + '_ {
        self.statements.iter().map(|statement| statement.entry)
    }
}

impl Store {
    /// Computes the lifetimes of the item in `cell`, which may be any generation of a counter.
    /// `element` is empty except for sets.
    pub fn item<'s>(&'s self, cell: &Cell, element: &'s [u8]) -> Item<'s> {
        let (cell, target) = (cell.base(), target(cell.leaf, element));
        let (mut statements, mut covers) = (Vec::new(), Vec::new());
        for entry in self.find(&cell.expiry()).into_iter().flat_map(|found| self.entries_of_element(found, &target)) {
            match Form::of_payload(self.payload(entry)) {
                Form::Statement(expiry, span) => statements.push(self.statement(&cell, entry, expiry, span)),
                Form::Cover(cover) => covers.push((entry, cover)),
            }
        }
        statements.sort_by_key(|statement| statement.span.born);
        let mut lifetimes: Vec<Lifetime> = Vec::new();
        for statement in statements {
            match lifetimes.last_mut().filter(|last| last.includes(statement.span.born)) {
                Some(last) => last.add(statement),
                None => lifetimes.push(Lifetime::of(statement)),
            }
        }
        let mut covered = BTreeMap::new();
        for (_, Cover { time, is_weak, dots, .. }) in covers.iter().filter(|(_, cover)| !cover.is_marker()) {
            let Some(index) = lifetimes.iter().position(|lifetime| lifetime.includes(*time)) else { continue };
            for dot in dots {
                let known = covered.entry((*is_weak, *dot)).or_insert(index);
                *known = if *is_weak { index.min(*known) } else { index.max(*known) };
            }
        }
        Item { store: self, cell, element, lifetimes, covers, covered }
    }

    fn statement(&self, cell: &Cell, entry: EntryRef, expiry: Expiry, span: Option<Span>) -> Statement {
        let dot = self.dot(entry);
        let claims = (cell.leaf == DataType::IVar).then(|| self.find(cell)).flatten().into_iter();
        let mut claims = claims.flat_map(|found| self.entries(found)).filter(|claim| precedes(self.dot(*claim), dot));
        let claim = claims.next_back().map(|claim| Stamp::of_payload(self.payload(claim)));
        // Older formats have a single lifetime per item, starting at time 0. A bootstrapping
        // replica of format 6 also writes entries without a span. Their lifetime starts at the
        // write, so that it cannot revive values that expired earlier.
        let written = expiry.stamp.time().min(Timestamp(expiry.at.0.saturating_sub(1)));
        let born = if dot.writer.has_generations() { written } else { Timestamp(0) };
        Statement { entry, dot, expiry, span: span.unwrap_or(Span { born, written }), has_span: span.is_some(), claim }
    }

    /// Iterates over the cells of a counter in order of generation, starting with the base cell if
    /// it exists.
    pub fn generations<'s>(&'s self, counter: &Cell) -> impl Iterator<Item = (&'s Cell, CellRef)> + use<'s> {
        let base = counter.base();
        self.cells_from(&base).take_while(move |(cell, _)| cell.has_base(&base))
    }
}

/// Returns whether this deadline passed so long ago that a peer may have removed the expired
/// entries.
fn may_be_collected(expiry: Expiry, now: Timestamp) -> bool {
    !expiry.is_lifted && expiry.at.0 <= now.0.saturating_sub(EARLIEST_COLLECTION_MS)
}

/// Returns whether both dots have the same writer and `earlier` was created first.
pub(super) fn precedes(earlier: Dot, later: Dot) -> bool {
    earlier.writer == later.writer && earlier.seq < later.seq
}

impl Item<'_> {
    /// Returns the item's lifetimes, oldest first.
    pub fn lifetimes(&self) -> &[Lifetime] {
        &self.lifetimes
    }

    /// Returns the lifetime that a new write would belong to, or `None` if the item has no TTL or
    /// has expired.
    pub fn current(&self) -> Option<&Lifetime> {
        self.lifetimes.last().filter(|last| !last.has_expired(self.store.now()))
    }

    /// Returns the lifetime that includes `time`, if any.
    pub fn lifetime_at(&self, time: Timestamp) -> Option<&Lifetime> {
        self.lifetimes.iter().find(|lifetime| lifetime.includes(time))
    }

    /// Returns the most recent TTL that was set before `stamp`.
    pub fn ttl_before(&self, stamp: Stamp) -> Option<Expiry> {
        self.statements().map(|(_, it)| it.expiry).filter(|it| it.stamp < stamp).max_by_key(|it| it.stamp)
    }

    /// Returns whether any of the item's expiry entries has a lifetime span, which requires member
    /// format 6.
    pub fn has_spans(&self) -> bool {
        self.statements().any(|(_, statement)| statement.has_span)
    }

    fn statements(&self) -> impl Iterator<Item = (&Lifetime, &Statement)> {
        self.lifetimes.iter().flat_map(|lifetime| lifetime.statements.iter().map(move |it| (lifetime, it)))
    }

    /// Returns all separately expiring pieces of the item (entries and counter generations),
    /// including expired ones.
    pub fn pieces(&self) -> Vec<Piece> {
        let store = self.store;
        let Some(found) = store.find(&self.cell) else { return self.generations().collect() };
        if self.cell.leaf.is_set() {
            return store.entries_of_element(found, self.element).map(Piece::Entry).collect();
        }
        let counts = |entry: &EntryRef| {
            !self.cell.leaf.is_counter() || store.entry_of_writer(found, store.dot(*entry).writer) == Some(*entry)
        };
        store.entries(found).filter(counts).map(Piece::Entry).chain(self.generations()).collect()
    }

    fn generations(&self) -> impl Iterator<Item = Piece> + '_ {
        let cells = self.cell.leaf.is_counter().then(|| self.store.generations(&self.cell)).into_iter().flatten();
        cells.filter(|(cell, _)| cell.generation > 0).map(|(cell, _)| Piece::Generation(cell.generation))
    }

    /// Returns the dot that identifies a piece in a cover. A generation is encoded with writer id
    /// 0, which no real writer has.
    pub fn name_of(&self, piece: Piece) -> Dot {
        match piece {
            Piece::Entry(entry) => self.store.dot(entry),
            Piece::Generation(born) => Dot { writer: WriterId(0), seq: Seq(born) },
        }
    }

    /// Returns the lifetime that `piece` belongs to, or `None` if no TTL applies to it.
    pub fn lifetime_of(&self, piece: Piece) -> Option<&Lifetime> {
        let dot = self.name_of(piece);
        let covered = |is_weak| self.covered.get(&(is_weak, dot)).map(|index| &self.lifetimes[*index]);
        let own = || match piece {
            Piece::Generation(born) => self.lifetime_at(Timestamp(born)),
            Piece::Entry(_) => self.lifetime_by_statement(dot),
        };
        let weak = || covered(true).filter(|lifetime| !self.beats_claims_of(piece, lifetime));
        covered(false).or_else(|| own().into_iter().chain(weak()).min_by_key(|lifetime| lifetime.span.born))
    }

    /// Returns whether an `ivar` value is older than, and so wins against, every value that set a
    /// TTL in this lifetime. Its weak cover must then have been created for an earlier winner that
    /// has since been deleted.
    fn beats_claims_of(&self, piece: Piece, lifetime: &Lifetime) -> bool {
        let (DataType::IVar, Piece::Entry(entry)) = (self.cell.leaf, piece) else { return false };
        let stamp = Stamp::of_payload(self.store.payload(entry));
        lifetime.statements.iter().all(|statement| statement.claim.is_some_and(|claim| stamp < claim))
            && !self.covers.iter().any(|(_, cover)| !cover.is_weak && lifetime.includes(cover.time))
    }

    fn lifetime_by_statement(&self, dot: Dot) -> Option<&Lifetime> {
        let own = self.statements().filter(|(_, it)| precedes(dot, it.dot)).min_by_key(|(_, it)| it.dot);
        let ends_all = |(lifetime, it): &(&Lifetime, &Statement)| {
            let is_old = !dot.writer.has_generations() || dot.writer.made() <= it.span.written;
            let is_old_statement = !it.has_span && !it.dot.writer.has_generations();
            self.cell.leaf.is_counter() && is_old && is_old_statement && lifetime.includes(dot.writer.made())
        };
        own.or_else(|| self.statements().find(ends_all)).map(|(lifetime, _)| lifetime)
    }

    /// Returns whether the lifetime of `piece` has expired, which hides the piece from reads.
    pub fn has_expired(&self, piece: Piece) -> bool {
        self.lifetime_of(piece).is_some_and(|lifetime| lifetime.has_expired(self.store.now()))
    }

    /// Returns the identifying dots of the pieces that belong to no lifetime.
    pub fn uncovered(&self) -> Vec<Dot> {
        let pieces = self.pieces().into_iter();
        pieces.filter(|piece| self.lifetime_of(*piece).is_none()).map(|piece| self.name_of(piece)).collect()
    }

    /// Returns whether an entry without a lifetime should be assigned to `lifetime` by a weak
    /// cover. It should not if such a cover already exists, or if a marker shows that the entry was
    /// written after the deadline.
    pub fn needs_weak_cover(&self, dot: Dot, lifetime: &Lifetime) -> bool {
        let mut covers = self.covers.iter().map(|(_, cover)| cover).filter(|cover| cover.dots.contains(&dot));
        !covers.any(|it| if it.is_marker() { it.time >= lifetime.expiry.at } else { lifetime.includes(it.time) })
    }

    /// Returns whether `entry` is a marker cover that records a write after `time`.
    pub(super) fn is_marker_after(&self, entry: EntryRef, time: Timestamp) -> bool {
        self.covers.iter().any(|(it, cover)| *it == entry && cover.is_marker() && cover.time > time)
    }

    /// Returns whether an expiry entry can be removed without leaving any piece of the item outside
    /// all lifetimes. That is the case if it has no pieces, or if they stay in the lifetime of
    /// another expiry entry that `is_substitute` accepts.
    ///
    /// `sets_ttl` means that the entry sets a new TTL instead of repeating that of another write.
    /// `was_seen` means that a copy of the entry has been removed or replaced.
    pub fn is_dispensable(
        &self,
        statement: EntryRef,
        sets_ttl: bool,
        was_seen: bool,
        is_substitute: impl Fn(Expiry) -> bool,
    ) -> bool {
        let Some((lifetime, own)) = self.statements().find(|(_, it)| it.entry == statement) else { return false };
        let pieces = self.pieces_of(lifetime);
        if pieces.is_empty() && lifetime.may_be_half_collected(self.store.now()) {
            // Keep the entry. Otherwise an older TTL that it overrides would apply to the next
            // write.
            return false;
        }
        // An expired entry is left to garbage collection, since the values that it applies to may
        // still be in transit.
        let is_idle = was_seen && pieces.is_empty() && !lifetime.has_expired(self.store.now());
        let follows_own = |piece: &Piece| precedes(self.name_of(*piece), own.dot);
        // Skip substitutes that a peer may already have collected, since the pieces would never
        // expire at that peer.
        let others = lifetime.statements.iter().filter(|other| other.entry != statement);
        let mut others = others.filter(|other| !may_be_collected(other.expiry, self.store.now()));
        let is_replaceable = others.any(|other| other.span.born <= own.span.born && is_substitute(other.expiry));
        // For types that keep one entry per write, an expiry entry applies only to the value
        // written just before it.
        let is_unused = !self.cell.leaf.merges_entries() && self.covers.is_empty();
        is_idle || (sets_ttl && !pieces.iter().any(follows_own) && (is_unused || is_replaceable))
    }

    /// Returns the covers that lie in no lifetime or list only removed entries.
    ///
    /// Unseen dots do not count as removed, since a cover can arrive before its entries. Neither do
    /// generations, since a missing generation may be deleted or still in transit. The covers of an
    /// expired lifetime are collected with its expiry entries instead.
    pub fn obsolete_covers(&self) -> impl Iterator<Item = EntryRef> + '_ {
        let is_removed =
            |dot: &Dot| dot.writer != WriterId(0) && self.store.has_seen(*dot) && !self.store.is_live(*dot);
        let covers = self.covers.iter();
        let obsolete = covers.filter(move |(_, Cover { time, dots, .. })| {
            self.lifetime_at(*time).is_none_or(|it| !it.has_expired(self.store.now()) && dots.iter().all(is_removed))
        });
        obsolete.map(|(entry, ..)| *entry)
    }

    /// Iterates over the expiry entries and covers of `lifetime`.
    pub fn metadata_of<'a>(&'a self, lifetime: &'a Lifetime) -> impl Iterator<Item = EntryRef> + 'a {
        let covers = self.covers.iter().filter(|(_, cover)| lifetime.includes(cover.time));
        lifetime.statements().chain(covers.map(|(entry, ..)| *entry))
    }

    /// Returns the pieces (entries and counter generations) that belong to `lifetime`.
    pub fn pieces_of(&self, lifetime: &Lifetime) -> Vec<Piece> {
        let mut pieces = self.pieces();
        pieces.retain(|piece| self.lifetime_of(*piece).is_some_and(|own| own.span == lifetime.span));
        pieces
    }

    /// Returns all entries to remove when `lifetime` is collected: its values and its TTL metadata.
    pub fn entries_of(&self, lifetime: &Lifetime) -> Vec<EntryRef> {
        self.metadata_of(lifetime).chain(self.values_of(lifetime)).collect()
    }

    /// Returns the entries that expire with `lifetime`, excluding its expiry entries and covers.
    pub fn values_of(&self, lifetime: &Lifetime) -> Vec<EntryRef> {
        let (store, mut entries) = (self.store, Vec::new());
        for piece in self.pieces_of(lifetime) {
            match piece {
                Piece::Entry(entry) if self.cell.leaf.is_counter() => {
                    let writer = store.dot(entry).writer;
                    entries.extend(store.entries_of_counter(&self.cell, |other| other == writer));
                }
                Piece::Entry(entry) => entries.push(entry),
                Piece::Generation(born) => {
                    entries.extend(store.entries_of_counter(&self.cell.in_generation(born), |_| true))
                }
            }
        }
        if self.cell.leaf.is_counter() {
            // Concurrent deletions can leave baselines and repeats whose total no longer exists.
            // Remove those too.
            entries.extend(store.entries_of_counter(&self.cell, |writer| !store.has_total(&self.cell, writer)));
        }
        if self.cell.leaf == DataType::BCounter {
            let leases = store.leases(&self.cell.name);
            entries.extend(leases.filter(|lease| lifetime.includes(lease.taken)).map(|lease| lease.entry));
        }
        entries
    }
}
