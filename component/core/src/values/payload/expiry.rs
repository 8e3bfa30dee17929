//! The payloads of an expiry cell: statements of a deadline, and covers.
//!
//! | form | bytes |
//! |---|---|
//! | plain statement | stamp (8), deadline (6), target |
//! | statement with a span | stamp (8), deadline (6), `SPAN`, born (6), written (6), target |
//! | cover | stamp (8), deadline (6), `COVER`, count (2), dots (24 each), target |
//!
//! Numbers are big-endian. The target is the type number of the item and, in a set, its element.
//! The last two forms need member format 6. `store/lifetime.rs` gives them their meaning.

use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::structures::codec::CodecError;
use crate::time::Timestamp;
use crate::values::data_type::DataType;

/// Times have 47 bits, which last until the year 6429. Bit 48 marks a lifted deadline.
pub const TIME_END: u64 = 1 << 47;
/// The most dots in one cover, so that it fits the smallest frame.
pub const COVER_DOTS_MAX: usize = 256;

const TIME_BYTES: usize = 6;
const HEAD_BYTES: usize = Stamp::BYTES + TIME_BYTES;
const DOT_BYTES: usize = 24;
/// Tags after the head. Both are greater than any type number, which starts a plain target.
const SPAN: u8 = 0x80;
const COVER: u8 = 0x81;

/// A deadline. Of several for one lifetime, the one with the greatest stamp applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// When it was set, by hybrid logical clock. Writes that keep a deadline keep its stamp.
    pub stamp: Stamp,
    /// The deadline.
    pub at: Timestamp,
    /// The item does not expire, and `at` is when the statement itself can be dropped.
    pub is_lifted: bool,
}

/// The time during which the writer of a statement knew the item to be alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// When the lifetime began.
    pub born: Timestamp,
    /// The time of its latest write.
    pub written: Timestamp,
}

/// An entry of an expiry cell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Form {
    /// A statement of a deadline. Member formats before 6 have no span.
    Statement(Expiry, Option<Span>),
    /// See the type.
    Cover(Cover),
}

/// Assigns entries to a lifetime. It sets no deadline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cover {
    /// A time within the lifetime.
    pub time: Timestamp,
    /// When to check whether the cover is still needed.
    pub review_at: Timestamp,
    /// A weak cover never moves an entry to a later lifetime. This is stored in the
    /// bit that marks a lifted deadline.
    pub is_weak: bool,
    /// The entries. Only the first [`COVER_DOTS_MAX`] are encoded.
    pub dots: Vec<Dot>,
}

impl Expiry {
    /// Whether an item expires sooner under this deadline than under the other.
    pub fn ends_before(self, other: Self) -> bool {
        !self.is_lifted && (other.is_lifted || self.at < other.at)
    }

    /// Encodes a plain statement.
    pub fn payload(self, leaf: DataType, element: &[u8]) -> Vec<u8> {
        self.encode(&[], leaf, element)
    }

    /// Encodes a statement with a span.
    pub fn payload_with(self, Span { born, written }: Span, leaf: DataType, element: &[u8]) -> Vec<u8> {
        self.encode(&[&[SPAN][..], &time_bytes(born, 0), &time_bytes(written, 0)].concat(), leaf, element)
    }

    fn encode(self, middle: &[u8], leaf: DataType, element: &[u8]) -> Vec<u8> {
        let time = time_bytes(self.at, if self.is_lifted { TIME_END } else { 0 });
        [&self.stamp.to_bytes()[..], &time, middle, &[leaf as u8], element].concat()
    }

    /// Decodes the head of a checked payload.
    pub fn of_payload(payload: &[u8]) -> Self {
        let time = number(&payload[Stamp::BYTES..HEAD_BYTES]);
        Self { stamp: Stamp::of_payload(payload), at: Timestamp(time & (TIME_END - 1)), is_lifted: time >= TIME_END }
    }
}

impl Cover {
    /// A cover that only records when these entries were written, and assigns them to no lifetime.
    pub fn marker(time: Timestamp, dots: Vec<Dot>) -> Self {
        Self { time, review_at: time, is_weak: false, dots }
    }

    /// Whether it was made by [`Self::marker`].
    pub fn is_marker(&self) -> bool {
        !self.is_weak && self.review_at == self.time
    }

    /// Encodes it.
    pub fn payload(&self, leaf: DataType, element: &[u8]) -> Vec<u8> {
        let dots = &self.dots[..self.dots.len().min(COVER_DOTS_MAX)];
        // The cast holds: the bound is less than 2^16.
        let mut middle = [&[COVER][..], &(dots.len() as u16).to_be_bytes()].concat();
        for Dot { writer, seq } in dots {
            middle.extend({ writer.0 }.to_be_bytes());
            middle.extend(seq.0.to_be_bytes());
        }
        Expiry { stamp: Stamp::at(self.time), at: self.review_at, is_lifted: self.is_weak }
            .encode(&middle, leaf, element)
    }
}

impl Form {
    /// Decodes a checked payload.
    pub fn of_payload(payload: &[u8]) -> Self {
        let expiry = Expiry::of_payload(payload);
        match &payload[HEAD_BYTES..payload.len() - target_of(payload).len()] {
            [SPAN, times @ ..] => {
                let (born, written) = times.split_at(TIME_BYTES);
                let span = Span { born: Timestamp(number(born)), written: Timestamp(number(written)) };
                Self::Statement(expiry, Some(span))
            }
            [COVER, _, _, dots @ ..] => {
                let dot = |bytes: &[u8]| Dot {
                    writer: WriterId(u128::from(number(&bytes[..8])) << 64 | u128::from(number(&bytes[8..16]))),
                    seq: Seq(number(&bytes[16..])),
                };
                let dots = dots.chunks(DOT_BYTES).map(dot).collect();
                Self::Cover(Cover { time: expiry.stamp.time(), review_at: expiry.at, is_weak: expiry.is_lifted, dots })
            }
            _ => Self::Statement(expiry, None),
        }
    }
}

fn time_bytes(time: Timestamp, flag: u64) -> [u8; TIME_BYTES] {
    let [_, _, bytes @ ..] = (time.0.min(TIME_END - 1) | flag).to_be_bytes();
    bytes
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |all, byte| all << 8 | u64::from(*byte))
}

/// Whether a checked payload is a plain statement, which every member format since 1 can read.
pub fn is_plain(payload: &[u8]) -> bool {
    payload[HEAD_BYTES] < SPAN
}

fn find_target(payload: &[u8]) -> Option<&[u8]> {
    match payload.get(HEAD_BYTES..)? {
        [SPAN, rest @ ..] => rest.get(2 * TIME_BYTES..),
        [COVER, high, low, rest @ ..] => rest.get(usize::from(u16::from_be_bytes([*high, *low])) * DOT_BYTES..),
        plain => Some(plain),
    }
}

/// The target of a checked payload.
pub fn target_of(payload: &[u8]) -> &[u8] {
    find_target(payload).expect("payloads are checked on decoding")
}

/// Encodes a target.
pub fn target(leaf: DataType, element: &[u8]) -> Vec<u8> {
    [&[leaf as u8], element].concat()
}

/// The type and the element of a target.
pub fn of_target(target: &[u8]) -> Option<(DataType, &[u8])> {
    let (number, element) = target.split_first()?;
    DataType::from_number(*number).map(|leaf| (leaf, element))
}

/// Rejects a payload that has none of the three forms. `check_element` checks the element of a set.
pub fn check(payload: &[u8], check_element: impl FnOnce(&[u8]) -> Result<(), CodecError>) -> Result<(), CodecError> {
    const BROKEN: CodecError = CodecError::Broken("invalid deadline target");
    match find_target(payload).and_then(of_target) {
        Some((leaf, _)) if leaf.has_fields() || leaf.is_hidden() => Err(BROKEN),
        Some((leaf, element)) if leaf.is_set() => check_element(element),
        Some((_, [])) => Ok(()),
        _ => Err(BROKEN),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_form_round_trips(
            (stamp, is_lifted) in any::<(u64, bool)>(),
            [at, born, written] in prop::array::uniform3((0..TIME_END).prop_map(Timestamp)),
            dots in prop::collection::vec(any::<(u128, u64)>(), 0..4),
        ) {
            let (expiry, span) = (Expiry { stamp: Stamp(stamp), at, is_lifted }, Span { born, written });
            let dots: Vec<Dot> = dots.into_iter().map(|(id, seq)| Dot { writer: WriterId(id), seq: Seq(seq) }).collect();
            let cover = Cover { time: born, review_at: at, is_weak: is_lifted, dots };
            for (payload, form) in [
                (expiry.payload(DataType::OrSet, b"1"), Form::Statement(expiry, None)),
                (expiry.payload_with(span, DataType::OrSet, b"1"), Form::Statement(expiry, Some(span))),
                (cover.payload(DataType::OrSet, b"1"), Form::Cover(cover)),
            ] {
                prop_assert!(check(&payload, |_| Ok(())).is_ok());
                prop_assert_eq!(target_of(&payload), target(DataType::OrSet, b"1"));
                prop_assert_eq!(Form::of_payload(&payload), form);
            }
        }

        #[test]
        fn accepted_bytes_decode(tag in 0x7f..0x83_u8, rest in prop::collection::vec(0..3_u8, 0..40)) {
            let payload = [&[7; HEAD_BYTES][..], &[tag], &rest].concat();
            if check(&payload, |_| Ok(())).is_ok() {
                prop_assert!(!matches!(Form::of_payload(&payload), Form::Statement(_, None)));
            }
        }
    }
}
