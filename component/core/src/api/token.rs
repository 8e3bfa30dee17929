//! Session tokens. A token records a client's writes, so that any replica can provide
//! read-your-writes consistency.

use std::collections::BTreeMap;

use crate::api::hex;
use crate::error::RequestError;
use crate::ids::dot::{Seq, WriterId};
use crate::structures::codec::{ByteReader, ByteWriter};

/// Maximum number of writers in a session token, so that it fits in an HTTP header.
pub const TOKEN_MAX_WRITERS: usize = 16;

/// Format version, encoded as the first byte of a token.
const VERSION: u8 = 1;
/// Maximum encoded size of one writer: a 16-byte id and a varint of up to 9 bytes.
const WRITER_BYTES: usize = 16 + 9;

/// A session token: the highest sequence number of the client's writes, per writer.
///
/// Invariant: there are at most [`TOKEN_MAX_WRITERS`] writers, and no sequence number is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionToken {
    writers: BTreeMap<WriterId, Seq>,
}

impl SessionToken {
    /// Parses the output of [`SessionToken::to_text`]. Returns `None` for any other string.
    pub fn from_text(text: &str) -> Option<Self> {
        decode(text, TOKEN_MAX_WRITERS).map(|writers| Self { writers })
    }

    /// Encodes the token as an opaque hexadecimal string of at most 802 characters. Equal tokens
    /// have equal encodings.
    pub fn to_text(&self) -> String {
        encode(&self.writers)
    }

    /// Returns whether the token covers no writes.
    pub fn is_empty(&self) -> bool {
        self.writers.is_empty()
    }

    /// Returns each writer and its highest sequence number, ordered by writer id.
    pub fn iter(&self) -> impl Iterator<Item = (WriterId, Seq)> + '_ {
        self.writers.iter().map(|(writer, seq)| (*writer, *seq))
    }

    /// Merges `other` into this token. Fails without changing the token if the result would have
    /// too many writers.
    pub fn join(&mut self, other: &Self) -> Result<(), RequestError> {
        let new = other.writers.keys().filter(|writer| !self.writers.contains_key(writer)).count();
        self.check_room_for(new)?;
        other.iter().for_each(|(writer, seq)| self.raise(writer, seq));
        Ok(())
    }

    /// Checks that [`SessionToken::insert`] has room for `writer`. Call this before applying a
    /// write, so that the response cannot fail afterwards.
    pub fn check_room(&self, writer: WriterId) -> Result<(), RequestError> {
        self.check_room_for(usize::from(!self.writers.contains_key(&writer)))
    }

    fn check_room_for(&self, new_writers: usize) -> Result<(), RequestError> {
        if self.writers.len() + new_writers <= TOKEN_MAX_WRITERS {
            return Ok(());
        }
        Err(RequestError::BadContext(format!(
            "the session token would cover more than {TOKEN_MAX_WRITERS} writers; omit \
                dayfly-context to start a new session"
        )))
    }

    /// Records a write. Panics if `seq` is 0 or the token is full; see
    /// [`SessionToken::check_room`].
    pub fn insert(&mut self, writer: WriterId, seq: Seq) {
        assert!(seq.0 > 0, "sequences begin at 1");
        self.raise(writer, seq);
        assert!(
            self.writers.len() <= TOKEN_MAX_WRITERS,
            "the session token has too many writers; call check_room before insert"
        );
    }

    fn raise(&mut self, writer: WriterId, seq: Seq) {
        let greatest = self.writers.entry(writer).or_insert(seq);
        *greatest = seq.max(*greatest);
    }
}

/// Encodes writers and their sequence numbers as a hexadecimal string.
pub(super) fn encode(writers: &BTreeMap<WriterId, Seq>) -> String {
    let mut bytes = ByteWriter::with_capacity(1 + writers.len() * WRITER_BYTES);
    bytes.byte(VERSION);
    for (writer, seq) in writers {
        bytes.wide(writer.0);
        bytes.number(seq.0);
    }
    hex::encode(&bytes.into_bytes())
}

/// Decodes the output of [`encode`]. Returns `None` for any other string, or if there are more than
/// `writers_max` writers.
pub(super) fn decode(text: &str, writers_max: usize) -> Option<BTreeMap<WriterId, Seq>> {
    if text.len() > 2 * (1 + writers_max * WRITER_BYTES) {
        return None;
    }
    let bytes = hex::decode(text)?;
    let mut reader = ByteReader::new(&bytes);
    if reader.byte().ok()? != VERSION {
        return None;
    }
    let mut writers = BTreeMap::new();
    while !reader.is_empty() {
        let writer = WriterId(reader.wide().ok()?);
        let seq = Seq(reader.number().ok()?);
        let ascends = writers.last_key_value().is_none_or(|(last, _)| *last < writer);
        if !ascends || seq.0 == 0 || writers.len() == writers_max {
            return None;
        }
        writers.insert(writer, seq);
    }
    Some(writers)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::Store;
    use crate::store::Write;
    use crate::values::cell::{Cell, DataType};

    fn token(dots: &[(u128, u64)]) -> SessionToken {
        let mut token = SessionToken::default();
        dots.iter().for_each(|(writer, seq)| token.insert(WriterId(*writer), Seq(*seq)));
        token
    }

    fn of_writers(writers: std::ops::Range<u128>) -> SessionToken {
        token(&writers.map(|writer| (writer, 1)).collect::<Vec<_>>())
    }

    /// Returns the hexadecimal encoding of the bytes that `fill` writes, which may be an invalid
    /// token.
    fn text(fill: impl FnOnce(&mut ByteWriter)) -> String {
        let mut bytes = ByteWriter::new();
        fill(&mut bytes);
        hex::encode(&bytes.into_bytes())
    }

    #[test]
    fn join_keeps_highest_seq_per_writer() {
        let mut joined = token(&[(1, 5), (2, 9)]);
        joined.join(&token(&[(1, 7), (2, 8), (3, 1)])).unwrap();
        assert_eq!(joined, token(&[(1, 7), (2, 9), (3, 1)]));
        joined.insert(WriterId(1), Seq(6));
        joined.insert(WriterId(3), Seq(2));
        assert_eq!(joined, token(&[(1, 7), (2, 9), (3, 2)]));
    }

    #[test]
    fn join_beyond_writer_limit_fails_without_changes() {
        let full = of_writers(0..16);
        let mut joined = full.clone();
        joined.join(&token(&[(15, 9)])).unwrap();
        let before = joined.clone();
        assert!(matches!(joined.join(&token(&[(15, 10), (16, 1)])), Err(RequestError::BadContext(_))));
        assert_eq!(joined, before);
        let mut other = of_writers(8..24);
        assert!(matches!(other.join(&full), Err(RequestError::BadContext(_))));
        assert_eq!(other, of_writers(8..24));
    }

    #[test]
    fn longest_token_has_documented_length() {
        let longest = token(&(0..16).map(|writer| (u128::MAX - writer, u64::MAX)).collect::<Vec<_>>());
        assert_eq!(longest.to_text().len(), 802);
        assert_eq!(SessionToken::from_text(&longest.to_text()), Some(longest));
    }

    #[test]
    fn empty_token_round_trips() {
        assert_eq!(SessionToken::default().to_text(), "01");
        assert_eq!(SessionToken::from_text("01"), Some(SessionToken::default()));
    }

    #[test]
    fn malformed_tokens_are_rejected() {
        let good = token(&[(1, 5), (2, 300)]).to_text();
        assert!(SessionToken::from_text(&good).is_some());
        let pair = |bytes: &mut ByteWriter, writer, seq| {
            bytes.wide(writer);
            bytes.number(seq);
        };
        for (bad, why) in [
            (String::new(), "no version"),
            (good.replacen("01", "02", 1), "another version"),
            (good.to_uppercase() + "A", "an odd number of digits"),
            (good[..good.len() - 2].to_owned(), "cut short"),
            (good.clone() + "00", "a byte too many"),
            (format!(" {good}"), "white space"),
            (
                text(|bytes| {
                    bytes.byte(1);
                    pair(bytes, 2, 1);
                    pair(bytes, 1, 1);
                }),
                "descending writers",
            ),
            (
                text(|bytes| {
                    bytes.byte(1);
                    pair(bytes, 1, 1);
                    pair(bytes, 1, 2);
                }),
                "a writer twice",
            ),
            (
                text(|bytes| {
                    bytes.byte(1);
                    pair(bytes, 1, 0);
                }),
                "a sequence number 0",
            ),
            (
                text(|bytes| {
                    bytes.byte(1);
                    bytes.wide(1);
                    bytes.raw(&[251, 5, 0]);
                }),
                "a number in a longer form",
            ),
            (
                text(|bytes| {
                    bytes.byte(1);
                    (0..17).for_each(|writer| pair(bytes, writer, 1));
                }),
                "17 writers",
            ),
            ("01".repeat(1 << 20), "a megabyte"),
        ] {
            assert_eq!(SessionToken::from_text(&bad), None, "{why}");
        }
    }

    #[test]
    fn store_covers_token_once_it_has_all_writes() {
        let mut store = Store::new();
        for payload in [b"1", b"2"] {
            let mut write = Write::begin(&mut store, WriterId(7), usize::MAX);
            write.put(&Cell::of_key("key", DataType::GSet), payload).unwrap();
            write.commit();
        }
        let is_covered =
            |token: &SessionToken, store: &Store| token.iter().all(|(writer, seq)| store.has_seen_up_to(writer, seq));
        assert!(is_covered(&SessionToken::default(), &store));
        assert!(is_covered(&token(&[(7, 1)]), &store));
        assert!(is_covered(&token(&[(7, 2)]), &store));
        assert!(!is_covered(&token(&[(7, 3)]), &store));
        assert!(!is_covered(&token(&[(7, 2), (8, 1)]), &store));
        assert!(!is_covered(&token(&[(7, 1)]), &Store::new()));
    }

    proptest! {
        #[test]
        fn token_round_trips(dots in prop::collection::btree_map(any::<u128>(), 1..=u64::MAX, 0..=16)) {
            let dots: Vec<(u128, u64)> = dots.into_iter().collect();
            let token = token(&dots);
            prop_assert_eq!(SessionToken::from_text(&token.to_text()), Some(token));
        }

        #[test]
        fn only_canonical_encodings_are_accepted(bytes in any::<Vec<u8>>(), versioned in any::<bool>()) {
            let bytes = if versioned { [&[VERSION], &bytes[..]].concat() } else { bytes };
            let text = hex::encode(&bytes);
            if let Some(token) = SessionToken::from_text(&text) {
                prop_assert_eq!(token.to_text(), text);
            }
        }

        #[test]
        fn arbitrary_text_never_panics(text in any::<String>()) {
            if let Some(token) = SessionToken::from_text(&text) {
                prop_assert_eq!(token.to_text(), text);
            }
        }
    }
}
