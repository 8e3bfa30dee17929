//! Checkpoints in an object store that all replicas share without locks.
//!
//! Each save is one object, so it is atomic. [`dayfly_host::storage::compaction`] decides when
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
use dayfly_host::storage::Part;
use dayfly_host::storage::compaction::{Compaction, writers_of};
use futures_util::future::try_join_all;

use self::catalog::{Catalog, Listing};
use self::chain::{Chain, stored_bytes};
use self::object::Name;
use crate::broker::BoxFuture;
use crate::checkpoint::VaultError;
use crate::world::system_now_ms;

/// Limits on concurrent requests and on their total bytes. A single larger object is fetched alone.
const AT_ONCE: usize = 8;
const AT_ONCE_BYTES: usize = 8 << 20;
/// Maximum number of listings before a load fails because other replicas keep replacing objects.
const LISTINGS_MAX: usize = 50;

/// An object store that holds the checkpoints of one cluster.
///
/// A listing must include every object that exists for its whole duration. Every call must finish
/// in bounded time, and its error must name the store's location, as `Display` does.
pub trait Objects: fmt::Display + Send + Sync {
    /// Lists all keys with the sizes of their objects in bytes.
    fn list(&self) -> BoxFuture<'_, Result<BTreeMap<String, usize>, VaultError>>;
    /// Downloads an object whose listed size is `bytes`. Returns `None` if it no longer exists.
    fn get(&self, key: String, bytes: usize) -> BoxFuture<'_, Result<Option<Bytes>, VaultError>>;
    /// Uploads an object atomically. After an error, the object may exist or may still appear
    /// later.
    fn put(&self, key: String, body: Bytes) -> BoxFuture<'_, Result<(), VaultError>>;
    /// Deletes an object. Succeeds if the object does not exist.
    fn delete(&self, key: String) -> BoxFuture<'_, Result<(), VaultError>>;
    /// Returns the transient error of the latest attempt, for an implementation that retries. A
    /// caller whose deadline passes during the retries reports it as the cause.
    fn outage(&self) -> Option<VaultError> {
        None
    }
}

/// Checks access to the store by listing, writing, reading and deleting a test object.
///
/// # Errors
/// Returns the error of the first request that fails.
pub async fn probe(objects: &dyn Objects) -> Result<(), VaultError> {
    // Use an expired compaction claim as the test object, so that replicas delete it if it is left
    // behind.
    let key = object::claim(0);
    objects.list().await?;
    objects.put(key.clone(), Bytes::new()).await?;
    objects.get(key.clone(), 0).await?;
    objects.delete(key).await
}

/// Access to the state of the replica that is being checkpointed. Every call fails once the replica
/// has discarded that state.
pub(crate) trait Holder {
    /// Joins checkpoint parts into the state. Returns the reason if the replica rejected one.
    async fn join(&self, parts: Vec<Part>) -> Result<Option<String>, VaultError>;
    /// Returns the subset of `writers` that folding has retired.
    async fn retired(&self, writers: Vec<String>) -> Result<Vec<String>, VaultError>;
    /// Returns all parts of the state, and the keys of those changed since the last successful
    /// save.
    async fn snapshot(&self) -> Result<(Vec<Part>, Vec<String>), VaultError>;
}

/// One replica incarnation's view of the checkpoints in an object store.
pub(crate) struct Archive {
    objects: Arc<dyn Objects>,
    catalog: Mutex<Catalog>,
    chain: Mutex<Chain>,
}

impl Archive {
    pub(crate) fn new(objects: Arc<dyn Objects>) -> Self {
        Self { objects, catalog: Mutex::default(), chain: Mutex::default() }
    }

    /// Loads everything stored before this call, even while other replicas append and compact.
    pub(crate) async fn load(&self, holder: &impl Holder) -> Result<(), VaultError> {
        // A listing is not a snapshot: during a compaction it can miss both the old objects and
        // their replacement. The next listing includes the replacement, so two complete passes are
        // needed.
        let mut was_whole = false;
        for _ in 0..LISTINGS_MAX {
            let listing = self.list().await?;
            let is_whole = self.read(&listing, holder).await?;
            if is_whole && was_whole {
                return self.catalog().end_load(&listing);
            }
            was_whole |= is_whole;
        }
        Err(VaultError(format!(
            "{} cannot be read: its objects are being replaced faster than they can be downloaded",
            self.objects
        )))
    }

    /// Stores the parts that changed since the last successful save, or a delta with the same
    /// changes if that saves enough. Deltas lengthen every later load until they are merged.
    pub(crate) async fn append(&self, parts: Vec<Part>, delta: Option<Vec<Part>>) -> Result<(), VaultError> {
        self.catalog().note_parts(&parts);
        let delta = delta.filter(|delta| !delta.is_empty() && 2 * stored_bytes(delta) < stored_bytes(&parts));
        let changes = delta.unwrap_or(parts);
        self.catalog().added_bytes += stored_bytes(&changes);
        let (name, parts) = self.chain().extend(changes);
        self.put(name, parts).await
    }

    /// Returns the number of bytes of changes appended since the last [`Self::tidy`].
    pub(crate) fn added_bytes(&self) -> usize {
        self.catalog().added_bytes
    }

    /// Deletes the objects that this replica knows to be superseded, without listing the store.
    pub(crate) async fn prune(&self) -> Result<(), VaultError> {
        let superseded = self.catalog().take_superseded();
        self.delete(superseded).await
    }

    /// Deletes superseded objects, and compacts if that is due and no other replica has claimed it.
    /// Returns `true` if no cleanup remains.
    pub(crate) async fn tidy(&self, holder: &impl Holder) -> Result<bool, VaultError> {
        // Start a new chain. A compaction may have replaced the old one, and extending it would
        // bring back outdated data.
        *self.chain() = Chain::default();
        self.catalog().added_bytes = 0;
        let listing = self.list().await?;
        let (garbage, is_all) = self.catalog().garbage(&listing);
        self.delete(garbage).await?;
        if self.due(&listing, holder).await?.is_none() {
            return Ok(is_all);
        }
        if listing.claims.is_empty() {
            // The claim only avoids duplicate work. Concurrent compactions are both correct, and
            // their outputs are merged later.
            let claim = object::claim(system_now_ms());
            self.objects.put(claim.clone(), Bytes::new()).await?;
            let merged = self.merge(&claim, holder).await;
            merged.and(self.objects.delete(claim).await)?;
        }
        Ok(false)
    }

    /// Makes the next compaction rewrite every object, for example after a cluster key rotation.
    pub(crate) fn replace_all(&self) {
        self.catalog().replaces_all = true;
    }

    /// Returns an error for each object that could not be loaded.
    pub(crate) fn unread(&self) -> Vec<VaultError> {
        self.catalog().unread.values().map(VaultError::left).collect()
    }

    async fn merge(&self, claim: &str, holder: &impl Holder) -> Result<(), VaultError> {
        let listing = self.list().await?;
        if listing.claims.first().is_some_and(|first| first != claim) || self.due(&listing, holder).await?.is_none() {
            return Ok(());
        }
        self.read(&listing, holder).await?;
        let Some(Compaction { rewrite, concatenate }) = self.due(&listing, holder).await? else { return Ok(()) };
        if let Some(objects) = concatenate {
            return self.concatenate(&listing, objects).await;
        }
        // Choose the objects to delete before taking the snapshot, so that the snapshot covers
        // them.
        let replaced = self.catalog().replaced(&listing, &rewrite);
        let (parts, unsaved) = holder.snapshot().await?;
        self.catalog().note_state(&parts);
        let parts = rewrite.select(parts, unsaved);
        if !parts.is_empty() {
            self.put(Name::fresh(), parts).await?;
        }
        self.delete(replaced).await?;
        self.catalog().replaces_all = false;
        Ok(())
    }

    /// Replaces several objects with one that holds all their parts unchanged.
    async fn concatenate(&self, listing: &Listing, objects: Vec<(Name, usize)>) -> Result<(), VaultError> {
        let mut parts = Vec::new();
        for batch in objects.chunks(AT_ONCE) {
            let bodies = batch.iter().map(|(name, bytes)| self.objects.get(name.to_string(), *bytes));
            for body in try_join_all(bodies).await? {
                // The object is gone or unreadable. Give up, and decide again after the next
                // listing.
                let Some(found) = body.and_then(object::decode) else { return Ok(()) };
                parts.extend(found);
            }
        }
        self.put(Name::fresh(), parts).await?;
        self.delete(listing.keys_of(&objects.iter().map(|(name, _)| name.chain).collect())).await
    }

    /// Uploads parts as one object, and records that the replica's state covers it.
    async fn put(&self, name: Name, parts: Vec<Part>) -> Result<(), VaultError> {
        let writers = writers_of(&parts);
        self.objects.put(name.to_string(), object::encode(parts)).await?;
        self.catalog().note_contained(name, writers);
        Ok(())
    }

    async fn due(&self, listing: &Listing, holder: &impl Holder) -> Result<Option<Compaction<Name>>, VaultError> {
        let writers = self.catalog().writers();
        let retired = holder.retired(writers).await?;
        Ok(self.catalog().due(listing, &retired.into_iter().collect()))
    }

    /// Downloads and joins the listed objects that were not read before. Returns whether all of
    /// them still existed.
    async fn read(&self, listing: &Listing, holder: &impl Holder) -> Result<bool, VaultError> {
        let mut unknown = self.catalog().unknown(listing).into_iter().peekable();
        let mut is_whole = true;
        while unknown.peek().is_some() {
            let (mut batch, mut total) = (Vec::new(), 0);
            while let Some((name, bytes)) = unknown
                .next_if(|(_, bytes)| batch.is_empty() || (batch.len() < AT_ONCE && total + bytes <= AT_ONCE_BYTES))
            {
                total += bytes;
                batch.push(async move { self.objects.get(name.to_string(), bytes).await.map(|body| (name, body)) });
            }
            for (name, body) in try_join_all(batch).await? {
                match body {
                    Some(body) => self.hand_in(name, body, holder).await?,
                    None => is_whole = false,
                }
            }
        }
        Ok(is_whole)
    }

    async fn hand_in(&self, name: Name, body: Bytes, holder: &impl Holder) -> Result<(), VaultError> {
        let problem = match object::decode(body) {
            None => "is corrupt, or was written by a newer version".to_owned(),
            Some(parts) => {
                self.catalog().note_read(&parts);
                let writers = writers_of(&parts);
                let Some(reason) = holder.join(parts).await? else {
                    self.catalog().note_contained(name, writers);
                    return Ok(());
                };
                format!("cannot be used: {reason}")
            }
        };
        self.catalog().unread.insert(name, format!("{}/{name} {problem}", self.objects));
        Ok(())
    }

    async fn list(&self) -> Result<Listing, VaultError> {
        Ok(Listing::of(self.objects.list().await?, system_now_ms()))
    }

    async fn delete(&self, keys: Vec<String>) -> Result<(), VaultError> {
        for keys in keys.chunks(AT_ONCE) {
            try_join_all(keys.iter().map(|key| self.objects.delete(key.clone()))).await?;
        }
        Ok(())
    }

    fn chain(&self) -> MutexGuard<'_, Chain> {
        self.chain.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn catalog(&self) -> MutexGuard<'_, Catalog> {
        // Ignoring poisoning is safe: an object missing from the catalog is simply read again.
        self.catalog.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
