//! The key format and encoding of checkpoint objects.
//!
//! | key | contents |
//! |---|---|
//! | `state-TIME-RANDOM-NUMBER` | a magic line, the SHA-256 of the rest, and a bundle of parts |
//! | `claim-TIME-RANDOM` | empty; marks that a replica began a compaction at this time |

use std::fmt;

use sha2::{Digest, Sha256};

use crate::storage::{BundlePart, bundle};

const MAGIC: &[u8] = b"dayfly-object-1\n";
const HASH_LEN: usize = 32;

/// The key of a checkpoint object. Consecutive saves form a numbered chain in which each object
/// supersedes all lower-numbered ones, so readers skip those.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectName {
    /// Identifies the series of saves (chain) to which the object belongs: its start time in
    /// milliseconds since the Unix epoch, and a random number.
    pub(super) chain: (u64, u64),
    number: u64,
}

impl ObjectName {
    /// Returns the name of the first object in a new series of saves.
    pub(super) fn first(chain: (u64, u64)) -> Self {
        Self { chain, number: 0 }
    }

    /// Returns the name of the object that supersedes this one in the same series of saves.
    pub(super) fn next(self) -> Self {
        Self { number: self.number + 1, ..self }
    }

    pub(super) fn parse(key: &str) -> Option<Self> {
        let [ms, random, number] = numbers(key.strip_prefix("state-")?)?;
        Some(Self { chain: (ms, random), number }).filter(|name| name.to_string() == key)
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "state-{:012x}-{:016x}-{:08x}", self.chain.0, self.chain.1, self.number)
    }
}

/// Returns the key for a new claim, the marker object with which a replica announces a compaction.
pub(super) fn claim([ms, random]: [u64; 2]) -> String {
    format!("claim-{ms:012x}-{random:016x}")
}

/// Returns the timestamp in the key of a compaction marker, or `None` for any other key.
pub(super) fn claimed_at(key: &str) -> Option<u64> {
    numbers(key.strip_prefix("claim-")?).filter(|numbers| claim(*numbers) == key).map(|[ms, _]| ms)
}

fn numbers<const N: usize>(text: &str) -> Option<[u64; N]> {
    let numbers: Option<Vec<u64>> = text.split('-').map(|number| u64::from_str_radix(number, 16).ok()).collect();
    numbers?.try_into().ok()
}

pub(super) fn encode(parts: Vec<BundlePart>) -> Vec<u8> {
    let mut bytes = [MAGIC, &[0; HASH_LEN]].concat();
    bundle::encode_whole(&mut bytes, parts);
    let (hash, rest) = bytes[MAGIC.len()..].split_at_mut(HASH_LEN);
    hash.copy_from_slice(&Sha256::digest(rest));
    bytes
}

/// Decodes an object. Returns `None` if it is corrupt or has an unknown format.
pub(super) fn decode(bytes: &[u8]) -> Option<Vec<BundlePart>> {
    let (hash, rest) = bytes.strip_prefix(MAGIC)?.split_at_checked(HASH_LEN)?;
    (Sha256::digest(rest)[..] == *hash).then(|| bundle::decode(rest))?
}
