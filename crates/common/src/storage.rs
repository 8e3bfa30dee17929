//! The protocol by which replicas store their state in a directory or a key-value store. A bucket
//! has an [`archive`] instead.
//!
//! Several instances may share the store. Values are therefore never overwritten. Each holds CRDT
//! state, so values can be loaded and joined in any order.
//!
//! | key after `dayfly:CLUSTER:` | value |
//! |---|---|
//! | `state:STAMP-delta` | a bundle of deltas, stored before a response reveals them |
//! | `journal:ID`, `sealed:ID` | in a directory, a [`journal`] of such bundles |
//! | `state:STAMP` | a bundle of checkpoint parts |
//! | `state:PASS-pass-CURSOR_STAMP` | the same, from one step of a [pass](shared) |
//! | `plan:PASS` | the keys that an unfinished pass replaces, one per line |
//! | `lock:TIME-STAMP` | nothing; an instance is compacting |
//!
//! In a directory, each value is a file, and `+` takes the place of the colons.
//!
//! A store from an earlier release may also have `write:STAMP`, a frame of writes, keys with `/`
//! as the separator, or [`part_files`]. A compaction replaces them like the others.
//!
//! Each stamp has the checksum of its value, and the id of a pass has that of its plan. A damaged
//! value leads to a [`recovery`].

pub mod archive;
pub mod bundle;
mod catalog;
pub mod compaction;
pub mod journal;
mod keys;
mod loading;
pub mod part_files;
pub mod recovery;
mod schedule;
pub mod shared;
mod stamp;

use std::future::{Future, poll_fn, ready};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::maybe_done;

pub use self::bundle::{BUNDLE_BYTES_MAX, BundlePart};
use self::catalog::{Catalog, KnownValue};
use self::keys::StoreKeys;
pub use self::loading::{CorruptValue, LoadedValues};
pub use self::stamp::{DeltaStamp, ReceivedStamps};

/// How many individually stored writes may accumulate before they are compacted.
pub const WRITES_MAX: usize = 32;
/// How many values are read or deleted at once. A host may combine them into one call.
const BATCH_MAX: usize = 256;
const NO_DIRECTORY: &str = "the store is not a directory";

/// An asynchronous key-value store or directory. Errors are human-readable messages.
///
/// Only a directory needs the provided methods. `wit/runtime/runtime.wit` has the exact duties.
pub trait KeyValueBackend {
    /// Returns the value of a key, or `None` if the key does not exist.
    fn get(&self, key: &str) -> impl Future<Output = Result<Option<Vec<u8>>, String>>;
    /// Sets the value of a key, atomically and durably.
    fn set(&self, key: &str, value: Vec<u8>) -> impl Future<Output = Result<(), String>>;
    /// Deletes a key. Deleting a missing key succeeds.
    fn delete(&self, key: &str) -> impl Future<Output = Result<(), String>>;
    /// Lists all keys, in any order. The name of a subdirectory ends with `/`.
    fn keys(&self) -> impl Future<Output = Result<Vec<String>, String>>;

    /// Lists the names in a subdirectory. A missing one is empty.
    fn keys_in(&self, _subdirectory: &str) -> impl Future<Output = Result<Vec<String>, String>> {
        ready(Err(NO_DIRECTORY.to_owned()))
    }

    /// Appends to a file and flushes it. Fails unless the file still has its name afterwards.
    fn append(&self, _key: &str, _bytes: Vec<u8>) -> impl Future<Output = Result<(), String>> {
        ready(Err(NO_DIRECTORY.to_owned()))
    }

    /// Renames a file if it exists, and flushes it.
    fn rename(&self, _from: &str, _to: &str) -> impl Future<Output = Result<(), String>> {
        ready(Err(NO_DIRECTORY.to_owned()))
    }
}

/// The result of the component's `checkpoint.save`.
pub struct SavedParts {
    /// The state version, to pass as `since` to the next save.
    pub version: u64,
    /// The pieces of the state that changed since the version passed to `checkpoint.save`.
    pub parts: Vec<BundlePart>,
}

/// One instance's handle to a cluster's stored state. Store one delta or checkpoint at a time.
pub struct KeyValueCheckpoints<V> {
    values: V,
    keys: StoreKeys,
    catalog: Mutex<Catalog>,
}

impl<V: KeyValueBackend> KeyValueCheckpoints<V> {
    /// Creates a handle for `cluster`. `instance` must be globally unique and alphanumeric.
    pub fn new(values: V, cluster: &str, instance: &str) -> Self {
        Self::with_keys(values, StoreKeys::new(cluster), instance)
    }

    /// Like [`Self::new`], for a backend that is a directory.
    pub fn in_directory(files: V, cluster: &str, instance: &str) -> Self {
        Self::with_keys(files, StoreKeys::in_directory(cluster), instance)
    }

    fn with_keys(values: V, keys: StoreKeys, instance: &str) -> Self {
        Self { values, catalog: Mutex::new(Catalog::new(keys.clone(), instance)), keys }
    }

    fn catalog(&self) -> MutexGuard<'_, Catalog> {
        // Ignoring poisoning is safe: a value that is missing from the catalog is not deleted.
        self.catalog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the store has the delta with this stamp.
    ///
    /// # Errors
    /// Fails if the store does.
    pub async fn has_delta(&self, DeltaStamp(stamp): &DeltaStamp) -> Result<bool, String> {
        Ok(self.values.get(&self.keys.delta(stamp)).await?.is_some())
    }

    /// Prevents compaction from deleting the value at `key`. Call this when the component rejects
    /// part of the value, which may come from a newer version.
    pub fn preserve(&self, key: &str) {
        let mut catalog = self.catalog();
        catalog.known.remove(key);
        catalog.preserved.insert(key.to_owned());
    }

    /// Makes the compaction replace all known values, for example after a key rotation.
    pub fn replace_all(&self) {
        let mut catalog = self.catalog();
        (catalog.replaces_all, catalog.condemned) = (true, catalog.known.keys().cloned().collect());
    }

    /// Records a version of the component's state that is stored. The next checkpoint has all
    /// changes after it.
    pub fn note_version(&self, version: u64) {
        self.catalog().version = version;
    }

    /// Atomically stores the changes that the component's `journal.take` returned. In a key-value
    /// store, the result is their stamp, which records whether the replica `is_complete`.
    ///
    /// # Errors
    /// Fails if the store returns an error. The changes may have been stored anyway.
    pub async fn store_delta(&self, parts: Vec<BundlePart>, is_complete: bool) -> Result<Option<DeltaStamp>, String> {
        if self.keys.is_directory() {
            return self.append_to_journal(parts).await.map(|()| None);
        }
        let (known, mut value) = (KnownValue::of_delta(&parts), Vec::new());
        bundle::encode_whole(&mut value, parts);
        let stamp = self.catalog().fresh_stamp(&value) + if is_complete { keys::COMPLETE_MARK } else { "" };
        self.values.set(&self.keys.delta(&stamp), value).await?;
        self.catalog().known.insert(self.keys.delta(&stamp), known);
        Ok(Some(DeltaStamp(stamp)))
    }

    /// Returns the `since` of the next checkpoint.
    pub fn version(&self) -> u64 {
        self.catalog().version
    }

    /// Stores the parts that have changed since [`Self::version`], and deletes the corrupt values.
    ///
    /// # Errors
    /// Fails if the store does.
    pub async fn store_checkpoint(&self, SavedParts { version, parts }: SavedParts) -> Result<(), String> {
        if !self.keys.is_directory() {
            self.store_bundles(parts).await?;
        } else if !parts.is_empty() {
            self.append_to_journal(parts).await?;
        }
        self.note_version(version);
        let corrupt = self.catalog().corrupt.clone();
        self.delete_all(&corrupt).await?;
        self.catalog().corrupt.clear();
        Ok(())
    }

    async fn store_bundles(&self, parts: Vec<BundlePart>) -> Result<(), String> {
        for bundle in bundle::encode(parts.into_iter()) {
            let key = self.keys.checkpoint(&self.catalog().fresh_stamp(&bundle.bytes));
            let known = KnownValue { bytes: bundle.bytes.len(), writers: bundle.writers, ..KnownValue::default() };
            self.values.set(&key, bundle.bytes).await?;
            self.catalog().known.insert(key, known);
        }
        Ok(())
    }

    async fn delete_all(&self, keys: &[String]) -> Result<(), String> {
        for keys in keys.chunks(BATCH_MAX) {
            let own = keys.iter().filter(|key| !self.catalog().is_in_copy(key));
            join_all(own.map(|key| self.values.delete(key))).await?;
            keys.iter().for_each(|key| drop(self.catalog().known.remove(key)));
        }
        Ok(())
    }
}

/// Runs operations concurrently. Unlike `try_join_all`, it polls all of them every time, because
/// the runtime's backend uses no wakers.
async fn join_all<T>(
    operations: impl Iterator<Item = impl Future<Output = Result<T, String>>>,
) -> Result<Vec<T>, String> {
    let mut operations: Vec<_> = operations.map(|operation| Box::pin(maybe_done(operation))).collect();
    poll_fn(|context| {
        let pending = operations.iter_mut().map(|it| it.poll_unpin(context)).filter(Poll::is_pending);
        if pending.count() == 0 { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    operations.iter_mut().filter_map(|it| it.as_mut().take_output()).collect()
}
