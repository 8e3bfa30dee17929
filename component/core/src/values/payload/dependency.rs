//! Dependency entries. A session token lists the writes that a client must see, by writer. To keep
//! a token short, a replica moves some of its writers into the store as dependency entries (see
//! `replica/tokens.rs`).
//!
//! A dependency is stored as the TTL deadline of an element in a set with a reserved name. The
//! element is `"WRITER SEQ"`.

use super::expiry::target;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::values::cell::{Cell, DataType};

const NAME: &str = "\0dayfly-context";

/// Returns the reserved cell that holds the dots moved out of session tokens to keep them short.
pub fn cell() -> Cell {
    Cell::of_key(NAME, DataType::GSet).expiry()
}

/// Returns whether `cell` holds the dots moved out of session tokens to keep them short.
pub fn is_cell(cell: &Cell) -> bool {
    (cell.leaf, cell.key_type, &*cell.name) == (DataType::Expiry, DataType::GSet, NAME)
}

/// Returns the index prefix shared by all entries that record a session token's dependency on
/// `writer`.
pub fn prefix(writer: WriterId) -> Vec<u8> {
    target(DataType::GSet, format!("\"{writer:?} ").as_bytes())
}

/// Returns the set element that represents a dependency on `dot` and all earlier dots of its
/// writer.
pub fn element(dot: Dot) -> String {
    format!("\"{:?} {}\"", dot.writer, dot.seq.0)
}

/// Decodes the dot stored in a dependency entry. Returns `None` if the payload is other data that
/// was written to the same reserved key.
pub fn parse(payload: &[u8]) -> Option<Dot> {
    let element = str::from_utf8(&DataType::Expiry.element(payload)[1..]).ok()?;
    let (writer, seq) = element.trim_matches('"').split_once(' ')?;
    Some(Dot { writer: WriterId(u128::from_str_radix(writer, 16).ok()?), seq: Seq(seq.parse().ok()?) })
}
