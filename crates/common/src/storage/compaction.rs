//! Plans the compaction of checkpoints in an object store that replicas share without locks. It
//! decides what to write and what to delete. The caller does the I/O.
//!
//! The state is split into parts, each covering some of one writer's dots, and a stored blob holds
//! several parts. Blobs are never overwritten. A replica deletes a blob only after it has merged
//! the blob into its state and stored all parts of every writer in the blob. Storing only the
//! matching parts could lose data, since each replica splits a writer's dots differently.

use std::collections::{BTreeMap, BTreeSet};

use super::bundle::BundlePart;

/// How many small blobs may accumulate before they are merged. A starting replica needs one request
/// per blob, so many small blobs slow down startup.
const SMALL_MAX: usize = 16;
/// A blob below this size always counts as small, regardless of the size of the state.
const SMALL_BYTES_MIN: usize = 16 << 10;
/// Small blobs are normally merged by uploading all data of their writers again. If that would
/// exceed this multiple of the blobs' total size, they are concatenated instead.
const REWRITE_FACTOR_MAX: usize = 4;

/// Writer ids, as they appear in the keys of parts.
pub type Writers = BTreeSet<String>;

/// Returns the writers to which these parts belong.
pub fn writers_of(parts: &[BundlePart]) -> Writers {
    parts.iter().map(|part| part.writer().to_owned()).collect()
}

/// A stored object.
pub struct Blob<'a, K> {
    /// The caller's identifier for the blob.
    pub key: K,
    /// The stored size in bytes.
    pub bytes: usize,
    /// The writers whose parts the blob contains. `None` if the replica has not loaded it.
    pub writers: Option<&'a Writers>,
}

/// A summary of the replica's in-memory state, as input for planning a compaction.
pub struct LiveState<'a> {
    /// The stored size of each part of the state, by its key.
    pub part_bytes: &'a BTreeMap<String, usize>,
    /// The ids of dead writers that have been folded. Blobs that contain their data are outdated.
    pub retired: &'a Writers,
}

/// A compaction plan.
#[derive(Debug, PartialEq, Eq)]
pub struct Compaction<K> {
    /// The parts to store again from the replica's state, which drops outdated entries.
    pub rewrite: Rewrite,
    /// The key and size of each blob to concatenate into one. `Some` if concatenating is much
    /// cheaper than carrying out `rewrite`.
    pub concatenate: Option<Vec<(K, usize)>>,
}

/// The writers whose parts are stored again.
#[derive(Debug, PartialEq, Eq)]
pub enum Rewrite {
    /// Rewrite the whole state.
    All,
    /// Rewrite only the parts of these writers.
    Of(Writers),
}

impl<K: Clone + Ord> Compaction<K> {
    /// A full compaction, which replaces every loaded blob.
    pub const FULL: Self = Self { rewrite: Rewrite::All, concatenate: None };

    /// Returns a compaction plan if the store holds too many outdated bytes, small blobs that
    /// should be merged, or data of a folded writer.
    pub fn due(blobs: &[Blob<'_, K>], state: &LiveState<'_>) -> Option<Self> {
        let live: usize = state.part_bytes.values().sum();
        let stored: usize = blobs.iter().map(|blob| blob.bytes).sum();
        if stored > live + live / 2 + SMALL_BYTES_MIN {
            return Some(Self::FULL);
        }
        let small_bytes = (live / SMALL_MAX).max(SMALL_BYTES_MIN);
        let small = Vec::from_iter(blobs.iter().filter(|blob| blob.bytes < small_bytes));
        let outdated: Vec<_> =
            blobs.iter().filter(|blob| blob.writers.is_some_and(|it| !it.is_disjoint(state.retired))).collect();
        if small.len() <= SMALL_MAX && outdated.is_empty() {
            return None;
        }
        let rewrite =
            Rewrite::Of(small.iter().chain(&outdated).filter_map(|blob| blob.writers).flatten().cloned().collect());
        let rewritten =
            state.part_bytes.iter().filter(|(key, _)| key.split('-').next().is_some_and(|it| rewrite.has(it)));
        let rewritten_bytes: usize = rewritten.map(|(_, bytes)| bytes).sum();
        let is_costly = rewritten_bytes > REWRITE_FACTOR_MAX * small.iter().map(|blob| blob.bytes).sum::<usize>();
        let can_concatenate = outdated.is_empty() && small.iter().all(|blob| blob.writers.is_some());
        Some(Self { rewrite, concatenate: (is_costly && can_concatenate).then(|| smallest(small)) })
    }
}

impl Rewrite {
    /// Selects the parts of the state to store: all parts of the writers being compacted, plus all
    /// parts with unsaved changes. Compaction drops overwritten entries, so if the entries that
    /// replaced them stayed unsaved, the store would hold neither the old nor the new value.
    pub fn select(
        &self,
        mut parts: Vec<BundlePart>,
        unsaved_keys: impl IntoIterator<Item = String>,
    ) -> Vec<BundlePart> {
        let unsaved = BTreeSet::from_iter(unsaved_keys);
        parts.retain(|part| self.has(part.writer()) || unsaved.contains(&part.key));
        parts
    }

    /// Returns the keys of the blobs that may be deleted once the parts returned by `select` are
    /// stored. Those parts must come from a state into which `blobs` were already merged.
    pub fn replaces<K>(&self, blobs: Vec<Blob<'_, K>>) -> impl Iterator<Item = K> {
        blobs
            .into_iter()
            .filter(|blob| blob.writers.is_some_and(|all| all.iter().all(|it| self.has(it))))
            .map(|blob| blob.key)
    }

    fn has(&self, writer: &str) -> bool {
        match self {
            Self::All => true,
            Self::Of(writers) => writers.contains(writer),
        }
    }
}

/// Picks the blobs to concatenate, and returns them in key order. Takes the `SMALL_MAX / 2`
/// smallest, then each next blob that is no larger than the total so far, so that a byte is copied
/// only a logarithmic number of times.
fn smallest<K: Clone + Ord>(mut blobs: Vec<&Blob<'_, K>>) -> Vec<(K, usize)> {
    blobs.sort_by_key(|blob| blob.bytes);
    let (mut picked, mut total) = (Vec::new(), 0);
    for blob in blobs {
        if picked.len() >= SMALL_MAX / 2 && blob.bytes > total {
            break;
        }
        total += blob.bytes;
        picked.push((blob.key.clone(), blob.bytes));
    }
    picked.sort_unstable();
    picked
}
