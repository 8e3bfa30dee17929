//! Operations on a cell and its value, by the type of the cell.

use crate::ids::clock::Stamp;
use crate::refusal::Refusal;
use crate::store::{CellRef, Store, Write};
use crate::types::expiry::{self, Lasting};
use crate::types::operation::Operation;
use crate::types::{counter, extreme, flag, register, rights, set};
use crate::values::catalog::Catalog;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::target;

/// Applies an operation to a cell, whose type is not a map. `lasting`: what was said of the end of all that a request writes.
pub fn apply(
    write: &mut Write<'_>,
    cell: &Cell,
    operation: &Operation,
    lasting: Option<Lasting>,
    stamp: Stamp,
) -> Result<(), Refusal> {
    let (operation, own) = operation.parts();
    let allowed = match operation {
        Operation::Add(elements) if cell.leaf == DataType::TwoPSet => {
            Some(Operation::Add(set::never_removed(write.store(), cell, elements)))
        }
        _ => None,
    };
    let operation = allowed.as_ref().unwrap_or(operation);
    let (lasting, made) = (own.or(lasting), write.made());
    if write.store().has_counter_ended(cell, stamp.time()) {
        // Its removal is put off, and a new one begins.
        counter::delete(write, cell, None)?;
        if cell.leaf == DataType::BCounter {
            write.drop_cell(&Catalog::Rights.cell(&cell.name));
        }
        write.remove_element(&cell.expiry(), &target(cell.leaf, &[]));
    }
    apply_plain(write, cell, operation, lasting.is_some(), stamp)?;
    if lasting.is_none() && write.made() == made && !matches!(operation, Operation::Remove(_)) {
        return Ok(());
    }
    expiry::note(write, cell, operation, lasting, stamp)
}

/// `renews`: what is there already is written again, so that it outlives its removal by a replica that has not heard yet that it ends
/// later.
fn apply_plain(
    write: &mut Write<'_>,
    cell: &Cell,
    operation: &Operation,
    renews: bool,
    stamp: Stamp,
) -> Result<(), Refusal> {
    match operation {
        Operation::Increment(by) => counter::add(write, cell, *by, 0),
        Operation::Decrement(1..) if cell.leaf == DataType::BCounter => Err(Refusal::NoRights),
        Operation::Spend(by, lease) => rights::spend(write, cell, *by, *lease),
        Operation::Unlock => {
            rights::unlock(write, &cell.name, stamp.time());
            Ok(())
        }
        Operation::Decrement(by) => counter::add(write, cell, 0, *by),
        Operation::Add(elements) => set::add(write, cell, elements, renews),
        Operation::Remove(elements) => set::remove(write, cell, elements),
        Operation::Set(value) => match cell.leaf {
            DataType::MaxRegister | DataType::MinRegister => extreme::set(write, cell, value, renews),
            DataType::IVar => register::claim(write, cell, value, renews, stamp),
            _ => register::set(write, cell, value, stamp),
        },
        Operation::Flag(on) => flag::set(write, cell, *on),
        Operation::Update(_)
        | Operation::RemoveFields(_)
        | Operation::Delete
        | Operation::Lasting(..)
        | Operation::Record(..) => {
            unreachable!("parsing lets these reach no plain type")
        }
    }
}

/// Removes what was observed of a cell.
pub fn remove(write: &mut Write<'_>, cell: &Cell) -> Result<(), Refusal> {
    match cell.leaf {
        leaf if leaf.is_counter() => return counter::delete(write, cell, write.observed()),
        // They outlive their counter if it was deleted while they were written.
        DataType::Baseline | DataType::Repeat => {
            for leaf in DataType::ALL.into_iter().filter(|leaf| leaf.is_counter()) {
                counter::drop_obsolete_deductions(write, &Cell { leaf, ..cell.clone() });
            }
        }
        // A sum goes with the total that it is added to.
        DataType::Fold => {}
        // It is no part of the map whose name it shares.
        DataType::Catalog => {}
        _ => write.remove_cell(cell),
    }
    Ok(())
}

/// The value of a cell, if it is a number.
pub fn number(store: &Store, cell: CellRef, leaf: DataType) -> Option<String> {
    let may_be = leaf.is_counter()
        || matches!(leaf, DataType::MaxRegister | DataType::MinRegister | DataType::LwwRegister | DataType::IVar);
    let mut json = String::new();
    if may_be {
        read(store, cell, leaf, &mut json);
    }
    json.starts_with(|first: char| first == '-' || first.is_ascii_digit()).then_some(json)
}

/// Appends the value of a cell to a JSON text.
pub fn read(store: &Store, cell: CellRef, leaf: DataType, json: &mut String) {
    match leaf {
        // A decrement may arrive before the increment that covers it.
        DataType::BCounter => json.push_str(&store.count(cell).max(0).to_string()),
        DataType::GCounter | DataType::PnCounter | DataType::LexCounter => counter::read(store, cell, json),
        DataType::GSet | DataType::OrSet => set::read(store, cell, json),
        DataType::RwSet | DataType::TwoPSet => set::read_remove_wins(store, cell, json),
        DataType::LwwRegister => register::read_last(store, cell, json),
        DataType::MvRegister => register::read_all(store, cell, json),
        DataType::IVar => register::read_first(store, cell, json),
        DataType::EwFlag => flag::read(store, cell, true, json),
        DataType::DwFlag => flag::read(store, cell, false, json),
        DataType::MaxRegister | DataType::MinRegister => extreme::read(store, cell, leaf, json),
        DataType::Map
        | DataType::Pair
        | DataType::Catalog
        | DataType::Expiry
        | DataType::Baseline
        | DataType::Repeat
        | DataType::Fold => {
            unreachable!("no cell of this type has a value")
        }
    }
}
