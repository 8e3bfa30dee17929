//! The `expire` operation on items, which changes their TTL without writing a value.
//!
//! It writes a cover that lists the item's values, and a conditional expiry entry, which is void
//! once those values are gone. A concurrent deletion therefore wins, and the TTL does not apply to
//! an item that is created again. `key_expiry.rs` handles whole sets, maps and pairs.

use std::rc::Rc;

use crate::error::{BatchLimit, RequestError};
use crate::ids::clock::Stamp;
use crate::ids::dot::Dot;
use crate::store::Write;
use crate::types::expiry::{self, TtlSpec};
use crate::types::{check_work, set, subtree};
use crate::values::cell::Cell;
use crate::values::payload::as_text;
use crate::values::payload::expiry::{COVER_DOTS_MAX, Cover};

/// Sets the TTL of every item in the named fields of the map at `at.path`, or in all its fields.
pub fn fields(
    write: &mut Write<'_>,
    at: &Cell,
    names: Option<&[String]>,
    ttl: TtlSpec,
    stamp: Stamp,
) -> Result<(), RequestError> {
    let path_of = |name: &String| at.path.iter().cloned().chain([Rc::from(name.as_str())]).collect();
    let paths: Vec<Vec<Rc<str>>> =
        names.map_or_else(|| vec![at.path.clone()], |names| names.iter().map(path_of).collect());
    for path in paths {
        check_work(write.store())?;
        let cells = subtree::leaves(subtree::under(write.store(), &at.name, at.key_type, path));
        // A field of another type with the same name as the nested map is not a part of it.
        let cells: Vec<Cell> = cells.filter(|(it, _)| it.path.len() > at.path.len()).map(|(it, _)| it.base()).collect();
        cells.iter().try_for_each(|cell| leaf(write, cell, None, ttl, stamp))?;
    }
    Ok(())
}

/// Sets the TTL of the value in `cell`. For a set, sets that of the given elements, or of all.
pub fn leaf(
    write: &mut Write<'_>,
    cell: &Cell,
    elements: Option<&[String]>,
    ttl: TtlSpec,
    stamp: Stamp,
) -> Result<(), RequestError> {
    if !cell.leaf.is_set() {
        return item(write, cell, &[], ttl, stamp);
    }
    let store = write.store();
    let Some(found) = store.find(cell) else { return Ok(()) };
    let present: Vec<String> = match elements {
        Some(elements) => elements.iter().filter(|it| set::has(store, found, cell.leaf, it)).cloned().collect(),
        None => set::elements(store, found, &[]).map(|element| as_text(element).to_owned()).collect(),
    };
    present.iter().try_for_each(|element| item(write, cell, element.as_bytes(), ttl, stamp))
}

fn item(write: &mut Write<'_>, cell: &Cell, element: &[u8], ttl: TtlSpec, stamp: Stamp) -> Result<(), RequestError> {
    if let Some(limit) = write.exceeded_bytes() {
        return Err(RequestError::BatchTooLarge(BatchLimit::Frame(limit)));
    }
    let store = write.store();
    let item = store.item(cell, element);
    let former = expiry::current_expiry(store, &item, cell);
    let mut dots: Vec<Dot> = item.uncovered();
    dots.extend(item.running().flat_map(|it| item.pieces_of(it)).map(|piece| item.dot_of(piece)));
    if dots.is_empty() || !ttl.replaces(former) {
        return Ok(());
    }
    // Corrective writes cover the rest. List the newest writers, since folding keeps their totals.
    dots.sort_unstable_by_key(|dot| std::cmp::Reverse(dot.writer.rank()));
    dots.truncate(COVER_DOTS_MAX);
    let (span, expiry) =
        (expiry::conditional_span(store, (cell, element), item.current()), ttl.expiry_after(former, stamp));
    let replaced = item.metadata_replaced_by(&dots);
    former.into_iter().for_each(|former| write.note_replaced_ttl(former.stamp));
    write.drop_entries(replaced);
    expiry::put_cover(write, (cell, element), &Cover { time: span.born, review_at: expiry.at, is_weak: false, dots })?;
    Ok(write.put(&cell.expiry(), &expiry.conditional_payload(span, cell.leaf, element))?)
}

#[cfg(test)]
mod tests;
