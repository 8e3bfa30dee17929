//! Named random streams for tests.

use dayfly_host::Rng;

/// One stream. Recorded seeds depend on how it derives its seed and reduces numbers to a range.
#[derive(Clone, Debug)]
pub struct Chance(Rng);

impl Chance {
    /// A generator whose numbers depend on the seed and on what it is for.
    pub fn new(seed: u64, purpose: &str) -> Self {
        // FNV-1a over the purpose, so that two purposes do not share numbers.
        let hash = purpose
            .bytes()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
        let mut chance = Self(Rng::new(seed ^ hash));
        chance.number();
        chance
    }

    /// 64 random bits.
    pub fn number(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number below `bound`, which is not 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.number() % bound
    }

    /// Puts the elements in a random order.
    pub fn shuffle<T>(&mut self, elements: &mut [T]) {
        for at in (1..elements.len()).rev() {
            let other = usize::try_from(self.below(at as u64 + 1)).unwrap_or(at);
            elements.swap(at, other);
        }
    }
}
