//! Checkpoints in an object store that all replicas share without locks.
//!
//! Each save is one object, so it is atomic. [`super::compaction`] decides when
//! objects are replaced. Together, the objects always contain every state that a replica has saved.
//!
//! Replicas append their changes, as deltas if those are much smaller than the changed parts.
//! Occasionally a replica compacts the store: it joins the other replicas' objects into its state,
//! uploads one object that covers them, and deletes them.

mod catalog;
mod chain;
mod object;
mod schedule;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::future::try_join_all;

use self::catalog::{ObjectCatalog, ObjectListing};
use self::chain::{SaveChain, stored_bytes};
use self::object::ObjectName;
pub use self::schedule::Cleanup;
use self::schedule::CleanupSchedule;
use super::compaction::{Compaction, writers_of};
use super::recovery::Damage;
use super::{BundlePart, LoadedValues, SavedParts};

/// Limits on concurrent requests and on their total bytes. A single larger object is fetched alone.
const CONCURRENT_REQUESTS: usize = 8;
const CONCURRENT_BYTES: usize = 8 << 20;
/// Maximum number of listings before a load fails because other replicas keep replacing objects.
const LISTINGS_MAX: usize = 50;

/// An object store that holds the checkpoints of one cluster.
///
/// A listing must include every object that exists for its whole duration. Every call must finish
/// in bounded time, and its error must name the store's location, as `Display` does.
pub trait ObjectBackend: fmt::Display {
    /// Lists all keys with the sizes of their objects in bytes.
    fn list(&self) -> impl Future<Output = Result<BTreeMap<String, usize>, String>>;
    /// Downloads an object whose listed size is `bytes`. Returns `None` if it no longer exists.
    fn get(&self, key: String, bytes: usize) -> impl Future<Output = Result<Option<Vec<u8>>, String>>;
    /// Uploads an object atomically. After an error, the object may exist or may still appear
    /// later.
    fn put(&self, key: String, body: Vec<u8>) -> impl Future<Output = Result<(), String>>;
    /// Deletes an object. Succeeds if the object does not exist.
    fn delete(&self, key: String) -> impl Future<Output = Result<(), String>>;
    /// Returns the Unix time in milliseconds.
    fn now_ms(&self) -> u64;
    /// Returns 64 random bits.
    fn random(&self) -> u64;
}

/// Returns the key of an object that tests access to the store. It looks like an expired claim for
/// a compaction, so replicas delete it if it is left over.
pub fn probe_key(random: u64) -> String {
    object::claim([0, random])
}

/// The receiver of downloaded checkpoint parts.
pub trait PartSink {
    /// Joins the parts of the object `key` in one step, so that clients never see half of a save.
    /// Returns the reason if the replica rejected one.
    fn join(&self, key: String, parts: Vec<BundlePart>) -> impl Future<Output = Result<Option<String>, String>>;
}

/// Collects the parts of a load, of which none may be joined before all have passed their checksum.
#[derive(Default)]
struct CollectedParts(Mutex<Vec<(String, Vec<u8>)>>);

impl PartSink for CollectedParts {
    async fn join(&self, key: String, parts: Vec<BundlePart>) -> Result<Option<String>, String> {
        lock(&self.0).extend(parts.into_iter().map(|part| (key.clone(), part.chunk)));
        Ok(None)
    }
}

/// Access to the state of the replica that is being checkpointed. Every call fails once the replica
/// has discarded that state.
pub trait ReplicaAccess: PartSink {
    /// Returns the subset of `writers` that have been folded.
    fn retired(&self, writers: Vec<String>) -> impl Future<Output = Result<Vec<String>, String>>;
    /// Returns all parts of the state, and the keys of those that have changed since the current
    /// [`ObjectCheckpoints::version`].
    fn snapshot(&self) -> impl Future<Output = Result<(Vec<BundlePart>, Vec<String>), String>>;
}

#[derive(Default)]
struct Versions {
    /// The version of the state that was last saved.
    saved: u64,
    /// The version from which the replica's next delta starts.
    journal: Option<u64>,
}

/// One running replica's access to the checkpoints in an object store. It lasts until the replica
/// discards its state, and runs one save and one cleanup at a time.
pub struct ObjectCheckpoints<B> {
    objects: B,
    catalog: Mutex<ObjectCatalog>,
    chain: Mutex<SaveChain>,
    schedule: Mutex<CleanupSchedule>,
    versions: Mutex<Versions>,
}

impl<B: ObjectBackend> ObjectCheckpoints<B> {
    /// Creates the access. No request is sent.
    pub fn new(objects: B) -> Self {
        let (catalog, chain, schedule, versions) = Default::default();
        Self { objects, catalog, chain, schedule, versions }
    }

    /// Downloads everything stored before this call, even while other replicas append and compact.
    /// The caller must join the parts before it saves or cleans up.
    pub async fn load(&self) -> Result<LoadedValues, String> {
        let collected = CollectedParts::default();
        // A listing is not a snapshot: during a compaction it can miss both the old objects and
        // their replacement. The next listing includes the replacement, so two complete passes are
        // needed.
        let mut was_complete = false;
        for _ in 0..LISTINGS_MAX {
            let listing = self.list().await?;
            let is_complete = self.read(&listing, &collected).await?;
            if is_complete && was_complete {
                let parts = std::mem::take(&mut *lock(&collected.0));
                return Ok(LoadedValues {
                    parts,
                    broken: self.catalog().end_load(&listing),
                    ..LoadedValues::default()
                });
            }
            was_complete |= is_complete;
        }
        Err(format!(
            "{} cannot be read: its objects are being replaced faster than they can be downloaded",
            self.objects
        ))
    }

    /// Completes the load. Corrupt objects have been recovered by now, so the next compaction
    /// replaces them. `version` is that of a replica which has no other data and an empty journal.
    pub fn note_loaded(&self, version: Option<u64>) {
        self.catalog().note_recovered();
        *lock(&self.versions) = Versions { saved: version.unwrap_or(0), journal: version };
    }

    /// Makes the next save store everything, since a new instance uses different version numbers.
    pub fn note_new_instance(&self) {
        *lock(&self.versions) = Versions::default();
    }

    /// Returns the argument of `checkpoint.save` for the next save.
    pub fn version(&self) -> u64 {
        lock(&self.versions).saved
    }

    /// Stores the parts that have changed since [`Self::version`], or the result of `journal.take`
    /// if that is less than half their size. Deltas slow down every later load, so a smaller saving
    /// is not worthwhile.
    pub async fn append(&self, changed: SavedParts, delta: Option<Vec<BundlePart>>) -> Result<(), String> {
        let SavedParts { version, parts } = changed;
        // After a failed save, the delta lacks the changes of that save.
        let journal_version = lock(&self.versions).journal.replace(version);
        let delta = delta.filter(|delta| journal_version == Some(self.version()) && !delta.is_empty());
        self.catalog().note_parts(&parts);
        let changes = delta.filter(|delta| 2 * stored_bytes(delta) < stored_bytes(&parts)).unwrap_or(parts);
        lock(&self.schedule).note_save(stored_bytes(&changes));
        let (name, parts) = lock(&self.chain).extend(changes, self.fresh_name());
        self.put(name, parts).await?;
        lock(&self.versions).saved = version;
        Ok(())
    }

    /// Makes a cleanup due. A thorough one lists the store if anything has been saved.
    pub fn request_cleanup(&self, is_thorough: bool) {
        lock(&self.schedule).request(is_thorough);
    }

    /// Returns whether to call [`Self::begin_cleanup`] once the latest save has succeeded.
    pub fn is_cleanup_due(&self) -> bool {
        lock(&self.schedule).is_due()
    }

    /// Returns the cleanup to run, if there is anything to do. `generation` is
    /// `folding.generation`.
    pub fn begin_cleanup(&self, generation: u64) -> Option<Cleanup> {
        lock(&self.schedule).begin(generation)
    }

    /// Runs a cleanup. The replica must have the whole database.
    pub async fn clean_up(&self, cleanup: Cleanup, replica: &impl ReplicaAccess) -> Result<(), String> {
        let is_clean = match cleanup {
            Cleanup::Own => self.prune().await.map(|()| true),
            Cleanup::All => self.clean_up_all(replica).await,
        };
        lock(&self.schedule).is_clean &= is_clean == Ok(true);
        is_clean.map(drop)
    }

    /// Deletes the objects that this replica knows to be superseded, without listing the store.
    async fn prune(&self) -> Result<(), String> {
        let superseded = self.catalog().take_superseded();
        self.delete(superseded).await
    }

    /// Deletes superseded objects. Also compacts the store if that is due and no other replica has
    /// announced a compaction. Returns `true` if no cleanup remains.
    async fn clean_up_all(&self, replica: &impl ReplicaAccess) -> Result<bool, String> {
        // Start a new chain (a series of objects in which each repeats and supersedes the previous
        // one). A compaction may have replaced the old chain, and extending it would bring back
        // outdated data.
        *lock(&self.chain) = SaveChain::default();
        let listing = self.list().await?;
        let (garbage, is_clean) = self.catalog().garbage(&listing);
        self.delete(garbage).await?;
        if self.due(&listing, replica).await?.is_none() {
            return Ok(is_clean);
        }
        if listing.claims.is_empty() {
            // Upload a claim, an empty object that asks other replicas not to compact. It only
            // avoids duplicate work: concurrent compactions are both correct, and their outputs are
            // merged later.
            let claim = object::claim([self.objects.now_ms(), self.objects.random()]);
            self.objects.put(claim.clone(), Vec::new()).await?;
            let merged = self.merge(&claim, replica).await;
            merged.and(self.objects.delete(claim).await)?;
        }
        Ok(false)
    }

    /// Makes the next compaction rewrite every object, for example after a cluster key rotation.
    pub fn replace_all(&self) {
        self.catalog().replaces_all = true;
    }

    /// Returns an error for each object that could not be loaded.
    pub fn unread(&self) -> Vec<String> {
        self.catalog().unread.values().map(|damage| damage.problem.clone()).collect()
    }

    async fn merge(&self, claim: &str, replica: &impl ReplicaAccess) -> Result<(), String> {
        let listing = self.list().await?;
        if listing.claims.first().is_some_and(|first| first != claim) || self.due(&listing, replica).await?.is_none() {
            return Ok(());
        }
        self.read(&listing, replica).await?;
        let Some(Compaction { rewrite, concatenate }) = self.due(&listing, replica).await? else { return Ok(()) };
        if let Some(objects) = concatenate {
            return self.concatenate(&listing, objects).await;
        }
        // Choose the objects to delete before taking the snapshot, so that the snapshot is certain
        // to include their data.
        let replaced = self.catalog().replaced(&listing, &rewrite);
        let (parts, unsaved) = replica.snapshot().await?;
        self.catalog().note_state(&parts);
        let parts = rewrite.select(parts, unsaved);
        if !parts.is_empty() {
            self.put(self.fresh_name(), parts).await?;
        }
        self.delete(replaced).await?;
        self.catalog().replaces_all = false;
        Ok(())
    }

    /// Replaces several objects with one that holds all their parts unchanged.
    async fn concatenate(&self, listing: &ObjectListing, objects: Vec<(ObjectName, usize)>) -> Result<(), String> {
        let mut parts = Vec::new();
        for batch in objects.chunks(CONCURRENT_REQUESTS) {
            let bodies = batch.iter().map(|(name, bytes)| self.objects.get(name.to_string(), *bytes));
            for body in try_join_all(bodies).await? {
                // The object is gone or unreadable. Give up, and decide again after the next
                // listing.
                let Some(found) = body.as_deref().and_then(object::decode) else { return Ok(()) };
                parts.extend(found);
            }
        }
        self.put(self.fresh_name(), parts).await?;
        self.delete(listing.keys_of(&objects.iter().map(|(name, _)| name.chain).collect())).await
    }

    /// Uploads parts as one object, and records that the replica already has that object's data.
    async fn put(&self, name: ObjectName, parts: Vec<BundlePart>) -> Result<(), String> {
        let writers = writers_of(&parts);
        self.objects.put(name.to_string(), object::encode(parts)).await?;
        self.catalog().note_contained(name, writers);
        Ok(())
    }

    async fn due(
        &self,
        listing: &ObjectListing,
        replica: &impl ReplicaAccess,
    ) -> Result<Option<Compaction<ObjectName>>, String> {
        let writers = self.catalog().writers();
        let retired = replica.retired(writers).await?;
        Ok(self.catalog().due(listing, &retired.into_iter().collect()))
    }

    /// Downloads and joins the listed objects that were not read before. Returns whether all of
    /// them still existed.
    async fn read(&self, listing: &ObjectListing, replica: &impl PartSink) -> Result<bool, String> {
        let mut unknown = self.catalog().unknown(listing).into_iter().peekable();
        let mut is_complete = true;
        while unknown.peek().is_some() {
            let (mut batch, mut total) = (Vec::new(), 0);
            while let Some((name, bytes)) = unknown.next_if(|(_, bytes)| {
                batch.is_empty() || (batch.len() < CONCURRENT_REQUESTS && total + bytes <= CONCURRENT_BYTES)
            }) {
                total += bytes;
                batch.push(async move { self.objects.get(name.to_string(), bytes).await.map(|body| (name, body)) });
            }
            for (name, body) in try_join_all(batch).await? {
                match body {
                    Some(body) => self.join_object(name, body, replica).await?,
                    None => is_complete = false,
                }
            }
        }
        Ok(is_complete)
    }

    async fn join_object(&self, name: ObjectName, body: Vec<u8>, replica: &impl PartSink) -> Result<(), String> {
        let location = || format!("{}/{name}", self.objects);
        let damage = match object::decode(&body) {
            None => Damage::corrupt(location()),
            Some(parts) => {
                self.catalog().note_read(&parts);
                let writers = writers_of(&parts);
                let Some(reason) = replica.join(name.to_string(), parts).await? else {
                    self.catalog().note_contained(name, writers);
                    return Ok(());
                };
                Damage::unreadable(format!("{} cannot be used: {reason}", location()))
            }
        };
        self.catalog().unread.insert(name, damage);
        Ok(())
    }

    async fn list(&self) -> Result<ObjectListing, String> {
        Ok(ObjectListing::of(self.objects.list().await?, self.objects.now_ms()))
    }

    async fn delete(&self, keys: Vec<String>) -> Result<(), String> {
        for keys in keys.chunks(CONCURRENT_REQUESTS) {
            try_join_all(keys.iter().map(|key| self.objects.delete(key.clone()))).await?;
        }
        Ok(())
    }

    fn fresh_name(&self) -> ObjectName {
        ObjectName::first((self.objects.now_ms(), self.objects.random()))
    }

    fn catalog(&self) -> MutexGuard<'_, ObjectCatalog> {
        lock(&self.catalog)
    }
}

/// Ignoring poisoning is safe: an object missing from the catalog is simply read again.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
