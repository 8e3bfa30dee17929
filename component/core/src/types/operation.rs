//! The write operations. `parser` reads them from JSON, and `formats` determines which members can
//! decode their entries.

mod parser;

use std::collections::BTreeSet;

use crate::error::RequestError;
use crate::ids::dot::Dot;
use crate::store::ItemKey;
use crate::time::Timestamp;
use crate::types::expiry::TtlSpec;
use crate::types::piece::ExportPiece;
use crate::values::catalog::SystemCatalog;
use crate::values::cell::{Cell, DataType};
pub(crate) use parser::operations_of;
pub use parser::{check_name, parse_batch_item, take_key, take_text, take_type, type_of_name};

/// Maximum total size of the values in one operation, measured as canonical JSON.
pub const PAYLOAD_MAX_BYTES: usize = 64 * 1024;

/// A write operation that has been validated against its data type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Increments a counter.
    Increment(u64),
    /// Decrements a counter.
    Decrement(u64),
    /// Decrements a bounded counter using the lease with this dot. Replaces `Decrement` once the
    /// amount has been reserved.
    Spend(u64, Dot),
    /// Releases the amounts of a bounded counter that were reserved for decrements, if the
    /// reservations have expired.
    Unlock,
    /// Writes an internal JSON record, such as a view definition, or deletes the record if `None`.
    Record(SystemCatalog, Option<String>),
    /// Restores data from an export.
    Restore(Box<Restoration>),
    /// Adds elements to a set. They are canonical JSON, sorted and deduplicated.
    Add(Vec<String>),
    /// Removes elements from a set. They are canonical JSON, sorted and deduplicated.
    Remove(Vec<String>),
    /// Sets a register to a canonical JSON value, with numbers kept as the client wrote them. Max
    /// and min registers accept only numbers.
    Set(String),
    /// Enables (`true`) or disables (`false`) a flag.
    Flag(bool),
    /// Updates map fields, each given as name, data type and operation.
    Update(Vec<(String, DataType, Operation)>),
    /// Removes the named fields from a map.
    RemoveFields(Vec<String>),
    /// Deletes the entire key, of any type.
    Delete,
    /// Changes the TTL of the given elements or fields, or of the whole value if `None`. Occurs
    /// only inside `WithTtl`.
    Expire(Option<Vec<String>>),
    /// An operation with a TTL. The inner operation is never `Delete` or another `WithTtl`.
    WithTtl(Box<Operation>, TtlSpec),
}

/// A write that an import makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restoration {
    /// Sets the items of a piece. A counter gets only the first of its
    /// [`totals`](super::restore::totals).
    Piece(ExportPiece),
    /// Adds one of a counter's further totals, under a writer that has none in that counter.
    Total(ExportPiece, i128),
    /// Sets the TTL of set elements that were just restored without it.
    ElementTtls(ExportPiece),
    /// Defines a view or trigger, even if the views that it uses have not been imported yet.
    Definition(SystemCatalog, String),
    /// Defines a trigger under its exported id. Holds the id and the definition.
    Trigger(u64, String),
}

impl Operation {
    /// Splits the operation into its inner operation and its TTL, if any.
    pub fn parts(&self) -> (&Self, Option<TtlSpec>) {
        match self {
            Self::WithTtl(inner, ttl) => (inner, Some(*ttl)),
            plain => (plain, None),
        }
    }

    /// Returns whether the operation, or that of a field, is `expire`.
    pub fn has_expire(&self) -> bool {
        self.contains(&|it| matches!(it, Self::Expire(_)))
    }

    /// Returns whether the operation has `expire` or `ttl_if_none`, whose effect depends on the
    /// values and TTLs that the replica has.
    pub fn has_conditional_ttl(&self) -> bool {
        if let Self::Restore(restoration) = self {
            return matches!(&**restoration, Restoration::Piece(piece) if piece.key_expires_at.is_some());
        }
        self.has_expire() || self.contains(&|it| it.parts().1.is_some_and(TtlSpec::is_if_none))
    }

    fn contains(&self, test: &impl Fn(&Self) -> bool) -> bool {
        test(self)
            || match self {
                Self::WithTtl(inner, _) => inner.contains(test),
                Self::Update(fields) => fields.iter().any(|(.., inner)| inner.contains(test)),
                _ => false,
            }
    }

    /// Adds the items whose value the operation sets when it is applied to `cell`. Counters
    /// are left out.
    pub fn add_written_items(&self, cell: Cell, items: &mut BTreeSet<ItemKey>) {
        match self.parts().0 {
            Self::Add(elements) => items.extend(elements.iter().map(|it| (cell.clone(), it.as_bytes().to_vec()))),
            Self::Set(_) | Self::Flag(_) => items.extend([(cell, Vec::new())]),
            Self::Record(catalog, Some(_)) => items.extend([(catalog.cell(&cell.name), Vec::new())]),
            Self::Update(fields) => {
                for (field, data_type, operation) in fields {
                    let mut inner = Cell { leaf: *data_type, ..cell.clone() };
                    inner.path.push(field.as_str().into());
                    operation.add_written_items(inner, items);
                }
            }
            _ => {}
        }
    }

    /// Converts all relative TTLs in the operation into deadlines, counted from `now`.
    pub fn resolve_ttls(&mut self, now: Timestamp) -> Result<(), RequestError> {
        match self {
            Self::WithTtl(inner, ttl) => {
                *ttl = ttl.resolve(now)?;
                inner.resolve_ttls(now)
            }
            Self::Update(fields) => fields.iter_mut().try_for_each(|(_, _, operation)| operation.resolve_ttls(now)),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_in_the_past_is_rejected() {
        let mut operation = Operation::WithTtl(Box::new(Operation::Increment(1)), TtlSpec::At(Timestamp(5)));
        assert_eq!(operation.resolve_ttls(Timestamp(4)), Ok(()));
        assert!(matches!(operation.resolve_ttls(Timestamp(5)), Err(RequestError::BadValue(_))));
        let mut operation = Operation::WithTtl(Box::new(Operation::Increment(1)), TtlSpec::In(5));
        assert_eq!(operation.resolve_ttls(Timestamp(4)), Ok(()));
        assert_eq!(operation.parts().1, Some(TtlSpec::At(Timestamp(9))));
    }
}
