//! Runs several binary searches in lockstep.
//!
//! In a large index, each step of a search waits for a cache miss, and WebAssembly cannot prefetch.
//! The CPU does overlap the misses of independent searches.

use std::array;

use super::{BlockPosition, Blocks};

/// How many searches run together. A core has about this many cache misses in flight.
pub const LANES: usize = 16;

impl<T: Copy, const B: usize> Blocks<T, B> {
    /// Returns, for each of [`LANES`] targets, the position of the last element that is not
    /// greater, or the start if there is none.
    ///
    /// `read_key` should touch all the memory that `is_at_most` needs. That gets a key and the
    /// number of a target, and returns whether the key is at most the target.
    pub fn search_in_lockstep<K: Copy>(
        &self,
        read_key: impl Fn(T) -> K,
        is_at_most: impl Fn(K, usize) -> bool,
    ) -> [BlockPosition; LANES] {
        if self.is_empty() {
            return [self.start(); LANES];
        }
        let numbers = bisect([self.block_count(); LANES], |_, number| read_key(self.block(number)[0]), &is_at_most);
        let blocks = numbers.map(|number| self.block(number));
        let indices = bisect(blocks.map(<[T]>::len), |lane, index| read_key(blocks[lane][index]), &is_at_most);
        array::from_fn(|lane| BlockPosition::new(numbers[lane], indices[lane]))
    }
}

/// Returns each lane's last index whose key is at most its target, or 0. No length may be 0.
fn bisect<K: Copy>(
    mut lengths: [usize; LANES],
    read_key: impl Fn(usize, usize) -> K,
    is_at_most: impl Fn(K, usize) -> bool,
) -> [usize; LANES] {
    let mut lows = [0; LANES];
    while lengths.iter().any(|length| *length > 1) {
        // Read all keys first, because a mispredicted comparison would discard the later reads.
        let keys: [K; LANES] = array::from_fn(|lane| read_key(lane, lows[lane] + lengths[lane] / 2));
        for lane in 0..LANES {
            let half = lengths[lane] / 2;
            lows[lane] += half * usize::from(is_at_most(keys[lane], lane));
            lengths[lane] -= half;
        }
    }
    lows
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_lane_finds_the_last_element_up_to_its_target(
            elements in prop::collection::vec(0..300_u32, 0..200),
            targets in prop::array::uniform16(0..300_u32),
        ) {
            let mut blocks = Blocks::<u32, 8>::new();
            for element in elements {
                if let Err(place) = blocks.search(|other| other.cmp(&element)) {
                    blocks.insert_at(place, element);
                }
            }
            let found = blocks.search_in_lockstep(|element| element, |element, lane| element <= targets[lane]);
            for (place, target) in found.into_iter().zip(targets) {
                let expected = blocks.iter().filter(|element| *element <= target).max().or(blocks.iter().next());
                prop_assert_eq!(blocks.get(place), expected);
            }
        }
    }
}
