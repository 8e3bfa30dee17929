//! Where the replicas of Spin keep their state: a key-value store that several instances use at once and that cannot
//! compare and set. So no value is ever overwritten, and each may be read whenever it is found, since what stands there
//! joins:
//!
//! | key | value |
//! |---|---|
//! | `dayfly:CLUSTER:state:STAMP-delta` | a bundle of journal deltas, stored before a response reveals them |
//! | `dayfly:CLUSTER:state:STAMP` | a bundle of checkpoint parts, which replaces earlier values |
//! | `dayfly:CLUSTER:write:STAMP` | a frame of writes, as earlier versions stored it instead of a delta |
//!
//! Earlier versions read a delta as an ordinary bundle, so they can share a store with this one.
//!
//! Some stores refuse keys that contain `/`, which stood in the place of `:` before. Such values are read and replaced all the same.
//!
//! [`compaction`] decides which bundles a checkpoint replaces.

mod backlog;
pub mod bundle;
pub mod compaction;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;

pub use backlog::Backlog;
pub use bundle::{BUNDLE_BYTES_MAX, Part};
use compaction::{Blob, Compaction, LiveState, Rewrite, Tuning, Writers, writers_of};

/// What stands between the parts of a key, and what did before.
const SEPARATORS: [char; 2] = [':', '/'];
/// The suffix of the key of a delta.
const DELTA_SUFFIX: &str = "-delta";
/// How many deltas and frames of writes may accumulate before a checkpoint replaces them.
pub const WRITES_MAX: usize = 32;

/// The operations of a key-value store. The text of an error is for people.
pub trait Values {
    /// The value of a key, if there is one.
    fn get(&self, key: &str) -> impl Future<Output = Result<Option<Vec<u8>>, String>>;
    /// Sets the value of a key.
    fn set(&self, key: &str, value: Vec<u8>) -> impl Future<Output = Result<(), String>>;
    /// Deletes a key, if it is there.
    fn delete(&self, key: &str) -> impl Future<Output = Result<(), String>>;
    /// All keys, in any order.
    fn keys(&self) -> impl Future<Output = Result<Vec<String>, String>>;
}

/// What a component's `checkpoint.save` gives.
pub struct Saved {
    /// To be given as `since` next time.
    pub version: u64,
    /// The parts that changed.
    pub parts: Vec<Part>,
}

/// The stored state of a cluster, as one instance knows it.
pub struct Shelf<V> {
    values: V,
    cluster: String,
    /// Makes the keys of this instance differ from all others.
    instance: String,
    next: Cell<u64>,
    /// The values whose content is in this instance's state.
    known: RefCell<BTreeMap<String, Value>>,
    /// What the component called its state when it was last stored.
    version: Cell<u64>,
    /// The next bundles are to replace all that is stored.
    replaces_all: Cell<bool>,
}

struct Value {
    bytes: usize,
    /// The writers that the parts of a checkpoint bundle name. `None` for a delta or a frame.
    writers: Option<Writers>,
}

/// What was stored.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Loaded {
    /// Chunks for `checkpoint.load`, each with the key of the value that it comes from.
    pub parts: Vec<(String, Vec<u8>)>,
    /// The same for deltas, which are loaded after the parts and [`Shelf::note_version`].
    pub deltas: Vec<(String, Vec<u8>)>,
    /// Frames for `checkpoint.replay`, to be handed in after the parts.
    pub writes: Vec<Vec<u8>>,
    /// Keys of values that are not what they should be. They are left alone.
    pub broken: Vec<String>,
}

impl<V: Values> Shelf<V> {
    /// The state of `cluster`. `instance` is a text without `:` that no other instance ever has.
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

    /// Reads all that is stored, also while other instances store and bundle.
    ///
    /// # Errors
    /// The store fails. What was read before is lost; load again.
    pub async fn load(&self) -> Result<Loaded, String> {
        self.known.borrow_mut().clear();
        let mut loaded = Loaded::default();
        // Known only once the caller has them: else what was read in vain would be deleted.
        let mut read = BTreeMap::new();
        loop {
            let mut gone = false;
            for key in self.values.keys().await? {
                let Some(is_write) = self.is_write(&key) else { continue };
                if self.known.borrow().contains_key(&key) || read.contains_key(&key) || loaded.broken.contains(&key) {
                    continue;
                }
                // One that was listed and is not there has been bundled; what replaced it was stored before it went.
                let Some(value) = self.values.get(&key).await? else {
                    gone = true;
                    continue;
                };
                let bytes = value.len();
                if is_write {
                    loaded.writes.push(value);
                    read.insert(key, Value { bytes, writers: None });
                } else if let Some(parts) = bundle::decode(&value) {
                    let is_delta = key.ends_with(DELTA_SUFFIX);
                    let writers = (!is_delta).then(|| writers_of(&parts));
                    let chunks = if is_delta { &mut loaded.deltas } else { &mut loaded.parts };
                    chunks.extend(parts.into_iter().map(|part| (key.clone(), part.chunk)));
                    read.insert(key, Value { bytes, writers });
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

    /// The component has refused a part that came from this value, perhaps since a later version stored it. So the value is
    /// left alone.
    pub fn leave(&self, key: &str) {
        self.known.borrow_mut().remove(key);
    }

    /// The same for all that was loaded.
    pub fn leave_all(&self) {
        self.known.borrow_mut().clear();
    }

    /// Has the next [`Self::bundle`] write everything again, as after a change of the cluster key.
    pub fn replace_all(&self) {
        self.replaces_all.set(true);
    }

    /// The parts have been handed in, and the component gives its state this version: what changes from now on, by deltas
    /// and replayed frames too, is not in a checkpoint bundle.
    pub fn note_version(&self, version: u64) {
        self.version.set(version);
    }

    /// Stores parts from `journal.take` atomically, as one value.
    ///
    /// # Errors
    /// The store fails; the value may have been stored.
    pub async fn store_delta(&self, parts: Vec<Part>) -> Result<(), String> {
        let (key, mut value) = (self.fresh_key("state") + DELTA_SUFFIX, Vec::new());
        bundle::encode_whole(&mut value, parts);
        let bytes = value.len();
        self.values.set(&key, value).await?;
        self.known.borrow_mut().insert(key, Value { bytes, writers: None });
        Ok(())
    }

    /// Whether so many deltas and frames have accumulated that a checkpoint should replace them.
    pub fn has_many_writes(&self) -> bool {
        self.known.borrow().values().filter(|value| value.writers.is_none()).count() >= WRITES_MAX
    }

    /// Whether a bundle names a writer that is forgotten. `retired` is the component's `folding.retired`.
    pub fn has_retired(&self, retired: impl FnOnce(&[String]) -> Vec<String>) -> bool {
        !self.with_retired(retired).is_empty()
    }

    /// The retired writers that bundles name.
    fn with_retired(&self, retired: impl FnOnce(&[String]) -> Vec<String>) -> Writers {
        let named: Writers = self.known.borrow().values().filter_map(|value| value.writers.clone()).flatten().collect();
        retired(&Vec::from_iter(named)).into_iter().collect()
    }

    /// Stores what has changed since it was last called, and replaces bundles that are small or name a forgotten writer.
    /// `save` and `retired` are the component's `checkpoint.save` and `folding.retired`. Returns how many bytes were stored.
    ///
    /// # Errors
    /// The store fails. Nothing is lost: what was not stored is stored the next time.
    pub async fn bundle(
        &self,
        mut save: impl FnMut(u64) -> Saved,
        retired: impl FnOnce(&[String]) -> Vec<String>,
    ) -> Result<usize, String> {
        let changed = save(self.version.get());
        let outdated = self.with_retired(retired);
        let has_writes = self.known.borrow().values().any(|value| value.writers.is_none());
        if changed.parts.is_empty() && outdated.is_empty() && !has_writes && !self.replaces_all.get() {
            self.version.set(changed.version);
            return Ok(0);
        }
        // All calls see the same state: nothing is awaited between them.
        let Saved { version, parts } = save(0);
        let part_bytes = parts.iter().map(|part| (part.key.clone(), part.stored_bytes())).collect();
        let unsaved_bytes = changed.parts.iter().map(Part::stored_bytes).sum();
        let (rewrite, merged) = self.plan(&LiveState { part_bytes: &part_bytes, unsaved_bytes, retired: &outdated });
        let parts = rewrite.select(parts, changed.parts.into_iter().map(|part| part.key));
        let mut stored = 0;
        for bundle in bundle::encode(parts.into_iter()) {
            let key = self.fresh_key("state");
            let (bytes, writers) = (bundle.bytes.len(), Some(bundle.writers));
            self.values.set(&key, bundle.bytes).await?;
            self.known.borrow_mut().insert(key, Value { bytes, writers });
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

    /// Returns what a checkpoint rewrites, and the keys of the values that it replaces. These
    /// include all deltas and frames, whose changes are in the unsaved parts.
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

    /// Whether a frame of writes has this key, or a bundle; none if it is no key of this cluster.
    fn is_write(&self, key: &str) -> Option<bool> {
        let is_of = |kind: &str| SEPARATORS.iter().any(|separator| key.starts_with(&self.prefix(kind, *separator)));
        if is_of("write") { Some(true) } else { is_of("state").then_some(false) }
    }
}
