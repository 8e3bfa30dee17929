//! Writes the TTL of a whole set, map or pair. See `store/key_lifetime.rs` for how it is stored.

use crate::error::RequestError;
use crate::ids::clock::Stamp;
use crate::ids::dot::Dot;
use crate::store::{DotBounds, KeyLifetime, KeyTtl, Store, Write};
use crate::time::Timestamp;
use crate::types::expiry::{self, TtlSpec};
use crate::values::cell::Cell;
use crate::values::payload::expiry::{COVER_DOTS_MAX, Cover, Expiry, LifetimeSpan};

/// Each writer adds an expiry entry to the key. Above this number, a write merges them into one.
const EXPIRY_ENTRIES_MAX: usize = 16;

/// Returns the deadline of a whole set, map or pair that exists.
pub fn deadline(store: &Store, key: &Cell) -> Option<Timestamp> {
    let ttl = store.key_ttl(key)?;
    ttl.deadline().or_else(|| fallback_deadline(store, key, &ttl)).filter(|_| exists(store, key, ttl.current.as_ref()))
}

/// Returns the key's last fallback deadline, if a short scan shows that all values have one.
pub(super) fn fallback_deadline(store: &Store, key: &Cell, ttl: &KeyTtl) -> Option<Timestamp> {
    let fallback = ttl.fallbacks.last().filter(|_| !store.is_large(&key.name, key.key_type))?;
    let mut dots = store.contents(key).map(|entry| store.dot(entry));
    dots.all(|dot| ttl.has_fallback_for(dot) || ttl.hidden.includes(dot)).then_some(fallback.lifetime.expiry.at)
}

/// Returns whether `key` has a visible value. Tries a value of the current lifetime first, which
/// avoids a scan of the expired ones.
fn exists(store: &Store, key: &Cell, current: Option<&KeyLifetime>) -> bool {
    let witness =
        current.map(|it| it.witness).and_then(|it| store.entries_within(it.writer, it.seq.0, it.seq.0).next());
    witness.is_some_and(|it| {
        expiry::has_value(store, store.cell_of(it), store.cell_of(it).leaf.element(store.payload(it)))
    }) || store.has_visible_key(&key.name, key.key_type)
}

/// Sets or removes the TTL of `key`, if the key exists.
pub fn expire(write: &mut Write<'_>, key: &Cell, ttl: TtlSpec, stamp: Stamp) -> Result<(), RequestError> {
    let store = write.store();
    let key_ttl = store.key_ttl(key);
    let current = key_ttl.as_ref().and_then(|it| it.current.as_ref());
    let former = current.map(|it| it.lifetime.expiry);
    if !ttl.replaces(former) || !exists(store, key, current) {
        return Ok(());
    }
    let span = expiry::conditional_span(store, (key, &[]), current.map(|it| &it.lifetime));
    former.into_iter().for_each(|former| write.note_replaced_ttl(former.stamp));
    replace_metadata(write, key, ttl.expiry_after(former, stamp), span)
}

/// Runs `apply`, a write to the items of `key`, and makes its entries expire with the key. Removes
/// the key's TTL if the key becomes empty. `is_removal` means that `apply` writes no value.
pub fn write_contents(
    write: &mut Write<'_>,
    key: &Cell,
    is_removal: bool,
    stamp: Stamp,
    apply: impl FnOnce(&mut Write<'_>) -> Result<(), RequestError>,
) -> Result<(), RequestError> {
    let Some(ttl) = write.store().key_ttl(key) else { return apply(write) };
    let (store, mut current) = (write.store(), ttl.current.as_ref());
    let metadata: Vec<Dot> = current.iter().flat_map(|it| it.metadata()).map(|it| store.dot(it)).collect();
    let deadlines: Vec<Dot> =
        current.iter().flat_map(|it| it.lifetime.expiry_entries()).map(|it| store.dot(it)).collect();
    // A key that looks empty may have values that are still in transit, and those need the TTL. A
    // removal ends it regardless, or they would bring it back for the key's next values.
    let has_all = current.is_some_and(|it| it.bounds.dots().all(|dot| store.has_all_up_to(dot)));
    if has_all && !exists(store, key, current) {
        // Every item has reached its own deadline, so this write creates the key again.
        metadata.iter().for_each(|dot| write.drop_dot(*dot));
        current = None;
    }
    let made = write.created_dots();
    apply(write)?;
    drop_ttls_of_replaced_items(write, &ttl.hidden, key);
    if is_removal || write.created_dots() == made {
        if current.is_some() {
            // A full store must not reject a removal. The key then loses its TTL.
            _ = keep_ttl(write, key, &ttl, None);
        }
        if (is_removal || has_all) && write.store().key_ttl(key).is_none_or(|it| it.current.is_none()) {
            metadata.iter().for_each(|dot| write.drop_dot(*dot));
        }
        return Ok(());
    }
    let unbounded = (!ttl.ended.is_empty()).then(|| expiry::unbounded(stamp));
    let Some(expiry) = current.map(|it| it.lifetime.expiry).or(unbounded) else { return Ok(()) };
    let (span, writer) =
        (expiry::conditional_span(write.store(), (key, &[]), current.map(|it| &it.lifetime)), write.writer());
    deadlines.iter().filter(|dot| dot.writer == writer).for_each(|dot| write.drop_dot(*dot));
    write.put(&key.expiry(), &expiry.conditional_payload(span, key.leaf, &[]))?;
    if deadlines.len() > EXPIRY_ENTRIES_MAX { replace_metadata(write, key, expiry, span) } else { Ok(()) }
}

/// Keeps the TTL that `key` had `before`, if this write has removed the last values that it was set
/// on while others remain. `sum` is the total that folding has moved the removed amounts to.
pub(super) fn keep_ttl(
    write: &mut Write<'_>,
    key: &Cell,
    before: &KeyTtl,
    sum: Option<Dot>,
) -> Result<(), RequestError> {
    let (store, Some(KeyLifetime { lifetime, bounds, .. })) = (write.store(), &before.current) else { return Ok(()) };
    let expiry = store.key_ttl(key).and_then(|it| Some(it.current.as_ref()?.lifetime.expiry));
    if expiry == Some(lifetime.expiry) && store.orphaned_ttl(&(key.clone(), Vec::new())).is_empty() {
        return Ok(());
    }
    let remaining = || {
        let value = store.find_bounded(key, bounds, &before.hidden, &mut DotBounds::default())?;
        bounds.dots().find(|bound| bound.writer == value.writer)
    };
    let dots = sum.filter(|dot| !before.hidden.includes(*dot)).or_else(remaining).into_iter().collect();
    let cover = Cover { time: lifetime.start_of_ttl(), review_at: lifetime.expiry.at, is_weak: false, dots };
    expiry::put_cover(write, (key, &[]), &cover)
}

/// Removes the per-item TTLs of items that expired with `key` and that this write has overwritten.
/// The key's expired TTL hides those TTLs only while an expired value remains in the key. After
/// that, they would reappear and apply to the new values.
fn drop_ttls_of_replaced_items(write: &mut Write<'_>, hidden: &DotBounds, key: &Cell) {
    if hidden.is_empty() {
        return;
    }
    let (store, mut stale) = (write.store(), Vec::new());
    for (dot, cell, element) in write.dropped_values() {
        if hidden.includes(dot) && cell.key_type == key.key_type && cell.name == key.name {
            let mut entries = store.entries_of_item(&(cell.clone(), element.to_vec()));
            entries.retain(|entry| hidden.includes(store.dot(*entry)));
            if !entries.iter().any(|entry| store.cell_of(*entry).has_value()) {
                stale.extend(entries);
            }
        }
    }
    write.drop_entries(stale);
}

/// Replaces the expiry entries of the key's current lifetime with a single one. Also writes covers,
/// which make the key's existing values expire with that lifetime.
fn replace_metadata(write: &mut Write<'_>, key: &Cell, expiry: Expiry, span: LifetimeSpan) -> Result<(), RequestError> {
    let store = write.store();
    let ttl = store.key_ttl(key);
    let current = ttl.as_ref().and_then(|it| it.current.as_ref());
    // Scanning the key shows which writers have no entries left and can be omitted from the covers.
    // Renewing the TTL of a large key skips the scan and reuses the existing bounds.
    let scans = current.is_none() || !store.is_large(&key.name, key.key_type);
    let may_be_needed = |dot: &Dot| !store.has_all_up_to(*dot) || (!scans && store.live(dot.writer).next().is_some());
    let mut needed: DotBounds = current.iter().flat_map(|it| it.bounds.dots()).filter(may_be_needed).collect();
    if scans {
        let dots = store.contents(key).map(|entry| store.dot(entry));
        needed.extend(dots.filter(|dot| ttl.as_ref().is_none_or(|it| !it.hidden.includes(*dot))));
    }
    let mut missing: Vec<Dot> = needed.dots().collect();
    let mut replaced: Vec<_> = current.iter().flat_map(|it| it.lifetime.expiry_entries()).collect();
    for (entry, cover) in current.iter().flat_map(|it| &it.covers) {
        let count = missing.len();
        let stays_valid = cover.time == span.born || (cover.is_weak && cover.time <= span.written);
        if needed.dots().len() > COVER_DOTS_MAX && stays_valid {
            let covered: DotBounds = cover.dots.iter().copied().collect();
            missing.retain(|dot| !covered.includes(*dot));
        }
        if missing.len() == count {
            replaced.push(*entry);
        }
    }
    if current.is_none() {
        // Keep the write within one frame. Corrective writes cover the other writers right away.
        missing.truncate(COVER_DOTS_MAX);
    }
    write.drop_entries(replaced);
    for dots in missing.chunks(COVER_DOTS_MAX) {
        let cover = Cover { time: span.born, review_at: expiry.at, is_weak: false, dots: dots.to_vec() };
        expiry::put_cover(write, (key, &[]), &cover)?;
    }
    Ok(write.put(&key.expiry(), &expiry.conditional_payload(span, key.leaf, &[]))?)
}

/// Assigns the entries up to `dots`, which were written without knowledge of the key's TTL, to the
/// lifetime that includes `time`. Skips those that have been assigned to a lifetime meanwhile.
///
/// If the TTL turns out to have been shortened to before `time`, the cover has no effect. The
/// entries may have been written after that deadline.
pub fn cover(write: &mut Write<'_>, key: &Cell, time: Timestamp, dots: &[Dot]) -> Result<(), RequestError> {
    let Some(ttl) = write.store().key_ttl(key) else { return Ok(()) };
    let Some(lifetime) = ttl.lifetimes().map(|it| &it.lifetime).find(|it| it.includes(time)) else { return Ok(()) };
    let dots = dots.iter().copied().filter(|dot| !ttl.covers(*dot)).collect();
    let cover = Cover { time, review_at: lifetime.expiry.at, is_weak: true, dots };
    expiry::put_cover(write, (key, &[]), &cover)
}

/// Returns another cell in which to increment a counter field, if the writer's total in `cell` has
/// expired with the key or has a fallback deadline. The writer then counts from zero, and the
/// former total stays intact.
pub fn counter_cell(write: &Write<'_>, cell: &Cell) -> Option<Cell> {
    let store = write.store();
    let ttl = store.key_ttl(cell).filter(|ttl| !ttl.ended.is_empty() || !ttl.fallbacks.is_empty())?;
    let is_closed = |dot| ttl.hidden.includes(dot) || ttl.has_fallback_for(dot);
    let is_hidden = |found| store.entry_of_writer(found, write.writer()).map(|own| is_closed(store.dot(own)));
    is_hidden(store.find(cell)?).filter(|is_hidden| *is_hidden)?;
    let (newest, found) = store.generations(cell).last()?;
    let is_usable = is_hidden(found) != Some(true) && cell.generation == 0;
    Some(if is_usable { newest.clone() } else { cell.in_generation(store.now().0.max(newest.generation + 1)) })
}
