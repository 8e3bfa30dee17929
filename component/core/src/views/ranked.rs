//! The order of rows in the steps `top`, `min` and `max`.

use std::cmp::Reverse;

use super::bag::{BagItem, ITEM_BYTES};
use super::equality::NormalRow;
use super::row::Row;
use crate::store::RankOrder;
use crate::values::json;
use crate::values::number::Decimal;

/// A row that sorts best first. Ties are ordered by the row's value, and only then by its notation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RankedRow {
    key: RankKey,
    normal: NormalRow,
    pub row: Row,
}

/// The member by which a row is ranked. Numbers precede strings in both directions, so that a
/// placeholder such as `"n/a"` never beats a score.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum RankKey {
    NumberAscending(Decimal),
    NumberDescending(Reverse<Decimal>),
    TextAscending(Box<str>),
    TextDescending(Reverse<Box<str>>),
}

impl RankedRow {
    /// Ranks `row` by the JSON value `member`. Returns `None` unless that is a number or a string.
    pub fn new(row: &Row, member: &str, order: RankOrder) -> Option<Self> {
        let text = || Some(member.starts_with('"').then(|| json::unescaped(member))?.ok()?.into());
        let key = match (Decimal::of_json(member), order) {
            (Some(number), RankOrder::Ascending) => RankKey::NumberAscending(number),
            (Some(number), RankOrder::Descending) => RankKey::NumberDescending(Reverse(number)),
            (None, RankOrder::Ascending) => RankKey::TextAscending(text()?),
            (None, RankOrder::Descending) => RankKey::TextDescending(Reverse(text()?)),
        };
        Some(Self { key, normal: NormalRow::of(row), row: row.clone() })
    }
}

impl BagItem for RankedRow {
    fn bytes(&self) -> usize {
        let key_bytes = match &self.key {
            RankKey::NumberAscending(_) | RankKey::NumberDescending(_) => 0,
            RankKey::TextAscending(text) | RankKey::TextDescending(Reverse(text)) => text.len(),
        };
        3 * ITEM_BYTES / 2 + key_bytes + self.normal.extra_bytes(&self.row) + self.row.bytes()
    }
}
