//! Plans the compaction of checkpoints in stores that replicas share without locks: object stores,
//! and Spin's key-value store. It decides what to write and what to delete. The caller does the
//! I/O.
//!
//! The state is split into parts, each covering some of one writer's dots, and a stored blob holds
//! several parts. Blobs are never overwritten. A replica deletes a blob only after it has merged
//! the blob into its state and stored all parts of every writer in the blob. Storing only the
//! matching parts could lose data, since each replica splits a writer's dots differently.

use std::collections::{BTreeMap, BTreeSet};

use super::bundle::{BUNDLE_BYTES_MAX, BundlePart};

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

/// Compaction thresholds for one kind of store.
#[derive(Clone, Copy)]
pub struct Tuning {
    /// Returns the number of outdated bytes to tolerate for a live state of the given size.
    waste_max: fn(usize) -> usize,
    /// The size at which a rewrite is split into several blobs, or `None` for no limit.
    blob_bytes_max: Option<usize>,
}

impl Tuning {
    /// Thresholds for object stores, where size is unlimited but each request is billed.
    pub const OBJECT_STORE: Self = Self { waste_max: |live| live / 2 + SMALL_BYTES_MIN, blob_bytes_max: None };

    /// Thresholds for key-value stores, which limit the size of a value. Each start reads all
    /// values, so a small state is rewritten as soon as a little of the stored data is outdated.
    pub const KEY_VALUE: Self = Self {
        waste_max: |live| if live <= BUNDLE_BYTES_MAX / 2 { live / 32 } else { live + (1 << 20) },
        blob_bytes_max: Some(BUNDLE_BYTES_MAX),
    };
}

/// A stored object or value.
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
    /// The size of the unsaved changes, which the caller is about to store whether or not it
    /// compacts.
    pub unsaved_bytes: usize,
    /// The ids of dead writers that have been folded. Blobs that contain their data are outdated.
    pub retired: &'a Writers,
}

/// A compaction plan.
#[derive(Debug, PartialEq, Eq)]
pub struct Compaction<K> {
    /// The parts to store again from the replica's state, which drops outdated entries.
    pub rewrite: Rewrite,
    /// The key and size of each blob to concatenate into one. `Some` if concatenating is much
    /// cheaper than carrying out `rewrite`, and the store does not limit blob size.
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
    pub fn due(tuning: Tuning, blobs: &[Blob<'_, K>], state: &LiveState<'_>) -> Option<Self> {
        let live: usize = state.part_bytes.values().sum();
        let stored: usize = blobs.iter().map(|blob| blob.bytes).sum();
        if stored + state.unsaved_bytes > live + (tuning.waste_max)(live) {
            return Some(Self::FULL);
        }
        let (small, tolerated) = match tuning.blob_bytes_max {
            // If the store limits blob size, compaction splits its output into blobs that may be
            // small themselves, so a cap on the number of small blobs could trigger compaction
            // forever. Merge blobs of similar size instead.
            Some(bytes_max) => (lowest_tiers(blobs, state.unsaved_bytes, bytes_max / 2), 0),
            None => {
                let small_bytes = (live / SMALL_MAX).max(SMALL_BYTES_MIN);
                (blobs.iter().filter(|blob| blob.bytes < small_bytes).collect(), SMALL_MAX)
            }
        };
        let outdated: Vec<_> =
            blobs.iter().filter(|blob| blob.writers.is_some_and(|it| !it.is_disjoint(state.retired))).collect();
        if small.len() <= tolerated && outdated.is_empty() {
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

/// Picks blobs to merge, smallest first, as in size-tiered compaction. Stops at the first blob that
/// exceeds `bytes_max`, or twice the sum of `written` and the blobs picked so far. This keeps the
/// number of small blobs logarithmic.
fn lowest_tiers<'b, 'a, K>(blobs: &'b [Blob<'a, K>], mut written: usize, bytes_max: usize) -> Vec<&'b Blob<'a, K>> {
    let mut blobs = Vec::from_iter(blobs);
    blobs.sort_by_key(|blob| blob.bytes);
    let fits = |blob: &&Blob<'a, K>| {
        let fits = blob.bytes <= bytes_max.min(2 * written);
        written += blob.bytes;
        fits
    };
    blobs.into_iter().take_while(fits).collect()
}
