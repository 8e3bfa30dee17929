//! The payload of a baseline entry, which records how much of a writer's counter total was deleted.

use super::total;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::structures::codec::{ByteReader, ByteWriter, CodecError};
use crate::values::cell::DataType;

/// The deleted part of a writer's counter total. Reads subtract it from that writer's later totals.
///
/// The entries that cancel duplicate increments (`store/duplicate_increments.rs`) reuse this
/// struct, with the duplicate's dot in `up_to` and its amount in `total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Baseline {
    /// The type of the counter. It is needed because a map can have counters of different types
    /// under one field name.
    pub leaf: DataType,
    /// The writer's last dot that the deletion covers.
    pub up_to: Dot,
    /// The writer's total as of the dot `up_to`.
    pub total: i128,
}

impl Baseline {
    /// Encodes the baseline: counter type, writer id, sequence number, and the total in `pncounter`
    /// format.
    pub fn payload(self) -> Vec<u8> {
        let mut out = ByteWriter::new();
        out.byte(self.leaf as u8);
        out.wide(self.up_to.writer.0);
        out.number(self.up_to.seq.0);
        out.raw(&total::payload(DataType::PnCounter, self.total));
        out.into_bytes()
    }

    /// Decodes a payload produced by [`Self::payload`].
    pub fn parse(payload: &[u8]) -> Result<Self, CodecError> {
        let mut reader = ByteReader::new(payload);
        let leaf = DataType::from_number(reader.byte()?).filter(|leaf| leaf.is_counter());
        let leaf =
            leaf.ok_or(CodecError::Malformed("a counter baseline entry names a data type that is not a counter"))?;
        let up_to = Dot { writer: WriterId(reader.wide()?), seq: Seq(reader.number()?) };
        let total = i128::from(reader.number()?) - i128::from(reader.number()?);
        reader.end()?;
        Ok(Self { leaf, up_to, total })
    }
}
