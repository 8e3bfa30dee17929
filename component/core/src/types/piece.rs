//! The unit of data that an export reads and an import writes back.

use crate::time::Timestamp;
use crate::values::cell::Cell;

/// One value, or some elements of a set, with the deadlines that apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportPiece {
    /// The key or map field. Its `generation` is 0.
    pub cell: Cell,
    /// The content of the piece.
    pub value: ExportValue,
    /// The deadline of the value, or of each element.
    pub expires_at: Option<Timestamp>,
    /// The deadline of the whole set, map or pair.
    pub key_expires_at: Option<Timestamp>,
}

/// The content of an [`ExportPiece`]. All strings are canonical JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExportValue {
    /// The value of a counter.
    Count(i128),
    /// The value of a flag, or of a register other than an `mvregister`.
    Single(String),
    /// Elements of a set, or the first values of an `mvregister`.
    Several(Vec<String>),
    /// Further values of an `mvregister`, which are concurrent with those of the previous piece.
    Concurrent(Vec<String>),
    /// Elements whose removal an `rwset` or `twopset` records.
    Removed(Vec<String>),
}

impl ExportPiece {
    /// Returns the values of a set or `mvregister`, and nothing for other types.
    pub fn values(&self) -> &[String] {
        match &self.value {
            ExportValue::Count(_) | ExportValue::Single(_) => &[],
            ExportValue::Several(all) | ExportValue::Concurrent(all) | ExportValue::Removed(all) => all,
        }
    }

    /// Returns the deadlines of the items and of their key.
    pub fn deadlines(&self) -> impl Iterator<Item = Timestamp> {
        self.expires_at.into_iter().chain(self.key_expires_at)
    }

    /// Returns whether a deadline of the piece has passed.
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.deadlines().any(|at| at <= now)
    }
}
