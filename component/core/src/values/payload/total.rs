//! The payload of a counter entry, which holds the running total of one writer.

use super::bytes::Payload;
use crate::structures::codec::{ByteReader, ByteWriter, CodecError, encode_u32};
use crate::values::cell::DataType;

/// A writer's total as a positive and a negative part. A `gcounter` does not store the negative
/// part. Separate sums of all increments and decrements are not kept, since they could overflow
/// while the total stays in range.
type Total = (u64, u64);

/// Encodes a writer's total, which must be within the range of the counter type `leaf`.
pub fn payload(leaf: DataType, total: i128) -> Payload {
    let side = |amount: i128| u64::try_from(amount.max(0)).expect("the bounds of totals fit 64 bits");
    let (up, down) = (side(total), side(-total));
    if let (DataType::GCounter, Ok(up)) = (leaf, u32::try_from(up)) {
        let (length, bytes) = encode_u32(up);
        return Payload::from(&bytes[..length]);
    }
    let mut payload = ByteWriter::new();
    payload.number(up);
    if leaf != DataType::GCounter {
        payload.number(down);
    }
    Payload::from(&payload.into_bytes()[..])
}

/// Encodes a total like [`payload`], but never as a restart marker (`store/baselines.rs`) if the
/// counter can return to 0. A replica that misses the removal of that total would otherwise take
/// the writer's earlier increments for deleted.
pub fn running(leaf: DataType, total: i128) -> Payload {
    if total == 0 && leaf != DataType::GCounter { Payload::from(&[1, 1][..]) } else { payload(leaf, total) }
}

/// Returns whether a counter payload is a restart marker.
pub fn is_marker(payload: &[u8]) -> bool {
    matches!(payload, [0] | [0, 0])
}

/// Decodes the writer's total from a validated counter payload.
#[inline(always)]
pub fn amount(leaf: DataType, payload: &[u8]) -> i128 {
    match (leaf, payload) {
        // Fast path: most totals are encoded in a single byte.
        (DataType::GCounter, [total]) => (*total).into(),
        _ => long_amount(leaf, payload),
    }
}

fn long_amount(leaf: DataType, payload: &[u8]) -> i128 {
    let (up, down) = parse(leaf, payload).expect("payloads are checked on decoding");
    i128::from(up) - i128::from(down)
}

/// Validates that `payload` is a well-formed total for the counter type `leaf`.
pub fn check(leaf: DataType, payload: &[u8]) -> Result<(), CodecError> {
    parse(leaf, payload).map(|_| ())
}

fn parse(leaf: DataType, payload: &[u8]) -> Result<Total, CodecError> {
    let mut reader = ByteReader::new(payload);
    let up = reader.number()?;
    let down = if leaf != DataType::GCounter { reader.number()? } else { 0 };
    reader.end()?;
    Ok((up, down))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_accepts_only_well_formed_totals() {
        assert!(check(DataType::GCounter, &[7]).is_ok());
        assert!(check(DataType::PnCounter, &[7, 0]).is_ok());
        for (leaf, payload) in [
            (DataType::GCounter, &[][..]),
            (DataType::GCounter, &[7, 0][..]),
            (DataType::PnCounter, &[7][..]),
            (DataType::PnCounter, &[7, 0, 0][..]),
            (DataType::GCounter, &[251, 7, 0][..]),
        ] {
            assert!(check(leaf, payload).is_err(), "{payload:?}");
        }
    }
}
