//! The entry that stands for a writer which was left out of a client's token (see `replica/tokens.rs`).
//!
//! Like the record of a request it is the expiry of an element in a set with a reserved name. The element is `"WRITER SEQ"`.

use super::expiry::target;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::values::cell::{Cell, DataType};

const NAME: &str = "\0dayfly-context";

/// The cell of all these entries.
pub fn cell() -> Cell {
    Cell::of_key(NAME, DataType::GSet).expiry()
}

/// Whether it is [`cell`].
pub fn is_cell(cell: &Cell) -> bool {
    (cell.leaf, cell.key_type, &*cell.name) == (DataType::Expiry, DataType::GSet, NAME)
}

/// What the entries about this writer begin with, in the index of their cell.
pub fn prefix(writer: WriterId) -> Vec<u8> {
    target(DataType::GSet, format!("\"{writer:?} ").as_bytes())
}

/// The element for all dots of a writer up to this one.
pub fn element(dot: Dot) -> String {
    format!("\"{:?} {}\"", dot.writer, dot.seq.0)
}

/// `None`: somebody has written something else under the reserved name.
pub fn parse(payload: &[u8]) -> Option<Dot> {
    let element = str::from_utf8(&DataType::Expiry.element(payload)[1..]).ok()?;
    let (writer, seq) = element.trim_matches('"').split_once(' ')?;
    Some(Dot { writer: WriterId(u128::from_str_radix(writer, 16).ok()?), seq: Seq(seq.parse().ok()?) })
}
