//! Writes exported data back. Each item is deleted and written again, so restoring it twice has the
//! same result as restoring it once.

use super::expiry::{self, TtlSpec};
use super::export::{self, ExportPiece, ExportValue};
use super::operation::Operation;
pub use super::operation::Restoration;
use super::{catalog, counter, key_expiry, leaf, rights, set};
use crate::error::RequestError;
use crate::ids::clock::Stamp;
use crate::store::{Store, Write};
use crate::values::catalog::SystemCatalog;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::total;

impl Restoration {
    /// Restores the exported TTL of a whole set, map or pair, once the piece has been written.
    pub(super) fn apply_key_ttl(&self, write: &mut Write<'_>, stamp: Stamp) -> Result<(), RequestError> {
        let Self::Piece(piece @ ExportPiece { cell, key_expires_at, .. }) = self else { return Ok(()) };
        if piece.has_expired(write.store().now()) || export::key_deadline(write.store(), cell) == *key_expires_at {
            return Ok(());
        }
        let ttl = key_expires_at.map_or(TtlSpec::Never, TtlSpec::At);
        key_expiry::expire(write, &Cell::of_key(&cell.name, cell.key_type), ttl, stamp)
    }

    pub(super) fn apply(&self, write: &mut Write<'_>, name: &str, stamp: Stamp) -> Result<(), RequestError> {
        write.raise_limit_for_import();
        match self {
            Self::Piece(piece) | Self::Total(piece, _) if piece.has_expired(write.store().now()) => Ok(()),
            Self::Piece(piece) => restore(write, piece, stamp),
            Self::ElementTtls(piece) => {
                write.lift_limit();
                piece.values().iter().try_for_each(|it| write_item(write, piece, it.as_bytes(), stamp, |_, _| Ok(())))
            }
            Self::Total(piece, amount) => {
                // The first total is already committed, so the others must not fail.
                write.lift_limit();
                write_value(write, piece, stamp, |write, cell| {
                    write.note_count(cell, None);
                    Ok(write.put(cell, &total::running(cell.leaf, *amount))?)
                })
            }
            Self::Definition(catalog_kind, definition) => {
                catalog::write(write, *catalog_kind, name, Some(definition), stamp)
            }
            Self::Trigger(id, definition) => {
                catalog::write(write, SystemCatalog::Triggers, name, None, stamp)?;
                catalog::put(write, &SystemCatalog::Triggers.cell(name), *id, definition, stamp)
            }
        }
    }
}

/// Splits a counter's value into totals that each fit one writer. There are several only if
/// concurrent increments took the value beyond 64 bits.
pub fn totals(leaf: DataType, count: i128) -> impl Iterator<Item = i128> {
    let (least, most): (i128, i128) =
        if leaf == DataType::GCounter { (0, u64::MAX.into()) } else { (i64::MIN.into(), i64::MAX.into()) };
    let rest = move |rest: &i128| Some(rest - (*rest).clamp(least, most)).filter(|rest| *rest != 0);
    std::iter::successors(Some(count), rest).map(move |rest| rest.clamp(least, most))
}

/// Returns whether `piece` is a counter that differs from the one in the store.
pub fn changes_counter(store: &Store, piece: &ExportPiece) -> bool {
    let is_equal = |found| {
        export::of_value(store, found).iter().any(|it| (&it.value, it.expires_at) == (&piece.value, piece.expires_at))
    };
    piece.cell.leaf.is_counter()
        && !piece.has_expired(store.now())
        && !store.find_value(&piece.cell).is_some_and(is_equal)
}

fn restore(write: &mut Write<'_>, piece: &ExportPiece, stamp: Stamp) -> Result<(), RequestError> {
    let cell = &piece.cell;
    match &piece.value {
        _ if cell.leaf.is_set() => piece.values().iter().try_for_each(|it| restore_element(write, piece, it, stamp)),
        ExportValue::Count(_) if !changes_counter(write.store(), piece) => Ok(()),
        ExportValue::Count(count) => {
            clear(write, cell)?;
            let first = totals(cell.leaf, *count).next().expect("a counter has a total");
            let side = |amount: i128| u64::try_from(amount.max(0)).expect("a total fits 64 bits");
            // Adding nothing would not create a counter whose value is zero.
            let (up, down) = if first == 0 { (1, 1) } else { (side(first), side(-first)) };
            write_value(write, piece, stamp, |write, cell| counter::add(write, cell, up, down))
        }
        ExportValue::Single(value) => {
            clear(write, cell)?;
            let is_flag = matches!(cell.leaf, DataType::EwFlag | DataType::DwFlag);
            let operation = if is_flag { Operation::Flag(value == "true") } else { Operation::Set(value.clone()) };
            write_value(write, piece, stamp, |write, cell| leaf::apply_plain(write, cell, &operation, false, stamp))
        }
        ExportValue::Several(values) | ExportValue::Concurrent(values) => {
            if matches!(piece.value, ExportValue::Several(_)) {
                clear(write, cell)?;
            }
            write_value(write, piece, stamp, |write, cell| {
                Ok(values.iter().try_for_each(|value| write.put(cell, value.as_bytes()))?)
            })
        }
        ExportValue::Removed(_) => unreachable!("only sets record removals"),
    }
}

/// Deletes a value and its TTL, but not the fields of other types that have the same name.
fn clear(write: &mut Write<'_>, cell: &Cell) -> Result<(), RequestError> {
    if cell.leaf == DataType::BCounter {
        rights::delete(write, &cell.name)?;
    }
    let cells = write.store().generations(cell).map(|(cell, _)| cell.clone()).collect();
    leaf::remove_all(write, cells)?;
    expiry::remove(write, cell, &[]);
    Ok(())
}

fn restore_element(
    write: &mut Write<'_>,
    piece: &ExportPiece,
    element: &String,
    stamp: Stamp,
) -> Result<(), RequestError> {
    let (cell, one) = (&piece.cell, std::slice::from_ref(element));
    if set::is_finally_removed(write.store(), cell, element) {
        write.skip(cell, element.as_bytes());
        return Ok(());
    }
    write.remove_element(cell, element.as_bytes());
    expiry::remove(write, cell, element.as_bytes());
    write_item(write, piece, element.as_bytes(), stamp, |write, cell| {
        // Add even a removed element first. Removing an absent number also removes its rounded
        // form.
        set::add(write, cell, one, false)?;
        if matches!(piece.value, ExportValue::Removed(_)) { set::remove(write, cell, one) } else { Ok(()) }
    })
}

fn write_value(
    write: &mut Write<'_>,
    piece: &ExportPiece,
    stamp: Stamp,
    apply: impl FnOnce(&mut Write<'_>, &Cell) -> Result<(), RequestError>,
) -> Result<(), RequestError> {
    write_item(write, piece, &[], stamp, apply)
}

/// Runs `apply` to write one item of `piece`, and gives the item its deadline.
fn write_item(
    write: &mut Write<'_>,
    piece: &ExportPiece,
    element: &[u8],
    stamp: Stamp,
    apply: impl FnOnce(&mut Write<'_>, &Cell) -> Result<(), RequestError>,
) -> Result<(), RequestError> {
    match piece.expires_at.map(TtlSpec::At) {
        None if !expiry::has_expiry_entries(write.store(), &piece.cell) => apply(write, &piece.cell),
        ttl => expiry::write_item(write, (&piece.cell, element), ttl, stamp, |write, cell, _| apply(write, cell)),
    }
}
