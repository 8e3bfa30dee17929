//! The payload of a counter's entry: the total of its writer.

use super::bytes::Payload;
use crate::structures::codec::{CodecError, Reader, Writer, short_form};
use crate::values::cell::DataType;

/// A writer's total as an increment and a decrement, of which one is 0 (of a `gcounter` the decrement, which is not
/// stored). Only their difference counts: both sums would grow past their bounds while the total stays within its own.
type Total = (u64, u64);

/// The bytes of an entry with this total, which is within the bounds of its type.
pub fn payload(leaf: DataType, total: i128) -> Payload {
    let side = |amount: i128| u64::try_from(amount.max(0)).expect("the bounds of totals fit 64 bits");
    let (up, down) = (side(total), side(-total));
    if let (DataType::GCounter, Ok(up)) = (leaf, u32::try_from(up)) {
        let (length, bytes) = short_form(up);
        return Payload::from(&bytes[..length]);
    }
    let mut payload = Writer::new();
    payload.number(up);
    if leaf != DataType::GCounter {
        payload.number(down);
    }
    Payload::from(&payload.into_bytes()[..])
}

/// What an entry adds to its cell's sum.
#[inline(always)]
pub fn amount(leaf: DataType, payload: &[u8]) -> i128 {
    match (leaf, payload) {
        // A number of one byte, as most are.
        (DataType::GCounter, [total]) => (*total).into(),
        _ => long_amount(leaf, payload),
    }
}

fn long_amount(leaf: DataType, payload: &[u8]) -> i128 {
    let (up, down) = parse(leaf, payload).expect("payloads are checked on decoding");
    i128::from(up) - i128::from(down)
}

/// Whether a payload is a counter's.
pub fn check(leaf: DataType, payload: &[u8]) -> Result<(), CodecError> {
    parse(leaf, payload).map(|_| ())
}

fn parse(leaf: DataType, payload: &[u8]) -> Result<Total, CodecError> {
    let mut reader = Reader::new(payload);
    let up = reader.number()?;
    let down = if leaf != DataType::GCounter { reader.number()? } else { 0 };
    reader.end()?;
    Ok((up, down))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_counters_payload_is_one() {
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
