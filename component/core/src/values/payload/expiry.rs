//! The payload of an entry that says when others end.

use crate::ids::clock::Stamp;
use crate::structures::codec::CodecError;
use crate::time::Timestamp;
use crate::values::cell::{DataType, EXPIRY_TARGET};

/// A statement of when something ends. Of several the latest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// When it was made, by hybrid logical clock.
    pub stamp: Stamp,
    /// When it ends.
    pub at: Timestamp,
    /// It does not end, and `at` is when this statement is not needed any more: by then nobody repeats an earlier one.
    pub is_lifted: bool,
}

/// Times have 47 bits, which last until the year 6429; the highest of 48 marks a lifted one.
pub const TIME_END: u64 = 1 << 47;

impl Expiry {
    /// The bytes: clock and time, big-endian; then what ends, by its type and, in a set, its element.
    pub fn payload(self, leaf: DataType, element: &[u8]) -> Vec<u8> {
        let time = self.at.0.min(TIME_END - 1) | if self.is_lifted { TIME_END } else { 0 };
        [&self.stamp.to_bytes(), &time.to_be_bytes()[2..], &target(leaf, element)].concat()
    }

    /// What a payload says that was checked.
    pub fn of_payload(payload: &[u8]) -> Self {
        let mut time = [0; 8];
        time[2..].copy_from_slice(&payload[Stamp::BYTES..EXPIRY_TARGET]);
        let time = u64::from_be_bytes(time);
        let at = Timestamp(time & (TIME_END - 1));
        Self { stamp: Stamp::of_payload(payload), at, is_lifted: time >= TIME_END }
    }
}

/// A counter is removed so much later than it ends. Of others' totals nobody can write a copy that outlives the removal of what it was
/// copied from; so a statement that it ends later has to arrive before.
pub const COUNTER_GRACE_MS: u64 = 1_000;

/// When the statement of a payload that was checked is to be acted on.
pub fn removal(payload: &[u8]) -> Timestamp {
    let at = Expiry::of_payload(payload).at;
    if is_of_counter(payload) { at.plus_ms(COUNTER_GRACE_MS) } else { at }
}

/// Whether what ends by a payload that was checked is a counter.
pub fn is_of_counter(payload: &[u8]) -> bool {
    of_target(&payload[EXPIRY_TARGET..]).is_some_and(|(leaf, _)| leaf.is_counter())
}

/// What ends, as it stands in the payload.
pub fn target(leaf: DataType, element: &[u8]) -> Vec<u8> {
    [&[leaf as u8], element].concat()
}

/// The type and the element of what ends.
pub fn of_target(target: &[u8]) -> Option<(DataType, &[u8])> {
    let (number, element) = target.split_first()?;
    DataType::from_number(*number).map(|leaf| (leaf, element))
}

/// Whether a payload is of this form; `check_element` checks the element of a set.
pub fn check(payload: &[u8], check_element: impl FnOnce(&[u8]) -> Result<(), CodecError>) -> Result<(), CodecError> {
    match payload.get(EXPIRY_TARGET..).and_then(of_target) {
        Some((leaf, _)) if leaf.has_fields() || leaf.is_hidden() => Err(CodecError::Broken("what ends")),
        Some((leaf, element)) if leaf.is_set() => check_element(element),
        Some((_, [])) => Ok(()),
        _ => Err(CodecError::Broken("what ends")),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_statement_is_its_bytes(stamp: u64, at in 0..TIME_END, is_lifted: bool, element in "[a-z]{1,40}") {
            let expiry = Expiry { stamp: Stamp(stamp), at: Timestamp(at), is_lifted };
            let element = format!("{element:?}").into_bytes();
            let payload = expiry.payload(DataType::OrSet, &element);
            prop_assert_eq!(Expiry::of_payload(&payload), expiry);
            prop_assert_eq!(of_target(DataType::Expiry.element(&payload)), Some((DataType::OrSet, &element[..])));
            prop_assert!(check(&payload, |_| Ok(())).is_ok());
        }
    }

    #[test]
    fn only_what_can_end_is_named() {
        let expiry = Expiry { stamp: Stamp(1), at: Timestamp(2), is_lifted: false };
        let is_good = |leaf, element: &[u8]| check(&expiry.payload(leaf, element), |_| Ok(())).is_ok();
        assert!(is_good(DataType::GCounter, b"") && is_good(DataType::GSet, b"1"));
        assert!(!is_good(DataType::GCounter, b"1") && !is_good(DataType::Map, b"") && !is_good(DataType::Expiry, b""));
        assert!(check(&[0; EXPIRY_TARGET], |_| Ok(())).is_err() && check(&[], |_| Ok(())).is_err());
    }
}
