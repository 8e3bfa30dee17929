//! Deterministic random number streams, each derived from a seed and a name.

use dayfly_common::Rng;

/// A seeded RNG. Keep the arithmetic in `new` and `below` unchanged, or the seeds in regression
/// tests will no longer reproduce their bugs.
#[derive(Clone, Debug)]
pub struct SimRng(Rng);

impl SimRng {
    /// Creates the stream named `purpose` for this seed.
    pub fn new(seed: u64, purpose: &str) -> Self {
        // Mix in the FNV-1a hash of `purpose`, so that streams with the same seed are independent.
        let hash = purpose
            .bytes()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
        let mut rng = Self(Rng::new(seed ^ hash));
        rng.number();
        rng
    }

    /// Returns 64 random bits.
    pub fn number(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a random number in `0..bound`. `bound` must not be 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.number() % bound
    }

    /// Shuffles `elements` in place (Fisher-Yates).
    pub fn shuffle<T>(&mut self, elements: &mut [T]) {
        for at in (1..elements.len()).rev() {
            let other = usize::try_from(self.below(at as u64 + 1)).unwrap_or(at);
            elements.swap(at, other);
        }
    }
}
