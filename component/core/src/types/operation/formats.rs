//! The member format that each operation requires.

use super::{Operation, Restoration};
use crate::values::cell::DataType;
use crate::wire::formats::Formats;

impl Operation {
    /// Returns the lowest data format version that a replica must support to decode the entries
    /// that this operation writes.
    pub fn formats(&self, data_type: DataType) -> Formats {
        match self {
            _ if self.has_conditional_ttl() => Formats::WITH_KEY_TTLS,
            _ if data_type >= DataType::BCounter => Formats::WITH_PROGRAMS,
            Self::Restore(restoration) => restoration.formats(),
            Self::WithTtl(inner, _) => inner.formats(data_type).max(Formats::WITH_EXPIRY),
            Self::Update(fields) => {
                let formats = fields.iter().map(|(_, data_type, operation)| operation.formats(*data_type));
                formats.max().unwrap_or_default()
            }
            _ if data_type == DataType::IVar => Formats::WITH_EXPIRY,
            _ => Formats::default(),
        }
    }
}

impl Restoration {
    fn formats(&self) -> Formats {
        let (Self::Piece(piece) | Self::Total(piece, _) | Self::ElementTtls(piece)) = self else {
            return Formats::WITH_PROGRAMS;
        };
        let of_ttl = if piece.expires_at.is_some() { Formats::WITH_EXPIRY } else { Formats::default() };
        Operation::Delete.formats(piece.cell.leaf).max(of_ttl)
    }
}
