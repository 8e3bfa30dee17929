//! The records of views, triggers and their runs. A write replaces what it saw, and of concurrent ones the latest counts.

use std::rc::Rc;

use serde_json::value::RawValue;

use crate::ids::clock::Stamp;
use crate::ids::digest::hash;
use crate::refusal::Refusal;
use crate::store::{Store, Write};
use crate::values::catalog::Catalog;

/// One write of a record. Stored as `[stamp, id, body]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version<'s> {
    stamp: u64,
    /// Tells it from all other writes, also of the same body.
    pub id: u64,
    /// JSON.
    pub body: &'s str,
}

/// The concurrent versions of a record.
pub fn versions<'s>(store: &'s Store, catalog: Catalog, name: &str) -> impl Iterator<Item = Version<'s>> + use<'s> {
    store.find(&catalog.cell(name)).into_iter().flat_map(|found| store.entries(found)).filter_map(|entry| {
        let (stamp, id, body): (u64, u64, &RawValue) = serde_json::from_slice(store.payload(entry)).ok()?;
        Some(Version { stamp, id, body: body.get() })
    })
}

/// The body of the version that counts.
pub fn read<'s>(store: &'s Store, catalog: Catalog, name: &str) -> Option<&'s str> {
    versions(store, catalog, name).max().map(|version| version.body)
}

/// The names in a catalog after this one, ascending.
pub fn names_after<'s>(store: &'s Store, catalog: Catalog, after: &str) -> impl Iterator<Item = &'s Rc<str>> + use<'s> {
    let first = catalog.cell(&format!("{after}\0"));
    let cells = store.cells_from(&first).take_while(move |(cell, _)| cell.name == first.name);
    cells.filter_map(|(cell, _)| Some(Catalog::of(cell)?.1))
}

/// Writes or deletes a record. The same body again changes nothing, so a trigger that each deployment defines fires once.
pub fn write(
    write: &mut Write<'_>,
    catalog: Catalog,
    name: &str,
    body: Option<&str>,
    stamp: Stamp,
) -> Result<(), Refusal> {
    let cell = catalog.cell(name);
    if body.is_some() && read(write.store(), catalog, name) == body {
        write.skip(&cell, &[]);
        return Ok(());
    }
    write.drop_cell(&cell);
    match catalog {
        Catalog::Triggers => write.drop_cell(&Catalog::Runs.cell(name)),
        // Else a full store would have a call repeated for ever.
        Catalog::Runs => write.lift_limit(),
        Catalog::Views | Catalog::Rights => {}
    }
    let Some(body) = body else { return Ok(()) };
    let id = hash([&{ write.writer().0 }.to_be_bytes()[..], &write.first().to_be_bytes()]);
    Ok(write.put(&cell, format!("[{},{id},{body}]", stamp.0).as_bytes())?)
}
