//! The CRDT data types: how operations create and remove entries, and how values are computed from
//! entries. Each submodule implements one family of types, and this module dispatches to them.
//! `docs/reference/http-api.md` lists the types and their operations.

pub mod catalog;
pub mod ceiling;
pub mod collection;
pub mod counter;
mod expire;
pub mod expiry;
pub mod export;
pub mod extreme;
pub mod flag;
pub mod idempotency;
pub mod key_expiry;
mod leaf;
pub mod map;
pub mod operation;
pub mod paging;
mod piece;
pub mod ranking;
pub mod register;
pub mod removal;
pub mod restore;
pub mod retries;
pub mod rights;
pub mod set;
mod subtree;
#[cfg(test)]
pub mod test_replica;
pub mod threshold;
pub mod value_ref;

use crate::error::{BatchLimit, RequestError};
use crate::ids::clock::Stamp;
use crate::store::{Store, StoreFull, Write};
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};
use operation::Operation;

impl From<StoreFull> for RequestError {
    fn from(_: StoreFull) -> Self {
        Self::StoreFull
    }
}

/// Fails if the request has scanned too much. Call this between the parts of a request, each of
/// which may scan a whole key.
pub fn check_work(store: &Store) -> Result<(), RequestError> {
    if store.has_exceeded_work_limit() { Err(RequestError::BatchTooLarge(BatchLimit::Work)) } else { Ok(()) }
}

/// Applies an operation to a key. On error, `write` may hold partial changes; drop it to roll them
/// back.
pub fn apply(
    write: &mut Write<'_>,
    name: &str,
    data_type: DataType,
    operation: &Operation,
    stamp: Stamp,
) -> Result<(), RequestError> {
    let apply = |write: &mut Write<'_>| apply_to_items(write, name, data_type, operation, stamp);
    match operation.parts() {
        _ if !collection::is_collection(data_type) => apply(write),
        (Operation::Expire(None), Some(ttl)) => key_expiry::expire(write, &Cell::of_key(name, data_type), ttl, stamp),
        (Operation::Record(..), _) => apply(write),
        (Operation::Restore(restoration), _) => {
            key_expiry::write_contents(write, &Cell::of_key(name, data_type), false, stamp, apply)?;
            restoration.apply_key_ttl(write, stamp)
        }
        _ if !write.store().has_ttls() => apply(write),
        (inner, _) => {
            let is_removal = matches!(inner, Operation::Delete | Operation::RemoveFields(_));
            key_expiry::write_contents(write, &Cell::of_key(name, data_type), is_removal, stamp, apply)
        }
    }
}

fn apply_to_items(
    write: &mut Write<'_>,
    name: &str,
    data_type: DataType,
    operation: &Operation,
    stamp: Stamp,
) -> Result<(), RequestError> {
    match operation {
        Operation::Record(catalog_kind, record) => catalog::write(write, *catalog_kind, name, record.as_deref(), stamp),
        Operation::Restore(restoration) => restoration.apply(write, name, stamp),
        Operation::Delete => {
            if data_type == DataType::BCounter {
                rights::delete(write, name)?;
            }
            let cells: Vec<Cell> = write.store().cells_of_key(name, data_type).map(|(cell, _)| cell.clone()).collect();
            leaf::remove_all(write, cells)
        }
        _ => match data_type {
            DataType::Map | DataType::Pair => map::apply(write, &Cell::of_key(name, data_type), operation, None, stamp),
            plain => leaf::apply(write, &Cell::of_key(name, plain), operation, None, stamp),
        },
    }
}

/// Appends a key's value to `json`. Returns false, and appends nothing, if the key does not exist.
pub fn read(store: &Store, name: &str, data_type: DataType, json: &mut String) -> bool {
    match data_type {
        DataType::Map | DataType::Pair => paging::read_map(store, name, data_type, json),
        plain => store.find_value(&Cell::of_key(name, plain)).is_some_and(|cell| leaf::read(store, cell, plain, json)),
    }
}

/// Returns the data types under which `name` has entries, in order. Seeks past the fields of a map
/// instead of visiting them.
pub fn types_of<'s>(store: &'s Store, name: &'s str) -> impl Iterator<Item = DataType> + 's {
    let first_from = move |least: DataType| {
        let (cell, _) = store.cells_from(&Cell { leaf: DataType::ALL[0], ..Cell::of_key(name, least) }).next()?;
        (&*cell.name == name).then_some(cell.key_type)
    };
    let next = move |last: &DataType| first_from(DataType::ALL.into_iter().find(|other| other > last)?);
    std::iter::successors(first_from(DataType::ALL[0]), next)
}

/// Returns the value of a non-map key if it is a number.
pub fn number(store: &Store, name: &str, data_type: DataType) -> Option<String> {
    let found = store.find_value(&Cell::of_key(name, data_type))?;
    leaf::number(store, found, data_type)
}

/// Returns the deadline of a whole key, if it has one.
pub fn expires_at(store: &Store, name: &str, data_type: DataType) -> Option<Timestamp> {
    let key = store.has_ttls().then(|| Cell::of_key(name, data_type))?;
    if key.is_whole_collection(&[]) {
        key_expiry::deadline(store, &key)
    } else {
        expiry::item_deadline(store, &key, &[])
    }
}

/// Returns the JSON value of an empty key of this type.
pub fn empty_value(data_type: DataType) -> &'static str {
    match data_type {
        _ if data_type.is_set() || data_type == DataType::MvRegister => "[]",
        _ if data_type.has_fields() => "{}",
        _ => "null",
    }
}
