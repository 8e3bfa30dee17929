//! Records of deleted counter totals. A deletion names only dots, so its replica also writes the
//! amounts, with which any replica can correct a concurrent increment (`store/deleted_totals.rs`).
//!
//! A record is stored as the deadline of an element in a set with a reserved name. The element is a
//! JSON array of `StoredTotal`, all of one writer.

use serde::{Deserialize, Serialize};

use super::baseline::Baseline;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::values::cell::{Cell, DataType};

/// 0.1.2 and 0.2.0 kept other records under this name, so 0.3.0 lets these expire unread.
const NAME: &str = "\0deleted-ttls";
/// The size up to which totals share a record, so that it fits in the smallest frame.
const RECORD_BYTES: usize = 2_048;

/// A counter, and what was deleted of one writer's total in it.
pub type DeletedTotal = (Cell, Baseline);

/// The key's name and type, the counter's path, type and generation, and the total's writer,
/// sequence number and amount.
#[derive(Serialize, Deserialize)]
struct StoredTotal(String, u8, Vec<String>, u8, u64, u128, u64, i128);

impl StoredTotal {
    fn new((cell, Baseline { up_to, total, .. }): &DeletedTotal) -> Self {
        let (name, path) = (cell.name.to_string(), cell.path.iter().map(ToString::to_string).collect());
        Self(name, cell.key_type as u8, path, cell.leaf as u8, cell.generation, up_to.writer.0, up_to.seq.0, *total)
    }

    fn decode(self) -> Option<DeletedTotal> {
        let Self(name, key_type, path, leaf, generation, writer, seq, total) = self;
        let (key_type, leaf) = (DataType::from_number(key_type)?, DataType::from_number(leaf)?);
        let path = path.into_iter().map(Into::into).collect();
        let baseline = Baseline { leaf, up_to: Dot { writer: WriterId(writer), seq: Seq(seq) }, total };
        let is_valid = leaf.is_counter() && u64::try_from(total.unsigned_abs()).is_ok();
        is_valid.then_some((Cell { name: name.into(), key_type, path, leaf, generation }, baseline))
    }
}

/// Returns the reserved cell that holds the records.
pub fn cell() -> Cell {
    Cell::of_key(NAME, DataType::GSet).expiry()
}

/// Returns whether `cell` is the one that holds the records.
pub fn is_cell(cell: &Cell) -> bool {
    (cell.leaf, cell.key_type, &*cell.name) == (DataType::Expiry, DataType::GSet, NAME)
}

/// Returns the set elements that together list `totals`, which are of one writer.
pub fn elements(totals: &[DeletedTotal]) -> impl Iterator<Item = String> {
    let encode = |total| serde_json::to_string(&StoredTotal::new(total)).expect("it has only strings and integers");
    let mut texts = totals.iter().map(encode).peekable();
    std::iter::from_fn(move || {
        let mut list = texts.next()?;
        while let Some(text) = texts.next_if(|text| list.len() + text.len() < RECORD_BYTES) {
            list.extend([",", &text]);
        }
        Some(format!("[{list}]"))
    })
}

/// Returns the totals in a record. Other data under the reserved name lists none.
pub fn parse(payload: &[u8]) -> Vec<DeletedTotal> {
    let stored: Vec<StoredTotal> = serde_json::from_slice(&DataType::Expiry.element(payload)[1..]).unwrap_or_default();
    stored.into_iter().filter_map(StoredTotal::decode).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ids::clock::Stamp;
    use crate::time::Timestamp;
    use crate::values::payload::check;
    use crate::values::payload::expiry::Expiry;

    fn payload(element: &str) -> Vec<u8> {
        Expiry { stamp: Stamp(1), at: Timestamp(2), is_lifted: false }.payload(DataType::GSet, element.as_bytes())
    }

    fn totals() -> impl Strategy<Value = Vec<DeletedTotal>> {
        let names = (".{1,40}", prop::collection::vec(".{0,9}", 0..3));
        let total = (names, any::<(u64, u128, u64, i64)>()).prop_map(|((name, path), (generation, id, seq, total))| {
            let (leaf, path) = (DataType::PnCounter, path.into_iter().map(Into::into).collect());
            let cell = Cell { path, leaf, generation, ..Cell::of_key(&name, DataType::Map) };
            (cell, Baseline { leaf, up_to: Dot { writer: WriterId(id), seq: Seq(seq) }, total: total.into() })
        });
        prop::collection::vec(total, 0..40)
    }

    proptest! {
        #[test]
        fn records_round_trip(totals in totals()) {
            let payloads: Vec<Vec<u8>> = elements(&totals).map(|element| payload(&element)).collect();
            prop_assert!(payloads.iter().all(|it| check(DataType::Expiry, it).is_ok() && it.len() < RECORD_BYTES + 20));
            prop_assert_eq!(payloads.iter().flat_map(|it| parse(it)).collect::<Vec<_>>(), totals);
        }
    }

    #[test]
    fn other_data_lists_no_totals() {
        for element in [r#""1 2""#, r#"[["k",1,[],200,0,1,1,1]]"#, r#"[["k",1,[],1,0,1,1,18446744073709551616]]"#] {
            assert_eq!(parse(&payload(element)), []);
        }
    }
}
