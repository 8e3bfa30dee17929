//! Remembers where searches of a sorted sequence have ended, by a hash of what they looked for.
//!
//! Each step of a binary search over names misses the CPU's caches. A remembered position is only a
//! hint, so a stale or colliding one costs a few comparisons and changes no result.

use std::cell::Cell;
use std::cmp::Ordering;

use super::blocks::{BlockPosition, Blocks};

/// A shorter sequence is searched quickly enough.
const ELEMENTS_MIN: usize = 1 << 10;
const SLOTS_MAX: usize = 1 << 15;

#[derive(Clone, Copy, Default)]
struct Slot {
    hash: u32,
    position: BlockPosition,
}

/// A direct-mapped cache of positions.
#[derive(Default)]
pub struct PositionCache {
    slots: Box<[Cell<Slot>]>,
}

impl PositionCache {
    /// Keeps about one slot per element, up to a limit.
    pub fn grow_for(&mut self, elements: usize) {
        if elements >= ELEMENTS_MIN.max(2 * self.slots.len()) && self.slots.len() < SLOTS_MAX {
            self.slots = vec![Cell::default(); elements.next_power_of_two().min(SLOTS_MAX)].into();
        }
    }

    /// Works like [`Blocks::search`], but first looks where the last search with `hash` ended.
    pub fn search(
        &self,
        sorted: &Blocks<u32>,
        hash: u32,
        order: impl Fn(&u32) -> Ordering,
    ) -> Result<BlockPosition, BlockPosition> {
        if self.slots.is_empty() {
            return sorted.search(order);
        }
        let slot = &self.slots[hash as usize % self.slots.len()];
        let known = Some(slot.get()).filter(|it| it.hash == hash);
        let found = known.and_then(|it| sorted.search_beside(it.position, &order));
        let found = found.unwrap_or_else(|| sorted.search(&order));
        slot.set(Slot { hash, position: found.unwrap_or_else(|place| place) });
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_positions_change_no_result() {
        let (mut cache, mut sorted) = (PositionCache::default(), Blocks::<u32>::new());
        for step in 0..20_000_u32 {
            let target = step.wrapping_mul(2_654_435_761) % 3_001;
            let order = |element: &u32| element.cmp(&target);
            let found = cache.search(&sorted, target / 2, order);
            let element_at = |place| sorted.get(place);
            assert_eq!(
                found.map(element_at).map_err(element_at),
                sorted.search(order).map(element_at).map_err(element_at)
            );
            match found {
                Ok(place) if step % 3 == 0 => _ = sorted.remove_at(place),
                Ok(_) => {}
                Err(place) => sorted.insert_at(place, target),
            }
            cache.grow_for(sorted.iter().count());
        }
        assert!(!cache.slots.is_empty());
    }
}
