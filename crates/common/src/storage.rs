//! Checkpoint storage in a key-value store, for the host runtime.
//!
//! Several instances share the store, and it has no compare-and-set. Values are therefore never
//! overwritten. Each holds CRDT state, so values can be loaded and joined in any order.
//!
//! | key | value |
//! |---|---|
//! | `dayfly:CLUSTER:state:STAMP-delta` | a bundle of journal deltas, stored before a response reveals them |
//! | `dayfly:CLUSTER:state:STAMP` | a bundle of checkpoint parts, which replaces earlier values |
//! | `dayfly:CLUSTER:write:STAMP` | a frame of writes, which older versions stored instead of a delta |
//!
//! Older versions read a delta as an ordinary bundle, so they can share a store with this version.
//! They used `/` as the key separator, which some stores reject. Such keys are still loaded and
//! compacted.
//!
//! [`compaction`] decides which bundles a checkpoint replaces.

pub mod bundle;
pub mod compaction;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;

use futures_util::future::try_join_all;

pub use bundle::{BUNDLE_BYTES_MAX, BundlePart};
use compaction::{Blob, Compaction, LiveState, Rewrite, Tuning, Writers, writers_of};

/// The current key separator, and the legacy one that is still read.
const SEPARATORS: [char; 2] = [':', '/'];
/// The key suffix that marks a delta.
const DELTA_SUFFIX: &str = "-delta";
/// How many individually stored writes (deltas, or replication messages from older versions) may
/// accumulate before a checkpoint replaces them.
pub const WRITES_MAX: usize = 32;
/// How many values a load reads at once. Above 30, `try_join_all` needs wakers, which the runtime's
/// backend does not use.
const READS_MAX: usize = 16;

/// An asynchronous key-value store. Errors are human-readable messages.
pub trait KeyValueBackend {
    /// Returns the value of a key, or `None` if the key does not exist.
    fn get(&self, key: &str) -> impl Future<Output = Result<Option<Vec<u8>>, String>>;
    /// Sets the value of a key.
    fn set(&self, key: &str, value: Vec<u8>) -> impl Future<Output = Result<(), String>>;
    /// Deletes a key. Deleting a missing key succeeds.
    fn delete(&self, key: &str) -> impl Future<Output = Result<(), String>>;
    /// Lists all keys, in any order.
    fn keys(&self) -> impl Future<Output = Result<Vec<String>, String>>;
}

/// The result of the component's `checkpoint.save`.
pub struct SavedParts {
    /// The state version, to pass as `since` to the next save.
    pub version: u64,
    /// The pieces of the state that changed since the version passed to `checkpoint.save`.
    pub parts: Vec<BundlePart>,
}

/// One instance's handle to a cluster's checkpoints in a shared key-value store.
pub struct KeyValueCheckpoints<V> {
    values: V,
    cluster: String,
    /// A unique instance id, which keeps this instance's keys distinct from all others.
    instance: String,
    next: Cell<u64>,
    /// The stored values whose content this instance has merged into its state. Only these may be
    /// deleted, because only their data is in this instance's checkpoints.
    known: RefCell<BTreeMap<String, KnownValue>>,
    /// The component's state version at the last checkpoint.
    version: Cell<u64>,
    /// Whether the next checkpoint must rewrite the whole state.
    replaces_all: Cell<bool>,
}

struct KnownValue {
    bytes: usize,
    /// The ids of the writers whose data the value contains, if the value is part of a checkpoint.
    /// `None` for a delta, or for a replication message stored by an older version.
    writers: Option<Writers>,
}

/// The data that was loaded from the key-value store.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LoadedValues {
    /// Chunks for `checkpoint.load`, each with the key that it was read from.
    pub parts: Vec<(String, Vec<u8>)>,
    /// Encoded deltas, each with the key that it was read from. First load `parts`, then call
    /// [`KeyValueCheckpoints::note_version`], then load these.
    pub deltas: Vec<(String, Vec<u8>)>,
    /// Frames of writes, which older versions stored instead of deltas. Pass them to
    /// `checkpoint.replay` after the parts are loaded.
    pub writes: Vec<Vec<u8>>,
    /// The keys of values that could not be decoded. They are never deleted.
    pub broken: Vec<String>,
}

impl<V: KeyValueBackend> KeyValueCheckpoints<V> {
    /// Creates a handle for `cluster`. `instance` must be globally unique and must not contain `:`.
    pub fn new(values: V, cluster: &str, instance: &str) -> Self {
        Self {
            values,
            cluster: cluster.to_owned(),
            instance: instance.to_owned(),
            next: Cell::new(0),
            known: RefCell::default(),
            version: Cell::new(0),
            replaces_all: Cell::new(false),
        }
    }

    /// Reads all of the cluster's values. This is safe while other instances write and compact.
    ///
    /// # Errors
    /// Fails if the store does. Partial results are discarded, so call `load` again.
    pub async fn load(&self) -> Result<LoadedValues, String> {
        self.known.borrow_mut().clear();
        let mut loaded = LoadedValues::default();
        // Add values to `known` only on success. Otherwise a later compaction could delete data
        // that the caller never merged.
        let mut read = BTreeMap::new();
        loop {
            let mut gone = false;
            let mut keys = self.values.keys().await?;
            keys.retain(|key| self.is_write(key).is_some() && !read.contains_key(key) && !loaded.broken.contains(key));
            let mut values = Vec::new();
            for keys in keys.chunks(READS_MAX) {
                values.extend(try_join_all(keys.iter().map(|key| self.values.get(key))).await?);
            }
            for (key, value) in keys.into_iter().zip(values) {
                // A listed key that is now missing was compacted. Its replacement was stored before
                // the deletion, so listing again finds it.
                let Some(value) = value else {
                    gone = true;
                    continue;
                };
                let bytes = value.len();
                if self.is_write(&key) == Some(true) {
                    loaded.writes.push(value);
                    read.insert(key, KnownValue { bytes, writers: None });
                } else if let Some(parts) = bundle::decode(&value) {
                    let is_delta = key.ends_with(DELTA_SUFFIX);
                    let writers = (!is_delta).then(|| writers_of(&parts));
                    let chunks = if is_delta { &mut loaded.deltas } else { &mut loaded.parts };
                    chunks.extend(parts.into_iter().map(|part| (key.clone(), part.chunk)));
                    read.insert(key, KnownValue { bytes, writers });
                } else {
                    loaded.broken.push(key);
                }
            }
            if !gone {
                self.known.borrow_mut().append(&mut read);
                return Ok(loaded);
            }
        }
    }

    /// Prevents compaction from deleting the value at `key`. Call this when the component rejects
    /// part of the value, which may come from a newer version.
    pub fn preserve(&self, key: &str) {
        self.known.borrow_mut().remove(key);
    }

    /// Makes the next [`Self::bundle`] rewrite the whole state, for example after a key rotation.
    pub fn replace_all(&self) {
        self.replaces_all.set(true);
    }

    /// Records the component's state version after the checkpoint parts were loaded. The next
    /// checkpoint stores all changes after this version, including deltas and frames that are
    /// loaded later.
    pub fn note_version(&self, version: u64) {
        self.version.set(version);
    }

    /// Atomically stores the changes that the component's `journal.take` returned, as one value.
    ///
    /// # Errors
    /// Fails if the store returns an error. The value may have been stored anyway.
    pub async fn store_delta(&self, parts: Vec<BundlePart>) -> Result<(), String> {
        let (key, mut value) = (self.fresh_key("state") + DELTA_SUFFIX, Vec::new());
        bundle::encode_whole(&mut value, parts);
        let bytes = value.len();
        self.values.set(&key, value).await?;
        self.known.borrow_mut().insert(key, KnownValue { bytes, writers: None });
        Ok(())
    }

    /// Returns whether enough individually stored writes have accumulated to be worth replacing
    /// with a checkpoint.
    pub fn has_many_writes(&self) -> bool {
        self.known.borrow().values().filter(|value| value.writers.is_none()).count() >= WRITES_MAX
    }

    /// Returns the folded writers that still appear in the known checkpoint values.
    fn retired_writers(&self, retired: impl FnOnce(&[String]) -> Vec<String>) -> Writers {
        let named: Writers = self.known.borrow().values().filter_map(|value| value.writers.clone()).flatten().collect();
        retired(&Vec::from_iter(named)).into_iter().collect()
    }

    /// Writes a checkpoint, and returns the number of bytes stored.
    ///
    /// Stores the changes since the last checkpoint, and compacts stored values that are small or
    /// contain data of a folded writer. `save` and `retired` call the component's `checkpoint.save`
    /// and `folding.retired`.
    pub async fn bundle(
        &self,
        mut save: impl FnMut(u64) -> SavedParts,
        retired: impl FnOnce(&[String]) -> Vec<String>,
    ) -> Result<usize, String> {
        let changed = save(self.version.get());
        let outdated = self.retired_writers(retired);
        let has_writes = self.known.borrow().values().any(|value| value.writers.is_none());
        if changed.parts.is_empty() && outdated.is_empty() && !has_writes && !self.replaces_all.get() {
            self.version.set(changed.version);
            return Ok(0);
        }
        // Get the whole state (the changes since version 0). It is consistent with `changed`,
        // because no `await` lies between the two `save` calls.
        let SavedParts { version, parts } = save(0);
        let part_bytes = parts.iter().map(|part| (part.key.clone(), part.stored_bytes())).collect();
        let unsaved_bytes = changed.parts.iter().map(BundlePart::stored_bytes).sum();
        let (rewrite, merged) = self.plan(&LiveState { part_bytes: &part_bytes, unsaved_bytes, retired: &outdated });
        let parts = rewrite.select(parts, changed.parts.into_iter().map(|part| part.key));
        let mut stored = 0;
        for bundle in bundle::encode(parts.into_iter()) {
            let key = self.fresh_key("state");
            let (bytes, writers) = (bundle.bytes.len(), Some(bundle.writers));
            self.values.set(&key, bundle.bytes).await?;
            self.known.borrow_mut().insert(key, KnownValue { bytes, writers });
            stored += bytes;
        }
        self.version.set(version);
        for key in merged {
            self.values.delete(&key).await?;
            self.known.borrow_mut().remove(&key);
        }
        self.replaces_all.set(false);
        Ok(stored)
    }

    /// Returns the writers whose data the next checkpoint rewrites, and the keys of the stored
    /// values that can then be deleted. The keys include all individually stored writes, because
    /// the checkpoint contains their changes.
    fn plan(&self, state: &LiveState<'_>) -> (Rewrite, Vec<String>) {
        let known = self.known.borrow();
        let blobs = known.iter().map(|(key, value)| Blob { key, bytes: value.bytes, writers: value.writers.as_ref() });
        let (bundles, deltas): (Vec<_>, Vec<_>) = blobs.partition(|blob| blob.writers.is_some());
        let rewrite = match Compaction::due(Tuning::KEY_VALUE, &bundles, state) {
            _ if self.replaces_all.get() => Rewrite::All,
            Some(compaction) => compaction.rewrite,
            None => Rewrite::Of(Writers::new()),
        };
        let replaced = rewrite.replaces(bundles).chain(deltas.iter().map(|blob| blob.key)).cloned().collect();
        (rewrite, replaced)
    }

    fn fresh_key(&self, kind: &str) -> String {
        let number = self.next.replace(self.next.get() + 1);
        let [separator, _] = SEPARATORS;
        format!("{}{}-{number:x}", self.prefix(kind, separator), self.instance)
    }

    fn prefix(&self, kind: &str, separator: char) -> String {
        format!("dayfly{separator}{}{separator}{kind}{separator}", self.cluster)
    }

    /// Classifies a store key: `Some(true)` for a replication message stored by an older Dayfly
    /// version, `Some(false)` for a checkpoint or delta, and `None` for a key that does not belong
    /// to this cluster.
    fn is_write(&self, key: &str) -> Option<bool> {
        let has_prefix =
            |kind: &str| SEPARATORS.iter().any(|separator| key.starts_with(&self.prefix(kind, *separator)));
        if has_prefix("write") { Some(true) } else { has_prefix("state").then_some(false) }
    }
}
