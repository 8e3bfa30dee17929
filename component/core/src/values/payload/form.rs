//! Validates the payload of an entry according to the type of its cell.

use super::baseline::Baseline;
use super::fold::Fold;
use super::{expiry, total};
use crate::ids::clock::Stamp;
use crate::structures::codec::CodecError;
use crate::values::cell::DataType;

/// Rejects a payload that is malformed for the type `leaf`. Payloads are validated on receipt, so
/// that reads can assume that they are well-formed.
pub fn check(leaf: DataType, payload: &[u8]) -> Result<(), CodecError> {
    match leaf {
        DataType::GCounter | DataType::PnCounter | DataType::BCounter | DataType::LexCounter => {
            total::check(leaf, payload)
        }
        DataType::GSet | DataType::OrSet | DataType::MvRegister | DataType::Catalog => check_json(payload),
        DataType::RwSet | DataType::TwoPSet => match payload.split_first() {
            Some((0 | 1, element)) => check_json(element),
            _ => Err(CodecError::Malformed("invalid rwset element")),
        },
        DataType::LwwRegister | DataType::IVar => match payload.split_at_checked(Stamp::BYTES) {
            Some((_, value)) => check_json(value),
            None => Err(CodecError::Malformed("invalid register clock")),
        },
        DataType::EwFlag | DataType::DwFlag => match payload {
            [0 | 1] => Ok(()),
            _ => Err(CodecError::Malformed("invalid flag")),
        },
        DataType::MaxRegister | DataType::MinRegister => serde_json::from_slice::<serde_json::Number>(payload)
            .map(|_| ())
            .map_err(|_| CodecError::Malformed("invalid number")),
        DataType::Map | DataType::Pair => {
            Err(CodecError::Malformed("an entry has the container type map or pair instead of a value type"))
        }
        DataType::Baseline | DataType::Repeat => Baseline::parse(payload).map(|_| ()),
        DataType::Fold => Fold::parse(payload).map(|_| ()),
        DataType::Expiry => expiry::check(payload, check_json),
    }
}

fn check_json(text: &[u8]) -> Result<(), CodecError> {
    // Validate UTF-8 separately, because `IgnoredAny` does not check the contents of strings.
    let text = str::from_utf8(text).map_err(|_| CodecError::Malformed("a JSON value is not UTF-8"))?;
    serde_json::from_str::<serde::de::IgnoredAny>(text)
        .map(|_| ())
        .map_err(|_| CodecError::Malformed("invalid JSON value"))
}

/// Returns a validated JSON payload as a string slice.
pub fn as_text(payload: &[u8]) -> &str {
    str::from_utf8(payload).expect("payloads are checked on decoding and made from JSON here")
}
