//! The payload of a tombstone, which records that a TTL was deleted (`store/tombstones.rs`).
//!
//! It is stored as the deadline of an element in a set with a reserved name, so older versions
//! replicate and expire it without interpreting it. The element is the JSON string
//! `"SCOPE BORN SET_AT"`, with hexadecimal numbers.

use std::ops::RangeInclusive;

use super::expiry::{Expiry, target};
use crate::ids::clock::Stamp;
use crate::ids::digest::hash;
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};

const NAME: &str = "\0deleted-ttls";
const HOUR_MS: u64 = 3_600_000;
/// A write from an outage is accepted for a week.
const KEPT_MS: u64 = 8 * 24 * HOUR_MS;

/// Returns the reserved cell that holds all tombstones.
pub fn cell() -> Cell {
    Cell::of_key(NAME, DataType::GSet).expiry()
}

/// Returns whether `cell` is the reserved cell for tombstones.
pub fn is_cell(cell: &Cell) -> bool {
    (cell.leaf, cell.key_type, &*cell.name) == (DataType::Expiry, DataType::GSet, NAME)
}

/// One item, all items of a key, or all items. The upper half is a hash of the key and the lower
/// half a hash of the item. A half of 0 matches anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TtlScope(u64);

impl TtlScope {
    /// All items.
    pub const ALL: Self = Self(0);
    const ITEM_BITS: u64 = u32::MAX as u64;

    /// Returns the scope of the item that `target` names in `cell`, or in its expiry cell.
    pub fn of(cell: &Cell, target: &[u8]) -> Self {
        let key = hash([cell.name.as_bytes(), &[cell.key_type as u8]]);
        let item = hash(cell.path.iter().map(|field| field.as_bytes()).chain([target]));
        Self((key >> 32).max(1) << 32 | ((key ^ item) & Self::ITEM_BITS).max(1))
    }

    /// Returns the scope of all items of the same key.
    pub fn key(self) -> Self {
        Self(self.0 & !Self::ITEM_BITS)
    }

    /// Returns whether this is the scope of one item.
    pub fn is_item(self) -> bool {
        self != self.key()
    }

    /// Returns the items within this scope.
    pub fn items(self) -> RangeInclusive<Self> {
        match self {
            Self::ALL => self..=Self(u64::MAX),
            _ if self.is_item() => self..=self,
            _ => self..=Self(self.0 | Self::ITEM_BITS),
        }
    }

    /// Returns the index prefix of the tombstones with this scope.
    pub fn prefix(self) -> Vec<u8> {
        target(DataType::GSet, format!("\"{:x} ", self.0).as_bytes())
    }
}

/// Identifies one of the TTLs that an item has had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeletedTtl {
    /// The start of its lifetime.
    pub born: Timestamp,
    /// When it was set.
    pub set_at: Timestamp,
}

impl DeletedTtl {
    /// Raises both times to at least those of `other`.
    pub fn include(&mut self, other: Self) {
        *self = Self { born: self.born.max(other.born), set_at: self.set_at.max(other.set_at) };
    }
}

/// A decoded tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tombstone {
    /// The items whose TTL was deleted, or may have been if there are several.
    pub scope: TtlScope,
    /// The deleted TTL, or an upper bound of the deleted TTLs.
    pub ttl: DeletedTtl,
    /// When the tombstone was written.
    pub stamp: Stamp,
}

impl Tombstone {
    /// Encodes the tombstone. Deadlines are rounded, so that the state digest changes less often.
    pub fn payload(self) -> Vec<u8> {
        let element = format!("\"{:x} {:x} {:x}\"", self.scope.0, self.ttl.born.0, self.ttl.set_at.0);
        let at = Timestamp(self.stamp.time().plus_ms(KEPT_MS).0.next_multiple_of(HOUR_MS));
        Expiry { stamp: self.stamp, at, is_lifted: false }.payload(DataType::GSet, element.as_bytes())
    }

    /// Decodes a validated payload of the reserved cell.
    pub fn parse(payload: &[u8]) -> Option<Self> {
        let text = str::from_utf8(DataType::Expiry.element(payload).get(1..)?).ok()?;
        let mut numbers = text.trim_matches('"').split(' ').map(|it| u64::from_str_radix(it, 16).ok());
        let (scope, born, set_at) = (numbers.next()??, numbers.next()??, numbers.next()??);
        let ttl = DeletedTtl { born: Timestamp(born), set_at: Timestamp(set_at) };
        Some(Self { scope: TtlScope(scope), ttl, stamp: Stamp::of_payload(payload) })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::values::payload::check;

    proptest! {
        #[test]
        fn payload_is_valid_and_round_trips([scope, born, set_at, stamp] in any::<[u64; 4]>()) {
            let ttl = DeletedTtl { born: Timestamp(born), set_at: Timestamp(set_at) };
            let tombstone = Tombstone { scope: TtlScope(scope), ttl, stamp: Stamp(stamp) };
            let payload = tombstone.payload();
            prop_assert!(check(DataType::Expiry, &payload).is_ok());
            prop_assert!(DataType::Expiry.element(&payload).starts_with(&tombstone.scope.prefix()));
            prop_assert_eq!(Tombstone::parse(&payload), Some(tombstone));
        }

        #[test]
        fn text_without_three_numbers_is_ignored(words in prop::collection::vec("[0-9a-zé]{0,20}", 0..3)) {
            let expiry = Expiry { stamp: Stamp(1), at: Timestamp(2), is_lifted: false };
            let payload = expiry.payload(DataType::GSet, format!("\"{}\"", words.join(" ")).as_bytes());
            prop_assert_eq!(Tombstone::parse(&payload), None);
        }
    }
}
