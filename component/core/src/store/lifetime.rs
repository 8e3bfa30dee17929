//! Which entries of an item have expired.
//!
//! An *item* is what a TTL applies to: a cell, or one element of a set. Its statements divide time
//! into *lifetimes*, each from a first write to a deadline, and every entry belongs to at most one
//! of them. All of this is a function of the replicated state. So when a late extension makes two
//! lifetimes overlap, the join alone turns them into one, and hidden entries are visible again.
//!
//! An entry belongs to the lifetime of, in this order:
//!
//! 1. the latest cover that names it and was made by a write to the item;
//! 2. its generation, if it is a counter's total in a generation cell;
//! 3. the next statement of its own writer, since a write to an expiring item ends with one;
//! 4. a statement in an older member format, if it is a total from before the upgrade.
//!
//! A weak cover, which a replica adds on its own, replaces the last three if its lifetime is
//! earlier.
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

/// How long an extension may take to reach the broker. Hosts wait less for a confirmation.
pub const GRACE_MS: u64 = 15_000;
/// How soon after a deadline a peer may collect: the grace period, less a margin for its clock.
const EARLIEST_COLLECTION_MS: u64 = GRACE_MS - 5_000;

/// A period in which an item exists without a break.
#[derive(Clone, Debug)]
pub struct Lifetime {
    /// From its first write to its latest.
    pub span: Span,
    /// The deadline that applies.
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
    /// In an `ivar`, the stamp of the claim that came with it.
    claim: Option<Stamp>,
}

/// What can expire on its own: an entry of the item's base cell, or a generation of a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece {
    /// An entry of the base cell. In a counter it is the newest total of its writer.
    Entry(EntryRef),
    /// The generation cell that was created at this time, with its totals.
    Generation(u64),
}

/// An item with its lifetimes, valid until the store next changes.
pub struct Item<'s> {
    store: &'s Store,
    /// The base cell.
    cell: Cell,
    element: &'s [u8],
    /// In order of time; they do not overlap.
    lifetimes: Vec<Lifetime>,
    covers: Vec<(EntryRef, Cover)>,
    /// The index of the lifetime to which covers assign a dot, by whether they are weak.
    covered: BTreeMap<(bool, Dot), usize>,
}

impl Lifetime {
    fn of(statement: Statement) -> Self {
        Self { span: statement.span, expiry: statement.expiry, statements: vec![statement] }
    }

    /// Merges a statement, and chooses the deadline again.
    fn add(&mut self, statement: Statement) {
        self.statements.push(statement);
        let written = self.span.written.max(statement.span.written);
        // Applying a deadline that precedes a write would lose that write.
        let outlasts_writes =
            |it: &Statement| it.expiry.is_lifted || it.expiry.at > written || it.span.written == written;
        let ignored = self.statements.iter().filter(|it| !outlasts_writes(it)).map(|it| it.expiry);
        let ignored = ignored.max_by_key(|it| (it.stamp, it.at));
        // An ignored TTL still overrules earlier ones, unless they were in use after its deadline.
        let is_overruled =
            |it: &Statement| ignored.is_some_and(|by| it.expiry.stamp < by.stamp && it.span.written < by.at);
        let order =
            |it: &&Statement| (it.claim.map(Reverse), outlasts_writes(it), !is_overruled(it), it.expiry.stamp, it.dot);
        self.expiry = self.statements.iter().max_by_key(order).expect("one was just added").expiry;
        self.span.written = written;
    }

    /// Whether this time falls into it.
    pub fn includes(&self, time: Timestamp) -> bool {
        self.span.born <= time && (self.expiry.is_lifted || time < self.expiry.at || time <= self.span.written)
    }

    /// Whether its deadline has passed by then.
    pub fn has_expired(&self, now: Timestamp) -> bool {
        !self.expiry.is_lifted && self.expiry.at <= now
    }

    /// Whether its values may have been collected here and not elsewhere. A write must then leave
    /// its statements and covers alone, or its frame would bring those values back at a peer.
    pub fn may_be_half_collected(&self, now: Timestamp) -> bool {
        may_be_collected(self.expiry, now)
            && self.statements.iter().any(|statement| statement.dot.writer.has_generations() || statement.has_span)
    }

    /// The entries of its statements.
    pub fn statements(&self) -> impl Iterator<Item = EntryRef> + '_ {
        self.statements.iter().map(|statement| statement.entry)
    }
}

impl Store {
    /// The item in this cell, or in any generation of it. `element` is empty outside sets.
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
        // Older formats have one lifetime per item. A bootstrapping replica of format 6 also writes
        // plain statements, and its write must not revive what has expired before.
        let written = expiry.stamp.time().min(Timestamp(expiry.at.0.saturating_sub(1)));
        let born = if dot.writer.has_generations() { written } else { Timestamp(0) };
        Statement { entry, dot, expiry, span: span.unwrap_or(Span { born, written }), has_span: span.is_some(), claim }
    }

    /// The cells of a counter in order of generation, starting with the base cell if it exists.
    pub fn generations<'s>(&'s self, counter: &Cell) -> impl Iterator<Item = (&'s Cell, CellRef)> + use<'s> {
        let base = counter.base();
        self.cells_from(&base).take_while(move |(cell, _)| cell.has_base(&base))
    }
}

/// Whether a peer may have collected what expired under this deadline.
fn may_be_collected(expiry: Expiry, now: Timestamp) -> bool {
    !expiry.is_lifted && expiry.at.0 <= now.0.saturating_sub(EARLIEST_COLLECTION_MS)
}

/// Whether one writer has made both dots, in this order.
pub(super) fn precedes(earlier: Dot, later: Dot) -> bool {
    earlier.writer == later.writer && earlier.seq < later.seq
}

impl Item<'_> {
    /// Its lifetimes, oldest first.
    pub fn lifetimes(&self) -> &[Lifetime] {
        &self.lifetimes
    }

    /// The lifetime that a write joins now; `None` if the item has no TTL or has expired.
    pub fn current(&self) -> Option<&Lifetime> {
        self.lifetimes.last().filter(|last| !last.has_expired(self.store.now()))
    }

    /// The lifetime that includes this time.
    pub fn lifetime_at(&self, time: Timestamp) -> Option<&Lifetime> {
        self.lifetimes.iter().find(|lifetime| lifetime.includes(time))
    }

    /// The last TTL that was set before this stamp.
    pub fn ttl_before(&self, stamp: Stamp) -> Option<Expiry> {
        self.statements().map(|(_, it)| it.expiry).filter(|it| it.stamp < stamp).max_by_key(|it| it.stamp)
    }

    /// Whether some statement needs member format 6.
    pub fn has_spans(&self) -> bool {
        self.statements().any(|(_, statement)| statement.has_span)
    }

    fn statements(&self) -> impl Iterator<Item = (&Lifetime, &Statement)> {
        self.lifetimes.iter().flat_map(|lifetime| lifetime.statements.iter().map(move |it| (lifetime, it)))
    }

    /// All its pieces, expired ones too.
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

    /// The dot by which a cover names a piece. No writer has the id 0.
    pub fn name_of(&self, piece: Piece) -> Dot {
        match piece {
            Piece::Entry(entry) => self.store.dot(entry),
            Piece::Generation(born) => Dot { writer: WriterId(0), seq: Seq(born) },
        }
    }

    /// The lifetime that a piece belongs to.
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

    /// Whether a piece of an `ivar` wins against every claim that set a TTL in this lifetime. Its
    /// weak cover was then made for an earlier winner, which has been deleted.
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

    /// Whether a piece is hidden from reads.
    pub fn has_expired(&self, piece: Piece) -> bool {
        self.lifetime_of(piece).is_some_and(|lifetime| lifetime.has_expired(self.store.now()))
    }

    /// The names of the pieces that belong to no lifetime.
    pub fn uncovered(&self) -> Vec<Dot> {
        let pieces = self.pieces().into_iter();
        pieces.filter(|piece| self.lifetime_of(*piece).is_none()).map(|piece| self.name_of(piece)).collect()
    }

    /// Whether an uncovered entry should get a weak cover into this lifetime: it has none yet, and
    /// no marker shows that it was written after the deadline.
    pub fn needs_weak_cover(&self, dot: Dot, lifetime: &Lifetime) -> bool {
        let mut covers = self.covers.iter().map(|(_, cover)| cover).filter(|cover| cover.dots.contains(&dot));
        !covers.any(|it| if it.is_marker() { it.time >= lifetime.expiry.at } else { lifetime.includes(it.time) })
    }

    /// Whether this entry is a marker from after `time`.
    pub(super) fn is_marker_after(&self, entry: EntryRef, time: Timestamp) -> bool {
        self.covers.iter().any(|(it, cover)| *it == entry && cover.is_marker() && cover.time > time)
    }

    /// Whether a statement can be removed without leaving a piece outside all lifetimes: it has no
    /// pieces, or they stay in the lifetime of another statement, which `is_substitute` accepts.
    /// `sets_ttl`: the statement does not just repeat the TTL of another write.
    /// `was_seen`: a copy of it has been removed or replaced.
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
            // Without it, a TTL that it has overruled would apply to the next write.
            return false;
        }
        // An expired statement waits for collection, since its pieces may still be on their way.
        let is_idle = was_seen && pieces.is_empty() && !lifetime.has_expired(self.store.now());
        let follows_own = |piece: &Piece| precedes(self.name_of(*piece), own.dot);
        // The pieces would never expire at a peer that has already collected the substitute.
        let others = lifetime.statements.iter().filter(|other| other.entry != statement);
        let mut others = others.filter(|other| !may_be_collected(other.expiry, self.store.now()));
        let is_replaceable = others.any(|other| other.span.born <= own.span.born && is_substitute(other.expiry));
        // In types that keep one entry per write, a statement only concerns the entry before it.
        let is_unused = !self.cell.leaf.merges_entries() && self.covers.is_empty();
        is_idle || (sets_ttl && !pieces.iter().any(follows_own) && (is_unused || is_replaceable))
    }

    /// The covers that lie in no lifetime, or name only removed entries. A cover can arrive before
    /// what it names, and nothing shows whether a missing generation is gone or still to come.
    /// Those of an expired lifetime are collected with its statements.
    pub fn obsolete_covers(&self) -> impl Iterator<Item = EntryRef> + '_ {
        let is_removed =
            |dot: &Dot| dot.writer != WriterId(0) && self.store.has_seen(*dot) && !self.store.is_live(*dot);
        let covers = self.covers.iter();
        let obsolete = covers.filter(move |(_, Cover { time, dots, .. })| {
            self.lifetime_at(*time).is_none_or(|it| !it.has_expired(self.store.now()) && dots.iter().all(is_removed))
        });
        obsolete.map(|(entry, ..)| *entry)
    }

    /// The statements and covers of a lifetime.
    pub fn metadata_of<'a>(&'a self, lifetime: &'a Lifetime) -> impl Iterator<Item = EntryRef> + 'a {
        let covers = self.covers.iter().filter(|(_, cover)| lifetime.includes(cover.time));
        lifetime.statements().chain(covers.map(|(entry, ..)| *entry))
    }

    /// The pieces of a lifetime.
    pub fn pieces_of(&self, lifetime: &Lifetime) -> Vec<Piece> {
        let mut pieces = self.pieces();
        pieces.retain(|piece| self.lifetime_of(*piece).is_some_and(|own| own.span == lifetime.span));
        pieces
    }

    /// Everything that is removed with a lifetime.
    pub fn entries_of(&self, lifetime: &Lifetime) -> Vec<EntryRef> {
        self.metadata_of(lifetime).chain(self.values_of(lifetime)).collect()
    }

    /// The same without its statements and covers.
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
            // Concurrent deletions can leave baselines and repeats without a total.
            entries.extend(store.entries_of_counter(&self.cell, |writer| !store.has_total(&self.cell, writer)));
        }
        if self.cell.leaf == DataType::BCounter {
            let leases = store.leases(&self.cell.name);
            entries.extend(leases.filter(|lease| lifetime.includes(lease.taken)).map(|lease| lease.entry));
        }
        entries
    }
}
