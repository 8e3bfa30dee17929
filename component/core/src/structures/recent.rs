//! A map that forgets what was not touched for long, in bounded memory.

use std::collections::BTreeMap;

/// Keeps the latest entries up to some weight at least, and at most twice that.
#[derive(Clone, Debug)]
pub struct Recent<K, V> {
    half: u64,
    /// The weight of `latest`.
    weight: u64,
    latest: BTreeMap<K, (V, u64)>,
    /// Those that go next.
    earlier: BTreeMap<K, (V, u64)>,
}

impl<K: Ord, V> Recent<K, V> {
    /// An empty one that keeps so much at least.
    pub fn keeping(half: u64) -> Self {
        Self { half, weight: 0, latest: BTreeMap::new(), earlier: BTreeMap::new() }
    }

    /// Adds an entry, or replaces it.
    pub fn insert(&mut self, key: K, value: V, weight: u64) {
        self.replace_with(key, weight, |_| value);
    }

    /// The same with a value that is computed from the previous one.
    pub fn replace_with(&mut self, key: K, weight: u64, update: impl FnOnce(Option<V>) -> V) {
        let value = update(self.remove(&key).map(|(_, value)| value));
        if self.weight >= self.half {
            (self.earlier, self.weight) = (std::mem::take(&mut self.latest), 0);
        }
        self.weight += weight;
        self.latest.insert(key, (value, weight));
    }

    /// Takes an entry out.
    pub fn remove(&mut self, key: &K) -> Option<(K, V)> {
        let latest = self.latest.remove_entry(key).inspect(|(_, (_, weight))| self.weight -= weight);
        latest.or_else(|| self.earlier.remove_entry(key)).map(|(key, (value, _))| (key, value))
    }

    /// Whether it has no entry.
    pub fn is_empty(&self) -> bool {
        self.latest.is_empty() && self.earlier.is_empty()
    }

    /// Forgets all entries.
    pub fn clear(&mut self) {
        *self = Self::keeping(self.half);
    }

    /// All entries.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.latest.iter_mut().chain(&mut self.earlier).map(|(key, (value, _))| (key, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_are_kept_and_the_others_go() {
        let mut recent = Recent::keeping(6);
        (0..100).for_each(|n| recent.insert(n, n, 2));
        recent.insert(97, 7, 2);
        let mut kept: Vec<(i32, i32)> = recent.iter_mut().map(|(key, value)| (*key, *value)).collect();
        kept.sort_unstable();
        assert!((3..=6).contains(&kept.len()), "{kept:?}");
        assert_eq!(kept[kept.len() - 3..], [(97, 7), (98, 98), (99, 99)]);
        assert_eq!((recent.remove(&97), recent.remove(&97)), (Some((97, 7)), None));
    }
}
