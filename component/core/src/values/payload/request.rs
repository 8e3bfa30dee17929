//! The entry that records a request with an idempotency key.
//!
//! It is the expiry of an element that nobody has added, in a set with a reserved name. So no client sees it, it goes by itself, and it
//! costs one entry. The element is JSON: `[key, digest, effect]`.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::expiry::target;
use crate::ids::clock::Stamp;
use crate::ids::digest::hash;
use crate::ids::dot::{Dot, Seq};
use crate::values::cell::{Cell, DataType, IN_PAIR};

const NAME: &str = "\0idempotency-key";

/// The cell of all these entries.
pub fn cell() -> Cell {
    Cell::of_key(NAME, DataType::GSet).expiry()
}

/// Whether it is [`cell`].
pub fn is_cell(cell: &Cell) -> bool {
    (cell.leaf, cell.key_type, &*cell.name) == (DataType::Expiry, DataType::GSet, NAME)
}

/// What the entries with this key begin with, in the index of their cell.
pub fn prefix(key: &str) -> Vec<u8> {
    target(DataType::GSet, format!("[{},", serde_json::Value::from(key)).as_bytes())
}

/// How a sequenced key begins. A client id, a colon and a sequence number follow.
pub const SEQUENCED: &str = "dayfly-seq:";
/// How the key of a trigger's write begins. No header can contain a null byte.
pub const OF_TRIGGER: &str = "\0trigger ";
/// Client ids are random, and this long so that they cannot be guessed.
const CLIENT_ID_BYTES: RangeInclusive<usize> = 16..=64;
/// The bytes that a client id may contain. Comparisons would mispredict on random ids.
static IS_ID_BYTE: [bool; 256] = {
    let (mut table, mut byte) = ([false; 256], 0_u8);
    while byte.is_ascii() {
        table[byte as usize] = byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        byte += 1;
    }
    table
};

/// Who has chosen an idempotency key, which decides how long it is kept and in which budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// The application.
    Caller,
    /// A client library, for its automatic retries.
    Sequenced,
    /// The database.
    Internal,
}

impl KeyKind {
    /// The kind of a key.
    pub fn of(key: &str) -> Self {
        match sequence(key.as_bytes()) {
            Some(_) => Self::Sequenced,
            None if key.starts_with(OF_TRIGGER) => Self::Internal,
            None => Self::Caller,
        }
    }

    /// The kind of the key in a record, without parsing all of it.
    pub fn of_payload(payload: &[u8]) -> Self {
        match sequence_of_payload(payload) {
            Some(_) => Self::Sequenced,
            None if escaped_key(payload).starts_with(br"\u0000trigger ") => Self::Internal,
            None => Self::Caller,
        }
    }
}

/// Splits a sequenced key into all that precedes its sequence number, and that number.
pub fn sequence(key: &[u8]) -> Option<(&[u8], u64)> {
    let (client, digits) = split_client(key)?;
    Some((client, decimal(digits)?))
}

/// The sequence number in a record, if its key is sequenced.
pub fn sequence_of_payload(payload: &[u8]) -> Option<u64> {
    let (_, rest) = split_client(DataType::Expiry.element(payload).get(KEY_OFFSET..)?)?;
    decimal(rest.split(|byte| *byte == b'"').next()?)
}

/// Splits a text that starts like a sequenced key after the colon that ends its client id.
fn split_client(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = text.strip_prefix(SEQUENCED.as_bytes())?;
    let id_bytes = rest.iter().position(|byte| !IS_ID_BYTE[usize::from(*byte)])?;
    (rest[id_bytes] == b':' && CLIENT_ID_BYTES.contains(&id_bytes))
        .then(|| text.split_at(SEQUENCED.len() + id_bytes + 1))
}

fn decimal(digits: &[u8]) -> Option<u64> {
    let append = |number: u64, digit: &u8| number.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into());
    digits.iter().try_fold(0, append).filter(|_| !digits.is_empty())
}

/// The key of a record as JSON has it, up to the first quote. A sequenced key needs no escapes.
fn escaped_key(payload: &[u8]) -> &[u8] {
    let rest = DataType::Expiry.element(payload).get(KEY_OFFSET..).unwrap_or_default();
    rest.split(|byte| *byte == b'"').next().unwrap_or_default()
}

/// Where the key begins in the element of a record: after the type, a bracket and a quote.
const KEY_OFFSET: usize = 3;

/// What the records of one client begin with. `client` is the first part of [`sequence`].
pub fn prefix_of_client(client: &[u8]) -> Vec<u8> {
    target(DataType::GSet, &[b"[\"", client].concat())
}

/// What the records begin with that have the same sequenced key as this one.
pub fn prefix_of_sequenced(payload: &[u8]) -> &[u8] {
    let element = DataType::Expiry.element(payload);
    element.get(..=KEY_OFFSET + escaped_key(payload).len()).unwrap_or(element)
}

/// The key, the digest of the request, and what it did. Members' format 2 has no effect.
#[derive(Debug, Serialize, Deserialize)]
pub struct Recorded(pub String, pub String, #[serde(default)] pub Option<Effect>);

/// How many dots the request made before this entry's, and what it added to counters: enough for any replica to undo it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Effect(pub u64, pub Vec<Added>);

/// A counter by name, path and type; how many dots before the record its total was written; the
/// amount; and the generation of the counter, which is omitted if it is 0.
#[derive(Debug, Serialize, Deserialize)]
pub struct Added(
    String,
    Vec<String>,
    u8,
    u64,
    i128,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<u64>,
);

/// An entry that a request has replaced with a value of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Overwritten {
    /// A hash of the entry's item and writer.
    hash: u32,
    seq: u64,
}

impl Overwritten {
    /// The entry with this dot in this item.
    pub fn new(cell: &Cell, element: &[u8], dot: Dot) -> Self {
        let parts = [&cell.hash().to_be_bytes()[..], element, &{ dot.writer.0 }.to_be_bytes()];
        // The lower half is as good as the whole.
        Self { hash: hash(parts) as u32, seq: dot.seq.0 }
    }
}

/// The hash of an item for which a request made no entry, because the value was already there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Skipped(u32);

/// The most skipped items that a record names. Beyond that, it says only that there were some.
const SKIPPED_MAX: usize = 64;

impl Skipped {
    /// The item in this cell. `element` is empty outside sets.
    pub fn new(cell: &Cell, element: &[u8]) -> Self {
        // The lower half is as good as the whole.
        Self(hash([&cell.hash().to_be_bytes()[..], element]) as u32)
    }

    fn text(self) -> String {
        format!("{:x}", self.0)
    }
}

impl Effect {
    /// Adds the overwritten entries, the skipped items and the stamp of a replaced TTL. They are
    /// stored as the name, the path and the dot offset of a counter of type 0, which members of
    /// older formats ignore. Its amount is 1 if any item was skipped.
    pub fn with_notes(mut self, overwritten: &[Overwritten], skipped: &[Skipped], replaced_ttl: Option<Stamp>) -> Self {
        if !overwritten.is_empty() || !skipped.is_empty() || replaced_ttl.is_some() {
            let texts: Vec<String> = overwritten.iter().map(|it| format!("{:08x}{:x}", it.hash, it.seq)).collect();
            let named = if skipped.len() <= SKIPPED_MAX { skipped } else { &[] };
            let path = named.iter().map(|item| item.text()).collect();
            let Stamp(replaced_ttl) = replaced_ttl.unwrap_or_default();
            self.1.push(Added(texts.join(" "), path, 0, replaced_ttl, (!skipped.is_empty()).into(), None));
        }
        self
    }

    fn notes(&self) -> impl Iterator<Item = &Added> {
        self.1.iter().filter(|added| added.2 == 0)
    }

    /// The greatest stamp of the TTLs that the request has replaced, or the least of all stamps.
    pub fn replaced_ttl(&self) -> Stamp {
        self.notes().map(|note| Stamp(note.3)).max().unwrap_or_default()
    }

    /// Whether the request may have skipped this item. Older formats do not record it.
    pub fn may_have_skipped(&self, item: Skipped) -> bool {
        let mut notes = self.notes().filter(|note| note.4 != 0);
        notes.any(|Added(_, named, ..)| named.is_empty() || named.contains(&item.text()))
    }

    /// The entries that the request has overwritten.
    pub fn overwritten(&self) -> impl Iterator<Item = Overwritten> + '_ {
        let texts = self.notes().flat_map(|note| note.0.split(' '));
        texts.filter_map(|text| {
            let (hash, seq) = text.split_at_checked(8)?;
            Some(Overwritten { hash: u32::from_str_radix(hash, 16).ok()?, seq: u64::from_str_radix(seq, 16).ok()? })
        })
    }
}

impl Recorded {
    /// `None`: somebody has written something else under the reserved name.
    pub fn parse(payload: &[u8]) -> Option<Self> {
        serde_json::from_slice(&DataType::Expiry.element(payload)[1..]).ok()
    }
}

impl Added {
    /// See the type.
    pub fn new(cell: &Cell, dots_before: u64, amount: i128) -> Self {
        let path = cell.path.iter().map(|field| field.to_string()).collect();
        Self(
            cell.name.to_string(),
            path,
            cell.type_number(),
            dots_before,
            amount,
            (cell.generation > 0).then_some(cell.generation),
        )
    }

    /// The dot of the total that it wrote, given the dot of the record.
    pub fn dot(&self, record: Dot) -> Dot {
        Dot { seq: Seq(record.seq.0.saturating_sub(self.3)), ..record }
    }

    /// The amount, negative for a decrement.
    pub fn amount(&self) -> i128 {
        self.4
    }

    /// `None`: it names no counter, or an amount that none can take.
    pub fn counter(&self) -> Option<Cell> {
        let Self(name, path, number, _, amount, generation) = self;
        let leaf = DataType::from_number(number & !IN_PAIR).filter(|leaf| leaf.is_counter())?;
        let with_fields = if number & IN_PAIR == 0 { DataType::Map } else { DataType::Pair };
        let key_type = if path.is_empty() { leaf } else { with_fields };
        let path = path.iter().map(|field| field.as_str().into()).collect();
        let cell = Cell { name: name.as_str().into(), key_type, path, leaf, generation: generation.unwrap_or(0) };
        (cell.is_valid() && u64::try_from(amount.unsigned_abs()).is_ok()).then_some(cell)
    }
}

/// Whether two payloads may have the same key. It is quick, and wrong only for keys that contain a quote and a comma.
pub fn may_share_key(one: &[u8], other: &[u8]) -> bool {
    let [one, other] = [one, other].map(|payload| DataType::Expiry.element(payload));
    let common = std::iter::zip(one, other).take_while(|(a, b)| a == b).count();
    one[..common].windows(3).any(|part| part == b"\",\"")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::time::Timestamp;
    use crate::values::payload::expiry::Expiry;

    proptest! {
        #[test]
        fn a_key_and_its_record_have_the_same_sequence_number(
            id in "[a-zA-Z0-9_-]{12,68}",
            digits in "[0-9]{0,21}",
            invalid in prop::option::of((r#"[+ é":]"#, any::<prop::sample::Index>())),
        ) {
            let mut key = format!("{SEQUENCED}{id}:{digits}");
            if let Some((character, index)) = &invalid {
                key.insert_str(index.index(key.len() + 1), character);
            }
            let expected = digits.parse().ok().filter(|_| invalid.is_none() && (16..=64).contains(&id.len()));
            prop_assert_eq!(sequence(key.as_bytes()).map(|(_, number)| number), expected);
            let record = serde_json::to_vec(&Recorded(key, String::new(), None)).unwrap();
            let expiry = Expiry { stamp: Stamp::default(), at: Timestamp(1), is_lifted: false };
            prop_assert_eq!(sequence_of_payload(&expiry.payload(DataType::GSet, &record)), expected);
        }
    }
}
