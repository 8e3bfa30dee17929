//! Writes to items with a TTL. `store/lifetime.rs` describes the representation.
//!
//! Every write to such an item ends with a statement of its deadline, which replaces the earlier
//! ones of the same lifetime. So the value never reaches another replica without its deadline.

use std::collections::BTreeSet;

use crate::ids::clock::Stamp;
use crate::refusal::Refusal;
use crate::store::{EntryRef, Item, ItemKey, ItemPiece, Lifetime, Store, TtlFormat, Write};
use crate::time::Timestamp;
use crate::types::register;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::{Cover, Expiry, Span, TIME_END, target};

/// How many expired lifetimes an item keeps at each end while it waits for garbage collection.
/// This bounds the cost of an item with a very short TTL, and of a long outage.
const KEPT_LIFETIMES: usize = 16;
/// How many statements an item may collect while the TTL format is undecided.
const PLAIN_STATEMENTS_MAX: usize = 64;

/// What a write says of the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lasting {
    /// So many milliseconds from now on.
    For(u64),
    /// Until then.
    Until(Timestamp),
    /// For ever, whatever was said before.
    ForEver,
}

/// How long it is remembered that something does not end any more: longer than any replica may have been away that repeats what was
/// said before.
const LIFTED_MS: u64 = 8 * 24 * 3_600_000;

impl Lasting {
    /// The same from this time on: an operation that is applied later must not last longer.
    pub fn from(self, now: Timestamp) -> Result<Self, Refusal> {
        match self {
            Self::For(ms) => Ok(Self::Until(now.plus_ms(ms))),
            Self::Until(at) if at <= now => Err(Refusal::BadValue(format!(
                "expires_at is over: it takes milliseconds since 1970, and the current time is {}",
                now.0
            ))),
            Self::Until(at) if at.0 >= TIME_END => Err(Refusal::BadValue("expires_at is too far in the future".into())),
            Self::Until(_) | Self::ForEver => Ok(self),
        }
    }

    fn expiry(self, stamp: Stamp) -> Expiry {
        let (at, is_lifted) = match self {
            Self::For(ms) => (stamp.time().plus_ms(ms), false),
            Self::Until(at) => (at, false),
            Self::ForEver => (stamp.time().plus_ms(LIFTED_MS), true),
        };
        Expiry { stamp, at, is_lifted }
    }
}

/// Whether any item in this cell has a TTL.
pub fn has_statements(store: &Store, cell: &Cell) -> bool {
    store.has_ttls() && store.find(&cell.expiry()).is_some()
}

/// The deadline of a value that is not a set, if it exists and has one. It is always in the future.
pub fn deadline(store: &Store, cell: &Cell) -> Option<Timestamp> {
    let item = store.item(cell, &[]);
    let lifetime = governing(store, &item, cell).filter(|lifetime| !lifetime.expiry.is_lifted)?;
    store.find_value(cell).filter(|found| store.is_visible(*found)).map(|_| lifetime.expiry.at)
}

/// The lifetime of the value that an item reads as.
fn governing<'i>(store: &Store, item: &'i Item<'_>, cell: &Cell) -> Option<&'i Lifetime> {
    match cell.leaf {
        DataType::IVar => item.lifetime_of(ItemPiece::Entry(register::winning_claim(store, store.find(cell)?)?)),
        _ => item.current(),
    }
}

/// Writes to an item that has a TTL or gets one. `apply` makes the change in the cell that it is
/// given, which for a counter is that of the current generation.
pub fn write_item(
    write: &mut Write<'_>,
    (cell, element): (&Cell, &[u8]),
    ttl: Option<Lasting>,
    stamp: Stamp,
    apply: impl FnOnce(&mut Write<'_>, &Cell) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let store = write.store();
    let (item, now) = (store.item(cell, element), store.now());
    let has_spans = store.ttl_format == TtlFormat::Generations || item.has_spans();
    let current = item.current().map(|lifetime| (lifetime.span, lifetime.expiry));
    let span =
        current.map_or(Span { born: now, written: now }, |(span, _)| Span { written: span.written.max(now), ..span });
    // Expired entries that the write would not replace must stay, in case the TTL was extended.
    let keeps_expired = has_spans && cell.leaf.merges_entries();
    // A new generation without a TTL still needs a statement, to record that it began after the
    // deadline. With the least stamp it yields to an extension that is still on its way.
    let unbounded = (keeps_expired && !item.lifetimes().is_empty())
        .then(|| Expiry { stamp: Stamp(0), ..Lasting::ForEver.expiry(stamp) });
    let expiry = ttl.map(|ttl| ttl.expiry(stamp)).or(current.map(|(_, expiry)| expiry)).or(unbounded);
    let generation = if has_spans && cell.leaf.is_counter() && expiry.is_some() { generation(&item, span) } else { 0 };
    let superseded = superseded(write, &item, cell, has_spans)?;
    let follows_deadline = has_spans && !item.lifetimes().is_empty();

    let made = write.made();
    if let (Some(_), Some((_, replaced))) = (ttl, current) {
        write.note_replaced_ttl(replaced.stamp);
    }
    write.drop_entries(superseded);
    apply(write, &cell.in_generation(generation))?;
    match expiry {
        _ if ttl.is_none() && write.made() == made => Ok(()),
        Some(expiry) => state(write, (cell, element), expiry, has_spans.then_some(span)),
        None if follows_deadline => record_write_time(write, (cell, element)),
        None => Ok(()),
    }
}

/// Marks a write that has no TTL and follows a deadline. This keeps a peer whose clock has not
/// reached that deadline from assigning the write to the old lifetime.
fn record_write_time(write: &mut Write<'_>, (cell, element): (&Cell, &[u8])) -> Result<(), Refusal> {
    let (item, now) = (write.store().item(cell, element), write.store().now());
    let (dots, replaced) = (item.uncovered(), item.obsolete_covers().collect::<Vec<_>>());
    write.drop_entries(replaced);
    put_cover(write, (cell, element), &Cover::marker(now, dots))
}

/// The generation in which a counter counts: the oldest of the current lifetime, or a new one.
fn generation(item: &Item<'_>, span: Span) -> u64 {
    let mut pieces = item.current().into_iter().flat_map(|lifetime| item.pieces_of(lifetime));
    let oldest = pieces.find_map(|piece| match piece {
        ItemPiece::Generation(born) if born >= span.born.0 => Some(born),
        ItemPiece::Generation(_) | ItemPiece::Entry(_) => None,
    });
    oldest.unwrap_or(span.written.0.max(1))
}

/// The entries of expired lifetimes that a write removes. Statements with spans wait for garbage
/// collection, because entries that this replica has not received may depend on them.
fn superseded(write: &Write<'_>, item: &Item<'_>, cell: &Cell, has_spans: bool) -> Result<Vec<EntryRef>, Refusal> {
    let store = write.store();
    let expired: Vec<&Lifetime> = item.lifetimes().iter().filter(|it| it.has_expired(store.now())).collect();
    let kept = if has_spans { KEPT_LIFETIMES } else { 0 };
    let dropped = expired.get(kept..expired.len().saturating_sub(kept)).unwrap_or_default();
    let overwrites = has_spans && !cell.leaf.merges_entries();
    let is_emptied =
        |it: &Lifetime| !overwrites && it.may_be_half_collected(store.now()) && item.pieces_of(it).is_empty();
    let mut entries: Vec<EntryRef> =
        dropped.iter().filter(|it| !is_emptied(it)).flat_map(|lifetime| item.entries_of(lifetime)).collect();
    if store.ttl_format == TtlFormat::Undecided && !has_spans && cell.leaf.merges_entries() && !entries.is_empty() {
        // A peer may have an extension, and this replica will soon know whether it can keep them.
        return Err(Refusal::NotYet);
    }
    if overwrites {
        entries.extend(expired.iter().flat_map(|lifetime| item.values_of(lifetime)));
        entries.sort_unstable_by_key(|entry| store.dot(*entry));
        entries.dedup();
    }
    Ok(entries)
}

/// Replaces the statements of the current lifetime, and covers the entries that relied on them.
fn state(
    write: &mut Write<'_>,
    (cell, element): (&Cell, &[u8]),
    expiry: Expiry,
    span: Option<Span>,
) -> Result<(), Refusal> {
    let item = write.store().item(cell, element);
    if item.pieces().into_iter().all(|piece| item.has_expired(piece)) {
        // An increment of 0 does not create a counter.
        return Ok(());
    }
    // Without a span, a statement cannot stand in for those with another deadline or writer.
    let store = write.store();
    let lacks_covers = span.is_none() && store.ttl_format == TtlFormat::Undecided && cell.leaf.merges_entries();
    let is_repeated = |entry: &EntryRef| {
        store.dot(*entry).writer == write.writer() && Expiry::of_payload(store.payload(*entry)) == expiry
    };
    let statements = item.current().into_iter().flat_map(Lifetime::statements);
    let (mut replaced, kept): (Vec<_>, Vec<_>) = statements.partition(|entry| !lacks_covers || is_repeated(entry));
    if kept.len() >= PLAIN_STATEMENTS_MAX {
        return Err(Refusal::NotYet);
    }
    replaced.extend(item.obsolete_covers());
    write.drop_entries(replaced);
    let payload = match span {
        Some(span) => expiry.payload_with(span, cell.leaf, element),
        None => expiry.payload(cell.leaf, element),
    };
    write.put(&cell.expiry(), &payload)?;
    let dots = write.store().item(cell, element).uncovered();
    match span {
        Some(span) => {
            put_cover(write, (cell, element), &Cover { time: span.born, review_at: expiry.at, is_weak: false, dots })
        }
        None if lacks_covers && !expiry.is_lifted && !dots.is_empty() => Err(Refusal::NotYet),
        None => Ok(()),
    }
}

/// Covers as many entries as one cover holds. A correction takes care of the rest.
fn put_cover(write: &mut Write<'_>, (cell, element): (&Cell, &[u8]), cover: &Cover) -> Result<(), Refusal> {
    if cover.dots.is_empty() { Ok(()) } else { Ok(write.put(&cell.expiry(), &cover.payload(cell.leaf, element))?) }
}

/// Removes the observed statements and covers of an item whose observed values have been removed.
/// What the remaining values need stays, or they would lose their TTL even after its deadline.
pub fn remove(write: &mut Write<'_>, cell: &Cell, element: &[u8]) {
    let (store, target) = (write.store(), target(cell.leaf, element));
    if !has_statements(store, cell) {
        return;
    }
    let (item, is_observed) = (store.item(cell, element), |entry: &EntryRef| write.may_remove(*entry));
    let mut needed = Vec::new();
    for lifetime in item.lifetimes() {
        // A peer may have missed the frame that overwrote the expired values.
        let may_be_overwritten = !cell.leaf.merges_entries() && item.has_spans() && lifetime.has_expired(store.now());
        if may_be_overwritten || lifetime.may_be_half_collected(store.now()) {
            needed.extend(item.metadata_of(lifetime));
        } else if write.observed().is_some() && !item.pieces_of(lifetime).is_empty() {
            let has_later_statement = !lifetime.statements().all(|entry| is_observed(&entry));
            let is_replaced = |entry: &EntryRef| has_later_statement && lifetime.statements().any(|it| it == *entry);
            needed.extend(item.metadata_of(lifetime).filter(|entry| !is_replaced(entry)));
        }
    }
    let all = store.find(&cell.expiry()).into_iter().flat_map(|found| store.entries_of_element(found, &target));
    let removed: Vec<EntryRef> = all.filter(|entry| is_observed(entry) && !needed.contains(entry)).collect();
    write.drop_entries(removed);
}

/// The same for all items that have entries in this expiry cell.
pub fn remove_all(write: &mut Write<'_>, statements: &Cell) {
    let store = write.store();
    let entries = store.find(statements).into_iter().flat_map(|found| store.entries(found));
    let items: BTreeSet<ItemKey> = entries.map(|entry| store.item_key(entry)).collect();
    // The last entries of an index are the cheapest to remove.
    items.iter().rev().for_each(|(cell, element)| remove(write, cell, element));
}

/// Entries that were written without knowledge of their item's TTL.
#[derive(Debug)]
pub struct Uncovered(Cover);

impl Uncovered {
    /// Finds them in an item whose deadline has not passed.
    pub fn find(store: &Store, (cell, element): &ItemKey) -> Option<Self> {
        let item = store.item(cell, element);
        let lifetime = governing(store, &item, cell).filter(|lifetime| !lifetime.expiry.is_lifted)?;
        let (time, review_at, mut dots) = (lifetime.span.born.max(store.now()), lifetime.expiry.at, item.uncovered());
        dots.retain(|dot| item.needs_weak_cover(*dot, lifetime));
        // Weak, since a statement that has expired them may be on its way.
        (!dots.is_empty()).then_some(Self(Cover { time, review_at, is_weak: true, dots }))
    }

    /// Assigns them to the lifetime, unless that has been done meanwhile.
    pub fn cover(&self, write: &mut Write<'_>, (cell, element): &ItemKey) -> Result<(), Refusal> {
        let item = write.store().item(cell, element);
        let mut dots = item.lifetime_at(self.0.time).map(|_| item.uncovered()).unwrap_or_default();
        dots.retain(|dot| self.0.dots.contains(dot));
        put_cover(write, (cell, element), &Cover { dots, ..self.0 })
    }
}

#[cfg(test)]
mod tests;
