//! A non-cryptographic hash of all events in a run, used to check that runs are deterministic.

use std::fmt;

/// The offset basis of 64-bit FNV-1a.
const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const PRIME: u64 = 0x0000_0100_0000_01b3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunTraceHash(u64);

impl Default for RunTraceHash {
    fn default() -> Self {
        Self(OFFSET)
    }
}

impl RunTraceHash {
    pub fn add(&mut self, input: u64) {
        // The rotation makes the hash depend on input order, and the multiplication mixes the bits.
        self.0 = (self.0.rotate_left(23) ^ input).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 ^= self.0 >> 29;
    }

    pub fn value(self) -> u64 {
        self.0
    }
}

impl fmt::Display for RunTraceHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

pub fn digest(bytes: &[u8]) -> u64 {
    bytes.iter().fold(OFFSET, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME))
}

/// Derives a separate seed for each purpose from the run's seed, so that random draws for one
/// purpose do not affect the others.
pub fn seed_for(seed: u64, purpose: &str, index: u64) -> u64 {
    let mut trace = RunTraceHash::default();
    [seed, digest(purpose.as_bytes()), index].into_iter().for_each(|input| trace.add(input));
    trace.value()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trace_depends_on_order_and_content() {
        let of = |numbers: &[u64]| {
            let mut trace = RunTraceHash::default();
            numbers.iter().for_each(|input| trace.add(*input));
            trace.value()
        };
        assert_eq!(of(&[1, 2]), of(&[1, 2]));
        assert_ne!(of(&[1, 2]), of(&[2, 1]));
        assert_ne!(of(&[0]), of(&[0, 0]));
        assert_ne!(seed_for(1, "node", 2), seed_for(1, "node", 3));
        assert_ne!(seed_for(1, "node", 2), seed_for(1, "life", 2));
        assert_ne!(digest(b"ab"), digest(b"ba"));
    }
}
