//! The payload of an entry that says how much of a writer's total in a counter was deleted.

use super::total;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::structures::codec::{CodecError, Reader, Writer};
use crate::values::cell::DataType;

/// What a writer had counted up to one of its dots. That much is subtracted from its later totals.
///
/// A repeat (`store/repeats.rs`) has the same form: `total` is then only what the write with that dot added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Baseline {
    /// The type of the counter: a field of a map may have both.
    pub leaf: DataType,
    /// The writer, and the last of its dots that the deletion covers.
    pub up_to: Dot,
    /// Its total by then.
    pub total: i128,
}

impl Baseline {
    /// The bytes: type, writer, sequence number, and the total as a `pncounter` has it.
    pub fn payload(self) -> Vec<u8> {
        let mut out = Writer::new();
        out.byte(self.leaf as u8);
        out.wide(self.up_to.writer.0);
        out.number(self.up_to.seq.0);
        out.raw(&total::payload(DataType::PnCounter, self.total));
        out.into_bytes()
    }

    /// Reads what [`Self::payload`] wrote.
    pub fn parse(payload: &[u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(payload);
        let leaf = DataType::from_number(reader.byte()?).filter(|leaf| leaf.is_counter());
        let leaf = leaf.ok_or(CodecError::Broken("baseline for a type that is not a counter"))?;
        let up_to = Dot { writer: WriterId(reader.wide()?), seq: Seq(reader.number()?) };
        let total = i128::from(reader.number()?) - i128::from(reader.number()?);
        reader.end()?;
        Ok(Self { leaf, up_to, total })
    }
}
