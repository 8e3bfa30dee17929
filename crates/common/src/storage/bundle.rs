//! The bundle format, which packs several checkpoint parts into one value: a version byte, followed
//! by each part's length-prefixed key and length-prefixed chunk.

use std::collections::BTreeSet;

/// The maximum size of a bundle (several checkpoint parts packed into one value), unless a single
/// part is larger. The size fits DynamoDB's limit of 400 KB including the key, the lowest among
/// Spin's stores.
pub const BUNDLE_BYTES_MAX: usize = 384 << 10;

/// The format version, stored in the first byte of a bundle.
const VERSION: u8 = 1;

/// A piece of a component's state (`checkpoint.part` of the WIT).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BundlePart {
    /// The part's name: the writer id, a hyphen, and a suffix that identifies the part.
    pub key: String,
    /// The part's CRDT state, encoded.
    pub chunk: Vec<u8>,
}

impl BundlePart {
    /// Creates the only part of a delta that holds the changes of any number of writers.
    pub fn of_merged_delta(chunk: Vec<u8>) -> Self {
        Self { key: "merged-delta".to_owned(), chunk }
    }

    /// Returns the id of the writer whose dots this part covers.
    pub fn writer(&self) -> &str {
        self.key.split('-').next().unwrap_or_default()
    }

    /// Returns whether this part is a delta from the component's `journal.take`. A delta adds to
    /// the stored state, whereas a checkpoint part replaces an earlier part.
    pub fn is_delta(&self) -> bool {
        self.key.ends_with("-delta")
    }

    /// Returns the part's encoded size in a bundle.
    pub fn stored_bytes(&self) -> usize {
        1 + self.key.len() + 4 + self.chunk.len()
    }
}

/// Checkpoint parts encoded as one value, with the ids of the writers that the parts belong to.
pub(super) struct Bundle {
    pub(super) bytes: Vec<u8>,
    pub(super) writers: BTreeSet<String>,
}

/// Packs parts in order into bundles of at most `BUNDLE_BYTES_MAX` bytes.
pub(super) fn encode(parts: impl Iterator<Item = BundlePart>) -> Vec<Bundle> {
    let mut bundles: Vec<Bundle> = Vec::new();
    for part in parts {
        let fits = |bundle: &&mut Bundle| bundle.bytes.len() + part.stored_bytes() <= BUNDLE_BYTES_MAX;
        let bundle = match bundles.last_mut().filter(fits) {
            Some(bundle) => bundle,
            None => {
                bundles.push(Bundle { bytes: vec![VERSION], writers: BTreeSet::new() });
                bundles.last_mut().expect("one was added")
            }
        };
        append(&mut bundle.bytes, &part);
        bundle.writers.insert(part.writer().to_owned());
    }
    bundles
}

/// Appends a single bundle with all `parts` to `bytes`, regardless of the size limit.
pub fn encode_whole(bytes: &mut Vec<u8>, parts: Vec<BundlePart>) {
    bytes.reserve_exact(encoded_bytes(&parts));
    bytes.push(VERSION);
    parts.into_iter().for_each(|part| append(bytes, &part));
}

/// Returns the size of a bundle with these parts.
pub(super) fn encoded_bytes(parts: &[BundlePart]) -> usize {
    1 + parts.iter().map(BundlePart::stored_bytes).sum::<usize>()
}

fn append(bytes: &mut Vec<u8>, part: &BundlePart) {
    let key_length = u8::try_from(part.key.len()).expect("a name has at most 64 characters");
    let chunk_length = u32::try_from(part.chunk.len()).expect("a chunk fits in 32-bit WebAssembly memory");
    bytes.push(key_length);
    bytes.extend_from_slice(part.key.as_bytes());
    bytes.extend_from_slice(&chunk_length.to_le_bytes());
    bytes.extend_from_slice(&part.chunk);
}

/// Returns the key of the first part of a bundle that may be corrupt, if it names a writer.
pub(super) fn first_key(bytes: &[u8]) -> Option<&str> {
    let key = std::str::from_utf8(bytes.get(2..2 + usize::from(*bytes.get(1)?))?).ok()?;
    key.split_once('-').is_some_and(|(writer, _)| u128::from_str_radix(writer, 16).is_ok()).then_some(key)
}

/// Decodes a bundle. Returns `None` if it is corrupt or has an unknown version.
pub fn decode(bytes: &[u8]) -> Option<Vec<BundlePart>> {
    let (version, mut rest) = bytes.split_first()?;
    if *version != VERSION {
        return None;
    }
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let (key_length, tail) = rest.split_first()?;
        let (key, tail) = tail.split_at_checked(usize::from(*key_length))?;
        let (chunk_length, tail) = tail.split_first_chunk()?;
        let (chunk, tail) = tail.split_at_checked(u32::from_le_bytes(*chunk_length) as usize)?;
        parts.push(BundlePart { key: String::from_utf8(key.to_vec()).ok()?, chunk: chunk.to_vec() });
        rest = tail;
    }
    Some(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(key: &str, length: usize) -> BundlePart {
        BundlePart { key: key.to_owned(), chunk: vec![7; length] }
    }

    #[test]
    fn parts_round_trip() {
        let parts = vec![part("00ff-0", 0), part("00ff-1", 300), part("abcd-0", 70_000)];
        let bundles = encode(parts.clone().into_iter());
        assert_eq!(bundles.len(), 1);
        assert_eq!(bundles[0].writers, BTreeSet::from(["00ff".to_owned(), "abcd".to_owned()]));
        assert_eq!(decode(&bundles[0].bytes), Some(parts));
    }

    #[test]
    fn bundles_are_split_at_the_size_limit() {
        let half = BUNDLE_BYTES_MAX / 2;
        let parts = [part("a-0", half), part("a-1", 10), part("b-0", half), part("c-0", 3 * half), part("d-0", 1)];
        let bundles = encode(parts.clone().into_iter());
        assert_eq!(bundles.iter().map(|bundle| bundle.writers.len()).collect::<Vec<_>>(), [1, 1, 1, 1]);
        let all = bundles.iter().flat_map(|bundle| decode(&bundle.bytes).expect("a bundle"));
        assert_eq!(all.collect::<Vec<_>>(), parts);
    }

    #[test]
    fn truncated_bundles_are_rejected() {
        let bytes = encode([part("00ff-0", 5), part("00ff-1", 9)].into_iter()).remove(0).bytes;
        let whole = [1, bytes.len() - 9 - 4 - 6 - 1, bytes.len()];
        for length in 0..=bytes.len() {
            assert_eq!(decode(&bytes[..length]).is_some(), whole.contains(&length), "{length}");
        }
        assert_eq!(decode(&[2]), None);
    }
}
