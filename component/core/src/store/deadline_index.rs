//! A sorted set of deadlines with their table slots.
//!
//! Deadlines mostly arrive in ascending order, which leaves the nodes of a `BTreeSet` half empty.
//! This index then takes 12 bytes per deadline instead of 33.

use crate::structures::blocks::{BlockPosition, Blocks};
use crate::time::Timestamp;

/// The halves of a deadline, and a slot. A `u64` would add padding.
type Packed = [u32; 3];

fn unpack([high, low, slot]: Packed) -> (Timestamp, u32) {
    (Timestamp(u64::from(high) << 32 | u64::from(low)), slot)
}

#[derive(Debug, Default)]
pub(super) struct DeadlineIndex(Blocks<Packed, 128>);

impl DeadlineIndex {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn first(&self) -> Option<Timestamp> {
        self.0.get(self.0.start()).map(|it| unpack(it).0)
    }

    pub fn insert(&mut self, at: Timestamp, slot: u32) {
        if let Err(place) = self.search(at, slot) {
            self.0.insert_at(place, [(at.0 >> 32) as u32, at.0 as u32, slot]);
        }
    }

    /// Returns whether the deadline was present.
    pub fn remove(&mut self, at: Timestamp, slot: u32) -> bool {
        self.search(at, slot).map(|place| self.0.remove_at(place)).is_ok()
    }

    /// Iterates in order over the deadlines from `least` on.
    pub fn starting_at(&self, least: Timestamp) -> impl Iterator<Item = (Timestamp, u32)> + '_ {
        self.0.range(self.search(least, 0).unwrap_or_else(|place| place), self.0.end()).map(unpack)
    }

    /// Iterates over the slots whose deadline is at or before `time`, earliest first.
    pub fn due_by(&self, time: Timestamp) -> impl Iterator<Item = u32> + '_ {
        self.0.iter().map(unpack).take_while(move |(at, _)| *at <= time).map(|(_, slot)| slot)
    }

    fn search(&self, at: Timestamp, slot: u32) -> Result<BlockPosition, BlockPosition> {
        self.0.search(|it| unpack(*it).cmp(&(at, slot)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(8))]

        #[test]
        fn index_matches_a_sorted_set(steps in prop::collection::vec((0..3, 0..200_u64, 0..3_u32), 1_000)) {
            let (mut index, mut model) = (DeadlineIndex::default(), BTreeSet::new());
            for (action, time, slot) in steps {
                let at = Timestamp(time << 28);
                if action == 0 {
                    prop_assert_eq!(index.remove(at, slot), model.remove(&(at, slot)));
                } else {
                    index.insert(at, slot);
                    model.insert((at, slot));
                }
                prop_assert_eq!(index.first(), model.first().map(|it| it.0));
                prop_assert!(index.starting_at(at).eq(model.range((at, 0)..).copied()));
                prop_assert!(index.due_by(at).eq(model.range(..=(at, u32::MAX)).map(|it| it.1)));
            }
        }
    }
}
