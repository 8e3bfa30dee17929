//! Checkpoints in an object store that all replicas share without locks.
//!
//! Each save is one object, so it is atomic. [`dayfly_common::storage::compaction`] decides when
//! objects are replaced. Together, the objects always contain every state that a replica has saved.
//!
//! Replicas append their changes, as deltas if those are much smaller than the changed parts.
//! Occasionally a replica compacts the store: it joins the other replicas' objects into its state,
//! uploads one object that covers them, and deletes them.

mod catalog;
mod chain;
mod object;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dayfly_common::storage::BundlePart;
use dayfly_common::storage::compaction::{Compaction, writers_of};
use futures_util::future::try_join_all;

use self::catalog::{ObjectCatalog, ObjectListing};
use self::chain::{SaveChain, stored_bytes};
use self::object::ObjectName;
use crate::broker::BoxFuture;
use crate::checkpoint::{CheckpointError, Damage, Loaded};
use crate::contract::Part;
use crate::world::system_now_ms;

/// Limits on concurrent requests and on their total bytes. A single larger object is fetched alone.
const CONCURRENT_REQUESTS: usize = 8;
const CONCURRENT_BYTES: usize = 8 << 20;
/// Maximum number of listings before a load fails because other replicas keep replacing objects.
const LISTINGS_MAX: usize = 50;

/// An object store that holds the checkpoints of one cluster.
///
/// A listing must include every object that exists for its whole duration. Every call must finish
/// in bounded time, and its error must name the store's location, as `Display` does.
pub trait Objects: fmt::Display + Send + Sync {
    /// Lists all keys with the sizes of their objects in bytes.
    fn list(&self) -> BoxFuture<'_, Result<BTreeMap<String, usize>, CheckpointError>>;
    /// Downloads an object whose listed size is `bytes`. Returns `None` if it no longer exists.
    fn get(&self, key: String, bytes: usize) -> BoxFuture<'_, Result<Option<Bytes>, CheckpointError>>;
    /// Uploads an object atomically. After an error, the object may exist or may still appear
    /// later.
    fn put(&self, key: String, body: Bytes) -> BoxFuture<'_, Result<(), CheckpointError>>;
    /// Deletes an object. Succeeds if the object does not exist.
    fn delete(&self, key: String) -> BoxFuture<'_, Result<(), CheckpointError>>;
    /// Returns the transient error of the latest attempt, if the implementation retries failed
    /// requests. A caller that times out during the retries reports this error as the cause.
    fn outage(&self) -> Option<CheckpointError> {
        None
    }
}

/// Checks access to the store by listing, writing, reading and deleting a test object.
///
/// # Errors
/// Returns the error of the first request that fails.
pub async fn probe(objects: &dyn Objects) -> Result<(), CheckpointError> {
    // Name the test object like an expired compaction claim (a marker that a replica is
    // compacting). Replicas delete expired claims, so a leftover test object is cleaned up.
    let key = object::claim(0);
    objects.list().await?;
    objects.put(key.clone(), Bytes::new()).await?;
    objects.get(key.clone(), 0).await?;
    objects.delete(key).await
}

/// The receiver of downloaded checkpoint parts.
pub(crate) trait PartSink {
    /// Joins checkpoint parts into the state. Returns the reason if the replica rejected one.
    async fn join(&self, parts: Vec<BundlePart>) -> Result<Option<String>, CheckpointError>;
}

/// Collects the parts of a load, of which none may be joined before all have passed their checksum.
#[derive(Default)]
struct CollectedParts(Mutex<Vec<Part>>);

impl PartSink for CollectedParts {
    async fn join(&self, parts: Vec<BundlePart>) -> Result<Option<String>, CheckpointError> {
        let parts = parts.into_iter().map(|BundlePart { key, chunk }| Part { key, chunk });
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend(parts);
        Ok(None)
    }
}

/// Access to the state of the replica that is being checkpointed. Every call fails once the replica
/// has discarded that state.
pub(crate) trait ReplicaAccess: PartSink {
    /// Returns the subset of `writers` that have been folded.
    async fn retired(&self, writers: Vec<String>) -> Result<Vec<String>, CheckpointError>;
    /// Returns all parts of the state, and the keys of those changed since the last successful
    /// save.
    async fn snapshot(&self) -> Result<(Vec<BundlePart>, Vec<String>), CheckpointError>;
}

/// One running replica's access to the checkpoints in an object store.
pub(crate) struct ObjectCheckpoints {
    objects: Arc<dyn Objects>,
    catalog: Mutex<ObjectCatalog>,
    chain: Mutex<SaveChain>,
}

impl ObjectCheckpoints {
    pub(crate) fn new(objects: Arc<dyn Objects>) -> Self {
        Self { objects, catalog: Mutex::default(), chain: Mutex::default() }
    }

    /// Downloads everything stored before this call, even while other replicas append and compact.
    /// The caller must join the parts before it saves or cleans up.
    pub(crate) async fn load(&self) -> Result<Loaded, CheckpointError> {
        let collected = CollectedParts::default();
        // A listing is not a snapshot: during a compaction it can miss both the old objects and
        // their replacement. The next listing includes the replacement, so two complete passes are
        // needed.
        let mut was_complete = false;
        for _ in 0..LISTINGS_MAX {
            let listing = self.list().await?;
            let is_complete = self.read(&listing, &collected).await?;
            if is_complete && was_complete {
                let mut parts = collected.0.into_inner().unwrap_or_else(PoisonError::into_inner);
                parts
                    .iter_mut()
                    .for_each(|it| it.key = format!("the object in {} with the part {}", self.objects, it.key));
                return Ok(Loaded { parts, writes: Vec::new(), broken: self.catalog().end_load(&listing) });
            }
            was_complete |= is_complete;
        }
        Err(CheckpointError(format!(
            "{} cannot be read: its objects are being replaced faster than they can be downloaded",
            self.objects
        )))
    }

    /// Stores the checkpoint parts that changed since the last successful save. If `delta` encodes
    /// the same changes in less than half the size, stores it instead. Deltas slow down every later
    /// load, so a smaller saving is not worthwhile.
    pub(crate) async fn append(
        &self,
        parts: Vec<BundlePart>,
        delta: Option<Vec<BundlePart>>,
    ) -> Result<(), CheckpointError> {
        self.catalog().note_parts(&parts);
        let delta = delta.filter(|delta| !delta.is_empty() && 2 * stored_bytes(delta) < stored_bytes(&parts));
        let changes = delta.unwrap_or(parts);
        self.catalog().added_bytes += stored_bytes(&changes);
        let (name, parts) = self.chain().extend(changes);
        self.put(name, parts).await
    }

    /// Returns the number of bytes of changes appended since the last [`Self::clean_up`].
    pub(crate) fn added_bytes(&self) -> usize {
        self.catalog().added_bytes
    }

    /// Deletes the objects that this replica knows to be superseded, without listing the store.
    pub(crate) async fn prune(&self) -> Result<(), CheckpointError> {
        let superseded = self.catalog().take_superseded();
        self.delete(superseded).await
    }

    /// Deletes superseded objects. Also compacts the store if that is due and no other replica has
    /// announced a compaction. Returns `true` if no cleanup remains.
    pub(crate) async fn clean_up(&self, replica: &impl ReplicaAccess) -> Result<bool, CheckpointError> {
        // Start a new chain (a series of objects in which each repeats and supersedes the previous
        // one). A compaction may have replaced the old chain, and extending it would bring back
        // outdated data.
        *self.chain() = SaveChain::default();
        self.catalog().added_bytes = 0;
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
            let claim = object::claim(system_now_ms());
            self.objects.put(claim.clone(), Bytes::new()).await?;
            let merged = self.merge(&claim, replica).await;
            merged.and(self.objects.delete(claim).await)?;
        }
        Ok(false)
    }

    /// Makes the next compaction rewrite every object, for example after a cluster key rotation.
    pub(crate) fn replace_all(&self) {
        self.catalog().replaces_all = true;
    }

    /// Lets the next compaction delete the corrupt objects, whose data the replica has recovered.
    pub(crate) fn note_recovered(&self) {
        self.catalog().note_recovered();
    }

    /// Returns an error for each object that could not be loaded.
    pub(crate) fn unread(&self) -> Vec<CheckpointError> {
        self.catalog().unread.values().map(|damage| CheckpointError(damage.problem.clone())).collect()
    }

    async fn merge(&self, claim: &str, replica: &impl ReplicaAccess) -> Result<(), CheckpointError> {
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
            self.put(ObjectName::fresh(), parts).await?;
        }
        self.delete(replaced).await?;
        self.catalog().replaces_all = false;
        Ok(())
    }

    /// Replaces several objects with one that holds all their parts unchanged.
    async fn concatenate(
        &self,
        listing: &ObjectListing,
        objects: Vec<(ObjectName, usize)>,
    ) -> Result<(), CheckpointError> {
        let mut parts = Vec::new();
        for batch in objects.chunks(CONCURRENT_REQUESTS) {
            let bodies = batch.iter().map(|(name, bytes)| self.objects.get(name.to_string(), *bytes));
            for body in try_join_all(bodies).await? {
                // The object is gone or unreadable. Give up, and decide again after the next
                // listing.
                let Some(found) = body.and_then(object::decode) else { return Ok(()) };
                parts.extend(found);
            }
        }
        self.put(ObjectName::fresh(), parts).await?;
        self.delete(listing.keys_of(&objects.iter().map(|(name, _)| name.chain).collect())).await
    }

    /// Uploads parts as one object, and records that the replica already has that object's data.
    async fn put(&self, name: ObjectName, parts: Vec<BundlePart>) -> Result<(), CheckpointError> {
        let writers = writers_of(&parts);
        self.objects.put(name.to_string(), object::encode(parts)).await?;
        self.catalog().note_contained(name, writers);
        Ok(())
    }

    async fn due(
        &self,
        listing: &ObjectListing,
        replica: &impl ReplicaAccess,
    ) -> Result<Option<Compaction<ObjectName>>, CheckpointError> {
        let writers = self.catalog().writers();
        let retired = replica.retired(writers).await?;
        Ok(self.catalog().due(listing, &retired.into_iter().collect()))
    }

    /// Downloads and joins the listed objects that were not read before. Returns whether all of
    /// them still existed.
    async fn read(&self, listing: &ObjectListing, replica: &impl PartSink) -> Result<bool, CheckpointError> {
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

    async fn join_object(&self, name: ObjectName, body: Bytes, replica: &impl PartSink) -> Result<(), CheckpointError> {
        let location = || format!("{}/{name}", self.objects);
        let damage = match object::decode(body) {
            None => Damage::corrupt(location()),
            Some(parts) => {
                self.catalog().note_read(&parts);
                let writers = writers_of(&parts);
                let Some(reason) = replica.join(parts).await? else {
                    self.catalog().note_contained(name, writers);
                    return Ok(());
                };
                Damage::unreadable(format!("{} cannot be used: {reason}", location()))
            }
        };
        self.catalog().unread.insert(name, damage);
        Ok(())
    }

    async fn list(&self) -> Result<ObjectListing, CheckpointError> {
        Ok(ObjectListing::of(self.objects.list().await?, system_now_ms()))
    }

    async fn delete(&self, keys: Vec<String>) -> Result<(), CheckpointError> {
        for keys in keys.chunks(CONCURRENT_REQUESTS) {
            try_join_all(keys.iter().map(|key| self.objects.delete(key.clone()))).await?;
        }
        Ok(())
    }

    fn chain(&self) -> MutexGuard<'_, SaveChain> {
        self.chain.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn catalog(&self) -> MutexGuard<'_, ObjectCatalog> {
        // Ignoring poisoning is safe: an object missing from the catalog is simply read again.
        self.catalog.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
