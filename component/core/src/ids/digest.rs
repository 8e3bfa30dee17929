//! Digests: sums that stand for sets of dots, so that they follow each change in constant time.
//!
//! A dot's share is its writer's id times a well-mixed word that its number gives: the multilinear hash of Carter and Wegman
//! (*Universal classes of hash functions*, 1979) with the ids, which are random, as its keys. So two states of the same writers
//! share a root by a chance of some 2^-64, whatever the writers did. It is no defence against a replica that lies, which could as
//! well write what it wants.

use crate::ids::dot::WriterId;

/// 128 bits that stand for a set; the digest of a union of disjoint sets is the sum of theirs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Digest(pub [u64; 2]);

/// What a number of a dot gives to the digests of all writers' dots of this number.
pub fn spread(seq: u64) -> Digest {
    // The fractional parts of the golden ratio and of the root of 2, made odd.
    Digest([0x9e37_79b9_7f4a_7c15, 0x6a09_e667_f3bc_c909].map(|odd| mix(seq.wrapping_add(1).wrapping_mul(odd))))
}

impl Digest {
    /// What a replica tells in place of its root while it has stored state that is not joined yet: nobody is to compare with it, and
    /// nobody is to think that there is no database.
    pub const STILL_LOADING: Self = Self([u64::MAX; 2]);

    /// The digest of one dot.
    pub fn of(writer: WriterId, seq: u64) -> Self {
        spread(seq).by(Keys::of(writer))
    }

    /// What numbers give, as [`spread`] has it, to the digests of the dots of writers with these keys.
    pub fn by(self, keys: Keys) -> Self {
        Self([self.0[0].wrapping_mul(keys.0[0]), self.0[1].wrapping_mul(keys.0[1])])
    }

    /// Adds the digest of another set.
    pub fn add(&mut self, other: Self) {
        self.0[0] = self.0[0].wrapping_add(other.0[0]);
        self.0[1] = self.0[1].wrapping_add(other.0[1]);
    }

    /// Takes the digest of a part of the set away.
    pub fn subtract(&mut self, other: Self) {
        self.0[0] = self.0[0].wrapping_sub(other.0[0]);
        self.0[1] = self.0[1].wrapping_sub(other.0[1]);
    }

    /// The digest of a set that has each element so many times.
    pub fn times(self, count: u64) -> Self {
        Self(self.0.map(|word| word.wrapping_mul(count)))
    }
}

/// What a writer's id is multiplied as; of several writers the sum, since each gives its share by itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct Keys([u64; 2]);

impl Keys {
    /// Those of one writer.
    #[inline]
    pub fn of(writer: WriterId) -> Self {
        let (high, low) = ((writer.0 >> 64) as u64, writer.0 as u64);
        Self([low, high ^ low.rotate_left(32)])
    }

    /// Adds those of others.
    #[inline]
    pub fn add(&mut self, others: Self) {
        self.0[0] = self.0[0].wrapping_add(others.0[0]);
        self.0[1] = self.0[1].wrapping_add(others.0[1]);
    }
}

/// A hash of texts, the same for every replica and version. It is no defence against who looks for texts with the same one.
pub fn hash<'t>(texts: impl IntoIterator<Item = &'t [u8]>) -> u64 {
    texts.into_iter().fold(0, |hash, text| {
        let words = text.chunks(8).map(|bytes| {
            let mut word = [0; 8];
            word[..bytes.len()].copy_from_slice(bytes);
            u64::from_le_bytes(word)
        });
        words.chain([text.len() as u64]).fold(hash, |hash, word| mix(hash.rotate_left(5) ^ word))
    })
}

impl std::fmt::Display for Digest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}{:016x}", self.0[0], self.0[1])
    }
}

/// A bijection of 64-bit words in which each bit of the input changes about half of the output: the finaliser of
/// Steele, Lea and Flood, *Fast splittable pseudorandom number generators* (OOPSLA 2014), variant 13 of D. Stafford.
pub fn mix(word: u64) -> u64 {
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}
