//! Writes to items that have a TTL. `store/lifetime.rs` describes how TTLs are represented.
//!
//! Every write to such an item also writes an *expiry entry*, which holds the deadline and replaces
//! the entries that held the item's current deadline. A value therefore never reaches another
//! replica without its deadline.

use std::collections::BTreeSet;

use crate::error::RequestError;
use crate::ids::clock::Stamp;
use crate::store::{EntryRef, ItemKey, ItemPiece, Lifetime, Store, TtlFormat, TtlItem, Write};
use crate::time::Timestamp;
use crate::types::register;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::{Cover, Expiry, LifetimeSpan, TIME_END, target};

/// An item that repeatedly expires and is written again accumulates expired versions until garbage
/// collection. Writes keep this many of the oldest and of the newest versions and drop the rest,
/// which bounds memory use for very short TTLs and during long outages.
const KEPT_LIFETIMES: usize = 16;
/// Maximum number of deadline entries per item while a bootstrapping replica does not yet know
/// whether some members need the older TTL encoding.
const PLAIN_EXPIRY_ENTRIES_MAX: usize = 64;
/// The older TTL encoding dates a write at the time of its TTL, so a deadline in between would
/// expire it. Such a replica therefore defers a write under a TTL that is older than this.
const PLAIN_INHERITANCE_MAX_MS: u64 = 1_000;

/// The expiry that a write requests with `expires_in` or `expires_at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlSpec {
    /// Expires this many milliseconds after the write.
    In(u64),
    /// Expires at this absolute time.
    At(Timestamp),
    /// Never expires. Removes any earlier TTL.
    Never,
    /// Like `In`, but keeps an existing TTL.
    InIfNone(u64),
    /// Like `At`, but keeps an existing TTL.
    AtIfNone(Timestamp),
}

/// How long the removal of a TTL is remembered. It must exceed the longest time that a replica can
/// be offline, since that replica may resend the old deadline.
const TTL_REMOVAL_RETENTION_MS: u64 = 8 * 24 * 3_600_000;

impl TtlSpec {
    /// Converts a relative TTL into an absolute deadline, so that applying the operation later does
    /// not extend it. Rejects deadlines that are in the past or out of range.
    pub fn resolve(self, now: Timestamp) -> Result<Self, RequestError> {
        match self {
            Self::In(ms) => Ok(Self::At(now.plus_ms(ms))),
            Self::InIfNone(ms) => Ok(Self::AtIfNone(now.plus_ms(ms))),
            Self::At(at) | Self::AtIfNone(at) if at <= now => Err(RequestError::BadValue(format!(
                "expires_at is over: it takes milliseconds since 1970 and must be later than the current time, {}",
                now.0
            ))),
            Self::At(at) | Self::AtIfNone(at) if at.0 >= TIME_END => {
                Err(RequestError::BadValue("expires_at is too far in the future".into()))
            }
            Self::At(_) | Self::AtIfNone(_) | Self::Never => Ok(self),
        }
    }

    /// Returns whether the request had `ttl_if_none`.
    pub fn is_if_none(self) -> bool {
        matches!(self, Self::InIfNone(_) | Self::AtIfNone(_))
    }

    /// Returns whether this TTL takes effect where `former` is in force.
    pub(super) fn replaces(self, former: Option<Expiry>) -> bool {
        !self.is_if_none() || former.is_none_or(|it| it.is_lifted)
    }

    /// Returns the deadline to store in place of `former`.
    ///
    /// The highest stamp wins among concurrent TTLs. With `ttl_if_none`, the stamp lies below all
    /// real ones and falls over time, so that the TTL loses to any that it did not know of, except
    /// to a later one of its kind. It only has to outrank a TTL removal that it replaces.
    pub(super) fn expiry_after(self, former: Option<Expiry>, stamp: Stamp) -> Expiry {
        let lowest = former.map_or(1, |it| it.stamp.0.saturating_add(1));
        let yielding = Stamp(TIME_END.saturating_sub(stamp.time().0).max(lowest));
        Expiry { stamp: if self.is_if_none() { yielding } else { stamp }, ..self.expiry(stamp) }
    }

    fn expiry(self, stamp: Stamp) -> Expiry {
        let (at, is_lifted) = match self {
            Self::In(ms) | Self::InIfNone(ms) => (stamp.time().plus_ms(ms), false),
            Self::At(at) | Self::AtIfNone(at) => (at, false),
            Self::Never => (stamp.time().plus_ms(TTL_REMOVAL_RETENTION_MS), true),
        };
        Expiry { stamp, at, is_lifted }
    }
}

/// Returns whether any item in `cell` has an expiry entry.
pub fn has_expiry_entries(store: &Store, cell: &Cell) -> bool {
    store.has_ttls() && store.find(&cell.expiry()).is_some()
}

/// Returns an item's own deadline, or `None` if it is missing, expired or has no TTL. `element` is
/// empty except for sets.
pub fn item_deadline(store: &Store, cell: &Cell, element: &[u8]) -> Option<Timestamp> {
    if !has_expiry_entries(store, cell) {
        return None;
    }
    if let Some(sole) = store.sole_ttl(cell) {
        return Some(sole.expiry.at);
    }
    let item = store.item(cell, element);
    deadline_of(store, &item, (cell, element)).or_else(|| fallback_deadline(store, &item, cell))
}

/// Returns the fallback deadline of the value that a read shows.
fn fallback_deadline(store: &Store, item: &TtlItem<'_>, cell: &Cell) -> Option<Timestamp> {
    item.fallbacks().next()?;
    match cell.leaf {
        DataType::LwwRegister => item.fallback_of(ItemPiece::Entry(register::last_write(store, store.find(cell)?)?)),
        _ => item.fallback_deadline(),
    }
}

fn deadline_of(store: &Store, item: &TtlItem<'_>, (cell, element): (&Cell, &[u8])) -> Option<Timestamp> {
    let expiry = current_expiry(store, item, cell)?;
    (!expiry.is_lifted && has_value(store, cell, element)).then_some(expiry.at)
}

/// Returns whether an item has an entry that has not expired.
pub(super) fn has_value(store: &Store, cell: &Cell, element: &[u8]) -> bool {
    store.find_value(cell).is_some_and(|found| match cell.leaf.is_set() {
        true => store.visible_of_element(found, element).next().is_some(),
        false => store.is_visible(found),
    })
}

/// Returns the TTL, or the removal of a TTL, that is in force for an item.
pub(super) fn current_expiry(store: &Store, item: &TtlItem<'_>, cell: &Cell) -> Option<Expiry> {
    governing_lifetime(store, item, cell).map(|lifetime| lifetime.expiry)
}

/// Returns the span to store with a write to an item or a whole key. The write continues the
/// `current` lifetime, or starts a new one if there is none.
pub(super) fn span_of_write(
    store: &Store,
    (cell, element): (&Cell, &[u8]),
    current: Option<&Lifetime>,
) -> LifetimeSpan {
    if let Some(current) = current {
        return LifetimeSpan { born: current.start_to_continue(), written: current.span.written.max(store.now()) };
    }
    // Tombstones identify a lifetime by its start, so it must differ from that of a deleted one.
    let mut born = store.now();
    while store.has_seen_deleted(cell, element, born) {
        born = born.plus_ms(1);
    }
    LifetimeSpan { born, written: born }
}

/// Like [`span_of_write`], for a conditional expiry entry. One that continues a lifetime never
/// looks like its first TTL, even on a slower clock.
pub(super) fn conditional_span(store: &Store, item: (&Cell, &[u8]), current: Option<&Lifetime>) -> LifetimeSpan {
    let span = span_of_write(store, item, current);
    LifetimeSpan { written: span.written.max(span.born.plus_ms(current.is_some().into())), ..span }
}

/// Returns the TTL that records a write after a deadline. It means "never expires" and has
/// timestamp 0, so that a TTL extension still in flight overrides it.
pub(super) fn unbounded(stamp: Stamp) -> Expiry {
    Expiry { stamp: Stamp(0), ..TtlSpec::Never.expiry(stamp) }
}

/// Returns the period, from first write to deadline, that determines when an item expires. For a
/// write-once register, this is the period in which the winning value was written.
fn governing_lifetime<'i>(store: &Store, item: &'i TtlItem<'_>, cell: &Cell) -> Option<&'i Lifetime> {
    match cell.leaf {
        DataType::IVar => item.lifetime_of(ItemPiece::Entry(register::winning_claim(store, store.find(cell)?)?)),
        _ => item.current(),
    }
}

/// Writes to an item that has or is being given a TTL, and updates the entry that holds its
/// deadline. `apply` must write the value to the cell passed to it, because a counter moves to a
/// new cell each time it restarts after expiring. Its flag is whether `ttl` takes effect.
pub fn write_item(
    write: &mut Write<'_>,
    (cell, element): (&Cell, &[u8]),
    ttl: Option<TtlSpec>,
    stamp: Stamp,
    apply: impl FnOnce(&mut Write<'_>, &Cell, bool) -> Result<(), RequestError>,
) -> Result<(), RequestError> {
    let store = write.store();
    if ttl.is_none_or(TtlSpec::is_if_none)
        && let Some(sole) = store.sole_ttl(cell)
    {
        return write.continue_ttl(cell, sole, |write, cell| apply(write, cell, false));
    }
    let (item, now) = (store.item(cell, element), store.now());
    let ttl = ttl.filter(|ttl| !ttl.is_if_none() || deadline_of(store, &item, (cell, element)).is_none());
    let has_spans = store.ttl_format == TtlFormat::Generations || item.has_spans();
    let current = item.current().map(|lifetime| (lifetime.span, lifetime.expiry));
    let span = span_of_write(store, (cell, element), item.current());
    let conditional: Vec<_> = item.current().into_iter().flat_map(Lifetime::conditional_dots).collect();
    // For types whose value combines several entries, such as counters, keep the expired entries: a
    // peer may have extended their TTL, and they would then count again.
    let keeps_expired = has_spans && cell.leaf.merges_entries();
    // If expired entries are kept, even a write without a TTL needs an expiry entry, to record that
    // the write came after the deadline.
    let unbounded = (keeps_expired && !item.lifetimes().is_empty()).then(|| unbounded(stamp));
    let former = current.map(|(_, expiry)| expiry);
    // The older encoding derives the time of the write from the stamp, so it needs the real one.
    let requested = ttl.map(|ttl| if has_spans { ttl.expiry_after(former, stamp) } else { ttl.expiry(stamp) });
    let expiry = requested.or(former).or(unbounded);
    if store.ttl_format == TtlFormat::Undecided
        && !has_spans
        && expiry.is_some_and(|it| now.since_ms(it.stamp.time()) > PLAIN_INHERITANCE_MAX_MS)
    {
        return Err(RequestError::NotYet);
    }
    let has_generation = has_spans && cell.leaf.is_counter() && expiry.is_some();
    let reservation = requested.filter(|_| has_generation).and_then(|ttl| item.reserve_generation(ttl, span));
    let generation = match &reservation {
        Some(cover) => cover.time.0,
        None if has_generation => item.reserved_generation().unwrap_or_else(|| generation(&item, span)),
        None => 0,
    };
    let superseded = superseded(write, &item, cell, has_spans)?;
    let follows_deadline = has_spans && !item.lifetimes().is_empty();

    let made = write.created_dots();
    if let (Some(_), Some((_, replaced))) = (ttl, current) {
        write.note_replaced_ttl(replaced.stamp);
    }
    write.drop_entries(superseded);
    apply(write, &cell.in_generation(generation), ttl.is_some())?;
    match expiry {
        _ if ttl.is_none() && write.created_dots() == made => Ok(()),
        Some(expiry) => {
            write_expiry_entry(write, (cell, element), expiry, has_spans.then_some(span))?;
            reservation.iter().try_for_each(|cover| put_cover(write, (cell, element), cover))?;
            if !conditional.is_empty() {
                // Overwriting the value made these entries void, so they were not replaced above.
                conditional.into_iter().for_each(|dot| write.drop_dot(dot));
                write.drop_entries(write.store().item(cell, element).obsolete_covers().collect::<Vec<_>>());
            }
            Ok(())
        }
        None if follows_deadline => record_write_time(write, (cell, element)),
        None => Ok(()),
    }
}

/// Records the time of a write without a TTL to an item that had expired. Otherwise a peer with a
/// slower clock could treat the write as made before the deadline, and expire it.
fn record_write_time(write: &mut Write<'_>, (cell, element): (&Cell, &[u8])) -> Result<(), RequestError> {
    let (item, now) = (write.store().item(cell, element), write.store().now());
    let (dots, replaced) = (item.uncovered(), item.obsolete_covers().collect::<Vec<_>>());
    write.drop_entries(replaced);
    put_cover(write, (cell, element), &Cover::marker(now, dots))
}

/// Returns the `generation` of the cell to increment. A counter moves to a new cell, identified by
/// its creation time, each time it restarts after expiring. Picks the oldest unexpired cell, or
/// starts a new one.
fn generation(item: &TtlItem<'_>, span: LifetimeSpan) -> u64 {
    let mut pieces = item.current().into_iter().flat_map(|lifetime| item.pieces_of(lifetime));
    let oldest = pieces.find_map(|piece| match piece {
        ItemPiece::Generation(born) if born >= span.born.0 => Some(born),
        ItemPiece::Generation(_) | ItemPiece::Entry(_) => None,
    });
    oldest.unwrap_or(span.written.0.max(1))
}

/// Returns the expired entries that a write to this item removes. Deadlines in the newer TTL
/// encoding (`has_spans`) are normally left to garbage collection, because values still in flight
/// may need them to determine when to expire.
fn superseded(
    write: &Write<'_>,
    item: &TtlItem<'_>,
    cell: &Cell,
    has_spans: bool,
) -> Result<Vec<EntryRef>, RequestError> {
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
        // Defer the write: a peer may have extended the TTL, so the expired entries may count
        // again. Only the newer TTL encoding can keep them, and this replica does not know yet
        // whether the cluster supports it.
        return Err(RequestError::NotYet);
    }
    if overwrites {
        entries.extend(expired.iter().flat_map(|lifetime| item.values_of(lifetime)));
        entries.extend(item.values_past_fallback(store.now()));
        entries.sort_unstable_by_key(|entry| store.dot(*entry));
        entries.dedup();
    }
    Ok(entries)
}

/// Writes an item's deadline, replacing the entries that hold its current one. Values that took
/// their deadline from the replaced entries are listed in an extra metadata entry, so that they
/// still expire.
fn write_expiry_entry(
    write: &mut Write<'_>,
    (cell, element): (&Cell, &[u8]),
    expiry: Expiry,
    span: Option<LifetimeSpan>,
) -> Result<(), RequestError> {
    let item = write.store().item(cell, element);
    if item.pieces().into_iter().all(|piece| item.has_expired(piece)) {
        // There is no live value to expire, for example after an increment of 0 on a missing
        // counter.
        return Ok(());
    }
    // Replacing another write's expiry entry would leave that write's value without a deadline. A
    // `Cover` normally assigns it the new one, but older replicas cannot decode covers. Until the
    // peers' versions are known, replace only entries with the same writer and deadline.
    let store = write.store();
    let lacks_covers = span.is_none() && store.ttl_format == TtlFormat::Undecided && cell.leaf.merges_entries();
    let is_repeated = |entry: &EntryRef| {
        store.dot(*entry).writer == write.writer() && Expiry::of_payload(store.payload(*entry)) == expiry
    };
    let expiry_entries = item.current().into_iter().flat_map(Lifetime::expiry_entries);
    let (mut replaced, kept): (Vec<_>, Vec<_>) = expiry_entries.partition(|entry| !lacks_covers || is_repeated(entry));
    if kept.len() >= PLAIN_EXPIRY_ENTRIES_MAX {
        return Err(RequestError::NotYet);
    }
    replaced.extend(item.obsolete_covers());
    let payload = match span {
        Some(span) => expiry.payload_with(span, cell.leaf, element),
        None => expiry.payload(cell.leaf, element),
    };
    if let [former] = replaced[..] {
        write.replace_entry(former, &cell.expiry(), &payload)?;
    } else {
        write.drop_entries(replaced);
        write.put(&cell.expiry(), &payload)?;
    }
    let dots = write.store().item(cell, element).uncovered();
    match span {
        Some(span) => {
            put_cover(write, (cell, element), &Cover { time: span.born, review_at: expiry.at, is_weak: false, dots })
        }
        None if lacks_covers && !expiry.is_lifted && !dots.is_empty() => Err(RequestError::NotYet),
        None => Ok(()),
    }
}

/// Writes `cover`, which makes the values with the listed dots expire with the item. Does nothing
/// if the list is empty. Dots beyond the size limit are left for a later call.
pub fn put_cover(write: &mut Write<'_>, (cell, element): (&Cell, &[u8]), cover: &Cover) -> Result<(), RequestError> {
    if cover.dots.is_empty() { Ok(()) } else { Ok(write.put(&cell.expiry(), &cover.payload(cell.leaf, element))?) }
}

/// Removes an item's TTL metadata after a deletion has removed its values. Removes only metadata
/// that the client had seen, and keeps any that the remaining values need in order to expire.
pub fn remove(write: &mut Write<'_>, cell: &Cell, element: &[u8]) {
    write.drop_entries(removable(write, cell, element));
}

/// Returns the entries that [`remove`] removes.
pub fn removable(write: &Write<'_>, cell: &Cell, element: &[u8]) -> Vec<EntryRef> {
    let (store, target) = (write.store(), target(cell.leaf, element));
    if !has_expiry_entries(store, cell) || cell.is_whole_collection(element) {
        return Vec::new();
    }
    let (item, is_observed) = (store.item(cell, element), |entry: &EntryRef| write.may_remove(*entry));
    let mut needed: Vec<EntryRef> = item.void_metadata(store.now()).collect();
    for lifetime in item.lifetimes() {
        // An expired value may have been overwritten on this replica but still exist at a peer.
        // Keep the value's deadline, so that the peer still treats the value as expired.
        let may_be_overwritten = !cell.leaf.merges_entries() && item.has_spans() && lifetime.has_expired(store.now());
        if may_be_overwritten || lifetime.may_be_half_collected(store.now()) {
            needed.extend(item.metadata_of(lifetime));
        } else if write.observed().is_some() && !item.pieces_of(lifetime).is_empty() {
            let has_later_expiry_entry = !lifetime.expiry_entries().all(|entry| is_observed(&entry));
            let is_replaced =
                |entry: &EntryRef| has_later_expiry_entry && lifetime.expiry_entries().any(|it| it == *entry);
            needed.extend(item.metadata_of(lifetime).filter(|entry| !is_replaced(entry)));
        }
    }
    let all = store.find(&cell.expiry()).into_iter().flat_map(|found| store.entries_of_element(found, &target));
    all.filter(|entry| is_observed(entry) && !needed.contains(entry)).collect()
}

/// Applies `remove` to each value or set element whose TTL metadata is stored in `expiry_cell`.
pub fn remove_all(write: &mut Write<'_>, expiry_cell: &Cell) {
    let store = write.store();
    let entries = store.find(expiry_cell).into_iter().flat_map(|found| store.entries(found));
    let items: BTreeSet<ItemKey> = entries.map(|entry| store.item_key(entry)).collect();
    // Go in reverse order, because removing from the end of the cell's index is cheapest.
    items.iter().rev().for_each(|(cell, element)| remove(write, cell, element));
}

/// Entries that were written without knowledge of their item's TTL, and must be made to expire with
/// the item.
#[derive(Debug)]
pub struct Uncovered(Cover);

impl Uncovered {
    /// Returns the entries of an item that were written without knowledge of its TTL, if there are
    /// any and the deadline has not passed.
    pub fn find(store: &Store, item: &TtlItem<'_>, cell: &Cell) -> Option<Self> {
        let lifetime = governing_lifetime(store, item, cell).filter(|lifetime| !lifetime.expiry.is_lifted)?;
        let (time, review_at, mut dots) = (lifetime.span.born.max(store.now()), lifetime.expiry.at, item.uncovered());
        dots.retain(|dot| item.needs_weak_cover(*dot, lifetime));
        // These entries may already have expired under an earlier deadline that this replica has
        // not received yet. Set `is_weak`, so that such a deadline takes precedence.
        (!dots.is_empty()).then_some(Self(Cover { time, review_at, is_weak: true, dots }))
    }

    /// Writes a metadata entry that makes these entries expire with the item. Skips entries that
    /// have received a TTL since the call to `find`.
    pub fn cover(&self, write: &mut Write<'_>, (cell, element): &ItemKey) -> Result<(), RequestError> {
        let item = write.store().item(cell, element);
        let mut dots = item.lifetime_at(self.0.time).map(|_| item.uncovered()).unwrap_or_default();
        dots.retain(|dot| self.0.dots.contains(dot));
        put_cover(write, (cell, element), &Cover { dots, ..self.0 })
    }
}

#[cfg(test)]
mod tests;
