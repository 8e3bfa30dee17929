//! A map with bounded memory that evicts the least recently inserted entries.

use std::collections::BTreeMap;

/// A cache of weighted entries that evicts the oldest ones in batches. It retains the most recent
/// entries up to at least a configured total weight, and at most twice that weight.
#[derive(Clone, Debug)]
pub struct Recent<K, V> {
    half: u64,
    /// Total weight of the entries in `latest`.
    weight: u64,
    latest: BTreeMap<K, (V, u64)>,
    /// The older entries, which are all discarded when `latest` becomes full.
    earlier: BTreeMap<K, (V, u64)>,
}

impl<K: Ord, V> Recent<K, V> {
    /// Creates an empty map that retains recent entries up to a total weight of at least `half`.
    pub fn with_weight(half: u64) -> Self {
        Self { half, weight: 0, latest: BTreeMap::new(), earlier: BTreeMap::new() }
    }

    /// Inserts an entry, replacing any existing entry for `key`.
    pub fn insert(&mut self, key: K, value: V, weight: u64) {
        self.remove(&key);
        if self.weight >= self.half {
            (self.earlier, self.weight) = (std::mem::take(&mut self.latest), 0);
        }
        self.weight += weight;
        self.latest.insert(key, (value, weight));
    }

    /// Removes and returns the entry for `key`, if present.
    pub fn remove(&mut self, key: &K) -> Option<(K, V)> {
        let latest = self.latest.remove_entry(key).inspect(|(_, (_, weight))| self.weight -= weight);
        latest.or_else(|| self.earlier.remove_entry(key)).map(|(key, (value, _))| (key, value))
    }

    /// Returns the value for `key`, if present.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.latest.get(key).or_else(|| self.earlier.get(key)).map(|(value, _)| value)
    }

    /// Returns whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.latest.is_empty() && self.earlier.is_empty()
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        *self = Self::with_weight(self.half);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_recent_entries_and_evicts_old_ones() {
        let mut recent = Recent::with_weight(6);
        (0..100).for_each(|n| recent.insert(n, n, 2));
        recent.insert(97, 7, 2);
        let kept: Vec<(i32, i32)> = (0..100).filter_map(|key| Some((key, *recent.get(&key)?))).collect();
        assert!((3..=6).contains(&kept.len()), "{kept:?}");
        assert_eq!(kept[kept.len() - 3..], [(97, 7), (98, 98), (99, 99)]);
        assert_eq!((recent.remove(&97), recent.remove(&97)), (Some((97, 7)), None));
    }
}
