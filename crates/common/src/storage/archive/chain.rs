//! Packs consecutive small saves into a *chain* of objects. Performs no I/O.
//!
//! Each save repeats the earlier saves of its chain and so supersedes them. This costs a few
//! kilobytes per save, but a starting replica needs only one request per chain.

use std::collections::BTreeSet;

use super::object::ObjectName;
use crate::storage::BundlePart;

/// A small save repeats the data of earlier saves, so that it supersedes their objects. This limits
/// the repeated bytes. Beyond the limit, a save starts a new series of objects (a chain).
const REPEATED_BYTES_MAX: usize = 16 << 10;

/// The name and contents of the last object that this replica tried to upload.
#[derive(Debug, Default)]
pub(super) struct SaveChain {
    last: Option<ObjectName>,
    /// The keys of the last object's parts. Their contents are kept too if the object is small
    /// enough to be repeated in the next save.
    parts: Vec<(String, Option<Vec<u8>>)>,
}

impl SaveChain {
    /// Returns the name and the parts of the object that stores these changes. A new chain would
    /// begin with the name `fresh`.
    pub(super) fn extend(&mut self, changes: Vec<BundlePart>, fresh: ObjectName) -> (ObjectName, Vec<BundlePart>) {
        let replaced: BTreeSet<&str> = changes.iter().filter(|it| !it.is_delta()).map(|it| &*it.key).collect();
        let kept = std::mem::take(&mut self.parts).into_iter().filter(|(key, _)| !replaced.contains(&**key));
        let repeated: Option<Vec<BundlePart>> =
            kept.map(|(key, chunk)| Some(BundlePart { key, chunk: chunk? })).collect();
        let (name, mut parts) = match (self.last, repeated) {
            (Some(last), Some(parts)) => (last.next(), parts),
            _ => (fresh, Vec::new()),
        };
        parts.extend(changes);
        let is_small = stored_bytes(&parts) <= REPEATED_BYTES_MAX;
        self.last = Some(name);
        self.parts = parts.iter().map(|part| (part.key.clone(), is_small.then(|| part.chunk.clone()))).collect();
        (name, parts)
    }
}

pub(super) fn stored_bytes(parts: &[BundlePart]) -> usize {
    parts.iter().map(BundlePart::stored_bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(key: &str, length: usize) -> BundlePart {
        BundlePart { key: key.to_owned(), chunk: vec![1; length] }
    }

    #[test]
    fn save_repeats_deltas_and_replaces_same_key_parts() {
        let mut chain = SaveChain::default();
        let (first, _) =
            chain.extend(vec![part("a-delta", 1), part("b-0", 2), part("c-0", 3)], ObjectName::first((1, 0)));
        let (second, parts) = chain.extend(vec![part("a-delta", 4), part("b-0", 5)], ObjectName::first((2, 0)));
        assert_eq!(second, first.next());
        assert_eq!(parts, [part("a-delta", 1), part("c-0", 3), part("a-delta", 4), part("b-0", 5)]);
    }

    #[test]
    fn large_object_is_superseded_only_if_fully_replaced() {
        let mut chain = SaveChain::default();
        let (first, _) = chain.extend(vec![part("a-0", REPEATED_BYTES_MAX)], ObjectName::first((3, 0)));
        let (second, _) = chain.extend(vec![part("a-0", REPEATED_BYTES_MAX)], ObjectName::first((4, 0)));
        assert_eq!(second, first.next());
        let (third, parts) = chain.extend(vec![part("a-delta", 1)], ObjectName::first((5, 0)));
        assert_ne!(third.chain, first.chain);
        assert_eq!(parts, [part("a-delta", 1)]);
    }
}
