//! Additive hashes of sets of dots, which can be updated in constant time when a dot is added or
//! removed.
//!
//! Each dot contributes its writer id multiplied by a hash of its sequence number. This is the
//! multilinear hash of Carter and Wegman (*Universal classes of hash functions*, 1979), keyed by
//! the random writer ids. Two different states with the same writers therefore collide with a
//! probability of about 2^-64, regardless of what was written. The hash does not protect against a
//! malicious replica, which could write arbitrary data anyway.

use crate::ids::dot::WriterId;

/// A 128-bit hash of a set. The digest of a union of disjoint sets is the sum of their digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Digest(pub [u64; 2]);

/// Hashes a sequence number. Multiplying the result by a writer's `DigestKeys` yields the digest of
/// that writer's dot.
pub fn hash_seq(seq: u64) -> Digest {
    // The fractional parts of the golden ratio and of the square root of 2, made odd.
    Digest([0x9e37_79b9_7f4a_7c15, 0x6a09_e667_f3bc_c909].map(|odd| mix(seq.wrapping_add(1).wrapping_mul(odd))))
}

impl Digest {
    /// Placeholder that a replica sends instead of its state digest while it is loading a
    /// checkpoint. Peers must neither compare their state with it nor conclude that the database is
    /// empty.
    pub const STILL_LOADING: Self = Self([u64::MAX; 2]);

    /// Returns the digest of a single dot.
    pub fn of(writer: WriterId, seq: u64) -> Self {
        hash_seq(seq).with_keys(DigestKeys::of(writer))
    }

    /// Multiplies a hashed sequence number (see [`hash_seq`]) by writer keys, which yields the
    /// digest of those writers' dots with that sequence number.
    pub fn with_keys(self, keys: DigestKeys) -> Self {
        Self([self.0[0].wrapping_mul(keys.0[0]), self.0[1].wrapping_mul(keys.0[1])])
    }

    /// Adds the digest of a disjoint set.
    pub fn add(&mut self, other: Self) {
        self.0[0] = self.0[0].wrapping_add(other.0[0]);
        self.0[1] = self.0[1].wrapping_add(other.0[1]);
    }

    /// Subtracts the digest of a subset.
    pub fn subtract(&mut self, other: Self) {
        self.0[0] = self.0[0].wrapping_sub(other.0[0]);
        self.0[1] = self.0[1].wrapping_sub(other.0[1]);
    }

    /// Returns the digest of the multiset that contains each element `count` times.
    pub fn times(self, count: u64) -> Self {
        Self(self.0.map(|word| word.wrapping_mul(count)))
    }
}

/// The hash multipliers derived from a writer id. The hash is linear, so the keys of several
/// writers can be summed and multiplied once.
#[derive(Clone, Copy, Debug, Default)]
pub struct DigestKeys([u64; 2]);

impl DigestKeys {
    /// Derives a writer's hash multipliers from its id.
    #[inline]
    pub fn of(writer: WriterId) -> Self {
        let (high, low) = ((writer.0 >> 64) as u64, writer.0 as u64);
        Self([low, high ^ low.rotate_left(32)])
    }

    /// Adds the hash multipliers of other writers to these.
    #[inline]
    pub fn add(&mut self, others: Self) {
        self.0[0] = self.0[0].wrapping_add(others.0[0]);
        self.0[1] = self.0[1].wrapping_add(others.0[1]);
    }
}

/// Hashes a sequence of byte strings. The result is stable across replicas and versions, but does
/// not resist deliberate collisions.
pub fn hash<'t>(texts: impl IntoIterator<Item = &'t [u8]>) -> u64 {
    texts.into_iter().fold(0, |hash, text| {
        // A copy of variable length would be a call into the host.
        let (whole, rest) = text.as_chunks();
        let last = (!rest.is_empty()).then(|| rest.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)));
        let words = whole.iter().copied().map(u64::from_le_bytes).chain(last);
        words.chain([text.len() as u64]).fold(hash, |hash, word| mix(hash.rotate_left(5) ^ word))
    })
}

impl std::fmt::Display for Digest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}{:016x}", self.0[0], self.0[1])
    }
}

/// Mixes a 64-bit word bijectively, so that each input bit flips about half of the output bits.
/// This is the finaliser of Steele, Lea and Flood, *Fast splittable pseudorandom number generators*
/// (OOPSLA 2014), D. Stafford's variant 13.
pub fn mix(word: u64) -> u64 {
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}
