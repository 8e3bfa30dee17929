//! Checkpoint storage in a key-value store, for the host runtime.
//!
//! Several instances may share the store. Values are therefore never overwritten. Each holds CRDT
//! state, so values can be loaded and joined in any order.
//!
//! | key after `dayfly:CLUSTER:` | value |
//! |---|---|
//! | `state:STAMP-delta` | a bundle of journal deltas, stored before a response reveals them |
//! | `state:STAMP` | a bundle of checkpoint parts |
//! | `state:PASS-pass-CURSOR_STAMP` | the same, from one step of a [pass](shared) |
//! | `plan:PASS` | the keys that an unfinished pass replaces, one per line |
//! | `lock:TIME-STAMP` | nothing; an instance is compacting |
//!
//! A store from an early release may also have `write:STAMP`, a frame of writes, and keys with `/`
//! as the separator. Only a load tells these apart. A compaction replaces them like the others.
//!
//! Each stamp has the checksum of its value, and the id of a pass has that of its plan. A damaged
//! value leads to a [`recovery`].
//!
//! A replica with a private store compacts with each checkpoint, as [`compaction`] decides.
//! [`shared`] compacts a store that several instances use.

pub mod bundle;
pub mod compaction;
mod keys;
pub mod recovery;
pub mod shared;
mod stamp;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, poll_fn};
use std::task::Poll;

pub use self::stamp::{DeltaStamp, ReceivedStamps};
use futures_util::FutureExt;
use futures_util::future::maybe_done;

pub use bundle::{BUNDLE_BYTES_MAX, BundlePart};
use compaction::{Blob, Compaction, LiveState, Rewrite, Tuning, Writers, writers_of};
use keys::{KeyKind, StoreKeys};
use recovery::Damage;

/// How many individually stored writes may accumulate before they are compacted.
pub const WRITES_MAX: usize = 32;
/// How many values are read or deleted at once. A host may combine them into one call.
const BATCH_MAX: usize = 256;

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
    keys: StoreKeys,
    /// A unique instance id, which keeps this instance's keys distinct from all others.
    instance: String,
    next: Cell<u64>,
    /// The stored values whose content this instance has merged into its state. Only these may be
    /// deleted, because only their data is in this instance's checkpoints.
    known: RefCell<BTreeMap<String, KnownValue>>,
    /// The values that the component rejected. They are never deleted.
    preserved: RefCell<BTreeSet<String>>,
    /// The values that the latest load found corrupt. The next checkpoint deletes them.
    corrupt: RefCell<Vec<String>>,
    /// The size of the latest finished pass that this instance has loaded or written.
    base_bytes: Cell<usize>,
    /// The component's state version at the last checkpoint.
    version: Cell<u64>,
    /// Whether the next checkpoint must rewrite the whole state.
    replaces_all: Cell<bool>,
    /// How many values of other instances' passes were unread at the previous attempt at a step.
    unread_pass_values: Cell<usize>,
}

#[derive(Default)]
struct KnownValue {
    bytes: usize,
    /// The ids of the writers whose data the value contains, if the value is part of a checkpoint.
    /// `None` for an individually stored write.
    writers: Option<Writers>,
    /// The contents of a delta that is small enough to be merged.
    chunks: Option<Vec<Vec<u8>>>,
    /// The keys that a plan lists.
    planned: Vec<String>,
}

impl KnownValue {
    fn of_checkpoint(parts: &[BundlePart]) -> Self {
        Self { bytes: bundle::encoded_bytes(parts), writers: Some(writers_of(parts)), ..Self::default() }
    }

    fn of_delta(parts: &[BundlePart]) -> Self {
        let bytes = bundle::encoded_bytes(parts);
        let chunks = (bytes < shared::MERGEABLE_BYTES).then(|| parts.iter().map(|part| part.chunk.clone()).collect());
        Self { bytes, chunks, ..Self::default() }
    }

    fn of_plan(value: &[u8]) -> Self {
        Self { planned: String::from_utf8_lossy(value).lines().map(str::to_owned).collect(), ..Self::default() }
    }
}

/// The result of reading the store, before it is recorded.
struct ReadValues {
    loaded: LoadedValues,
    known: BTreeMap<String, KnownValue>,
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
    /// The keys of the corrupt values. If there are any, store nothing before a [`recovery`] has
    /// succeeded. Then store the whole state, which deletes them.
    pub broken: Vec<String>,
}

impl LoadedValues {
    /// Returns the chunks of the parts and the deltas.
    pub fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().chain(&self.deltas).map(|(_, chunk)| chunk.as_slice())
    }

    /// Adds the values of a later read.
    pub fn extend(&mut self, later: Self) {
        self.parts.extend(later.parts);
        self.deltas.extend(later.deltas);
        self.writes.extend(later.writes);
        self.broken.extend(later.broken);
    }
}

impl<V: KeyValueBackend> KeyValueCheckpoints<V> {
    /// Creates a handle for `cluster`. `instance` must be globally unique and must not contain `:`.
    pub fn new(values: V, cluster: &str, instance: &str) -> Self {
        Self {
            values,
            keys: StoreKeys::new(cluster),
            instance: instance.to_owned(),
            next: Cell::new(0),
            known: RefCell::default(),
            preserved: RefCell::default(),
            corrupt: RefCell::default(),
            base_bytes: Cell::new(0),
            version: Cell::new(0),
            replaces_all: Cell::new(false),
            unread_pass_values: Cell::new(0),
        }
    }

    /// Reads all of the cluster's values. This is safe while other instances write and compact.
    ///
    /// # Errors
    /// Fails if the store does. Partial results are discarded, so call `load` again.
    pub async fn load(&self) -> Result<LoadedValues, String> {
        self.known.borrow_mut().clear();
        self.preserved.borrow_mut().clear();
        self.corrupt.borrow_mut().clear();
        let read = self.read_unread(|_| true).await?;
        self.corrupt.borrow_mut().clone_from(&read.loaded.broken);
        Ok(self.note_read(read))
    }

    /// Like [`Self::load`], but skips the values that this instance has read or written.
    ///
    /// # Errors
    /// Fails if the store does, or if a value is corrupt.
    pub async fn load_new(&self) -> Result<LoadedValues, String> {
        self.load_unread(|_| true).await
    }

    /// Like [`Self::load_new`], but also skips the values whose writes have arrived as frames.
    ///
    /// # Errors
    /// Fails if the store does, or if a value is corrupt.
    pub async fn load_missed(&self, received: &ReceivedStamps) -> Result<LoadedValues, String> {
        // Only an instance that has read all planned values may continue a pass.
        let is_plan = |key: &str| matches!(self.keys.kind(key), Some(KeyKind::Plan { .. }));
        self.load_unread(|key| !is_plan(key) && !received.covers(keys::stamp(key))).await
    }

    async fn load_unread(&self, is_wanted: impl Fn(&str) -> bool) -> Result<LoadedValues, String> {
        let read = self.read_unread(is_wanted).await?;
        match read.loaded.broken.first() {
            Some(key) => Err(Damage::corrupt(key).problem),
            None => Ok(self.note_read(read)),
        }
    }

    /// Records values as known. Call it only if the caller will get them, or a later compaction
    /// could delete data that was never merged.
    fn note_read(&self, ReadValues { loaded, mut known }: ReadValues) -> LoadedValues {
        self.known.borrow_mut().append(&mut known);
        self.measure_base();
        loaded
    }

    async fn read_unread(&self, is_wanted: impl Fn(&str) -> bool) -> Result<ReadValues, String> {
        let (mut loaded, mut read) = (LoadedValues::default(), BTreeMap::new());
        let mut is_whole = false;
        while !std::mem::replace(&mut is_whole, true) {
            let mut keys = self.values.keys().await?;
            keys.retain(|key| !matches!(self.keys.kind(key), None | Some(KeyKind::Lock { .. })) && is_wanted(key));
            keys.retain(|key| !self.has_read(key) && !read.contains_key(key) && !loaded.broken.contains(key));
            // A pass runs from the greatest dot down, but joining is fastest in ascending order.
            keys.sort_by(|one, other| self.keys.kind(one).cmp(&self.keys.kind(other)));
            for keys in keys.chunks(BATCH_MAX) {
                for (key, value) in keys.iter().zip(join_all(keys.iter().map(|key| self.values.get(key))).await?) {
                    // A listed key that is now missing was compacted. Its replacement was stored
                    // before the deletion, so listing again finds it.
                    is_whole &= value.is_some();
                    let known = value.and_then(|value| self.decode(key, value, &mut loaded));
                    read.extend(known.map(|known| (key.clone(), known)));
                }
            }
        }
        Ok(ReadValues { loaded, known: read })
    }

    /// Adds a value to `loaded`. Returns `None` if it is corrupt.
    fn decode(&self, key: &str, value: Vec<u8>, loaded: &mut LoadedValues) -> Option<KnownValue> {
        let kind = self.keys.kind(key)?;
        let is_intact = stamp::is_intact(key, &value);
        if let KeyKind::Plan { .. } = kind {
            // A plan holds no data. Without it, a later pass deletes the planned values.
            return Some(if is_intact { KnownValue::of_plan(&value) } else { KnownValue::default() });
        }
        if kind == KeyKind::Write {
            let bytes = value.len();
            loaded.writes.push(value);
            return Some(KnownValue { bytes, ..KnownValue::default() });
        }
        let Some(mut parts) = bundle::decode(&value).filter(|_| is_intact) else {
            loaded.broken.push(key.to_owned());
            return None;
        };
        if let KeyKind::Step { .. } = kind {
            parts.reverse();
        }
        let (known, chunks) = match kind {
            KeyKind::Delta => (KnownValue::of_delta(&parts), &mut loaded.deltas),
            _ => (KnownValue::of_checkpoint(&parts), &mut loaded.parts),
        };
        chunks.extend(parts.into_iter().map(|part| (key.to_owned(), part.chunk)));
        Some(known)
    }

    fn has_read(&self, key: &str) -> bool {
        self.known.borrow().contains_key(key)
            || self.preserved.borrow().contains(key)
            || self.corrupt.borrow().iter().any(|corrupt| corrupt == key)
    }

    /// Returns the stamps of the deltas that were loaded.
    pub fn stamps(&self, loaded: &LoadedValues) -> Vec<DeltaStamp> {
        let keys = BTreeSet::from_iter(loaded.deltas.iter().map(|(key, _)| key));
        keys.into_iter().filter_map(|key| Some(DeltaStamp(self.keys.stamp_of_delta(key)?.to_owned()))).collect()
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
        self.known.borrow_mut().remove(key);
        self.preserved.borrow_mut().insert(key.to_owned());
    }

    /// Makes the next compaction rewrite the whole state, for example after a key rotation.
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
    /// Returns its stamp, which records whether the replica `is_complete`.
    ///
    /// # Errors
    /// Fails if the store returns an error. The value may have been stored anyway.
    pub async fn store_delta(&self, parts: Vec<BundlePart>, is_complete: bool) -> Result<DeltaStamp, String> {
        let (known, mut value) = (KnownValue::of_delta(&parts), Vec::new());
        bundle::encode_whole(&mut value, parts);
        let stamp = self.fresh_stamp(&value) + if is_complete { keys::COMPLETE_MARK } else { "" };
        self.values.set(&self.keys.delta(&stamp), value).await?;
        self.known.borrow_mut().insert(self.keys.delta(&stamp), known);
        Ok(DeltaStamp(stamp))
    }

    /// Stores the parts that have changed since the last checkpoint, without compacting. `save`
    /// calls the component's `checkpoint.save`.
    ///
    /// # Errors
    /// Fails if the store does.
    pub async fn store_changes(&self, save: impl FnOnce(u64) -> SavedParts) -> Result<(), String> {
        self.store_parts(save(self.version.get())).await.map(drop)
    }

    /// Stores a checkpoint, and returns its size.
    async fn store_parts(&self, SavedParts { version, parts }: SavedParts) -> Result<usize, String> {
        let mut stored = 0;
        for bundle in bundle::encode(parts.into_iter()) {
            let key = self.keys.checkpoint(&self.fresh_stamp(&bundle.bytes));
            let (bytes, writers) = (bundle.bytes.len(), Some(bundle.writers));
            self.values.set(&key, bundle.bytes).await?;
            self.known.borrow_mut().insert(key, KnownValue { bytes, writers, ..KnownValue::default() });
            stored += bytes;
        }
        self.version.set(version);
        let corrupt = self.corrupt.borrow().clone();
        self.delete_all(&corrupt).await?;
        self.corrupt.borrow_mut().clear();
        Ok(stored)
    }

    async fn delete_all(&self, keys: &[String]) -> Result<(), String> {
        for keys in keys.chunks(BATCH_MAX) {
            join_all(keys.iter().map(|key| self.values.delete(key))).await?;
            keys.iter().for_each(|key| drop(self.known.borrow_mut().remove(key)));
        }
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
        let stored = self.store_parts(SavedParts { version, parts }).await?;
        self.delete_all(&merged).await?;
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

    fn fresh_stamp(&self, value: &[u8]) -> String {
        stamp::of_value(&self.instance, self.next.replace(self.next.get() + 1), value)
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
