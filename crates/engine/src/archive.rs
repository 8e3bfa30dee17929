//! Stored state in an object store that all replicas share, without locks.
//!
//! A save is one object, so it is atomic. [`dayfly_host::storage::compaction`] decides when objects
//! are replaced. Together they always contain every state that a replica has saved.
//!
//! Replicas append their changes, as deltas where those are much smaller than the changed parts.
//! Now and then one merges: it joins the objects of the others into its state, stores one object
//! that contains them, and deletes them.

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

/// How many requests are under way at a time, and for how many bytes, unless one object alone is longer.
const AT_ONCE: usize = 8;
const AT_ONCE_BYTES: usize = 8 << 20;
/// How often a load lists the objects before it gives up, because others keep replacing them.
const LISTINGS_MAX: usize = 50;

/// The objects of one cluster. A listing has every object that is there from its beginning to its end. Each call ends within a bounded
/// time, and its error names the place, as `Display` does.
pub trait Objects: fmt::Display + Send + Sync {
    /// All keys, with the lengths of their objects.
    fn list(&self) -> BoxFuture<'_, Result<BTreeMap<String, usize>, VaultError>>;
    /// An object that was listed with this length; none if it is gone.
    fn get(&self, key: String, bytes: usize) -> BoxFuture<'_, Result<Option<Bytes>, VaultError>>;
    /// Stores an object, whole or not at all. After an error it may be there, or still come.
    fn put(&self, key: String, body: Bytes) -> BoxFuture<'_, Result<(), VaultError>>;
    /// Deletes an object, if it is there.
    fn delete(&self, key: String) -> BoxFuture<'_, Result<(), VaultError>>;
    /// The transient failure of the latest attempt, for an implementation that retries. A caller
    /// whose deadline passes during the retries reports this as the cause.
    fn outage(&self) -> Option<VaultError> {
        None
    }
}

/// Tries each kind of request that a replica makes.
///
/// # Errors
/// One of them fails.
pub async fn probe(objects: &dyn Objects) -> Result<(), VaultError> {
    // A claim that is over: if it is left, a replica deletes it.
    let key = object::claim(0);
    objects.list().await?;
    objects.put(key.clone(), Bytes::new()).await?;
    objects.get(key.clone(), 0).await?;
    objects.delete(key).await
}

/// The replica whose state is stored. Every call fails once it has dropped that state.
pub(crate) trait Holder {
    /// Joins parts. Gives the reason if one was refused.
    async fn join(&self, parts: Vec<Part>) -> Result<Option<String>, VaultError>;
    /// Those of these writers that are forgotten.
    async fn retired(&self, writers: Vec<String>) -> Result<Vec<String>, VaultError>;
    /// All parts, and the keys of those that have changed since the last save that succeeded.
    async fn snapshot(&self) -> Result<(Vec<Part>, Vec<String>), VaultError>;
}

/// The store as one incarnation of a replica knows it.
pub(crate) struct Archive {
    objects: Arc<dyn Objects>,
    catalog: Mutex<Catalog>,
    chain: Mutex<Chain>,
}

impl Archive {
    pub(crate) fn new(objects: Arc<dyn Objects>) -> Self {
        Self { objects, catalog: Mutex::default(), chain: Mutex::default() }
    }

    /// Hands in all that was stored before this call, also while others append and merge.
    pub(crate) async fn load(&self, holder: &impl Holder) -> Result<(), VaultError> {
        // A listing is no snapshot: during a merge it can miss both the old objects and the new one. The next listing has the new one.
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

    /// How many bytes of changes were appended since the last [`Self::tidy`].
    pub(crate) fn added_bytes(&self) -> usize {
        self.catalog().added_bytes
    }

    /// Deletes the objects that this replica knows to be superseded. It needs no listing.
    pub(crate) async fn prune(&self) -> Result<(), VaultError> {
        let superseded = self.catalog().take_superseded();
        self.delete(superseded).await
    }

    /// Deletes what is superseded, and merges if that is due and nobody else does. Whether nothing is left to do.
    pub(crate) async fn tidy(&self, holder: &impl Holder) -> Result<bool, VaultError> {
        // A merge may have replaced the chain, which must not bring its outdated content back.
        *self.chain() = Chain::default();
        self.catalog().added_bytes = 0;
        let listing = self.list().await?;
        let (garbage, is_all) = self.catalog().garbage(&listing);
        self.delete(garbage).await?;
        if self.due(&listing, holder).await?.is_none() {
            return Ok(is_all);
        }
        if listing.claims.is_empty() {
            // Only saves work: if two merge at once, both results are right, and are merged later.
            let claim = object::claim(system_now_ms());
            self.objects.put(claim.clone(), Bytes::new()).await?;
            let merged = self.merge(&claim, holder).await;
            merged.and(self.objects.delete(claim).await)?;
        }
        Ok(false)
    }

    /// Has the next merge replace everything, as after a change of the cluster key.
    pub(crate) fn replace_all(&self) {
        self.catalog().replaces_all = true;
    }

    /// What is wrong with each object that could not be taken in.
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
        // Chosen before the snapshot, which therefore contains them.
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

    /// Replaces objects by one with all their parts, without rewriting the state of their writers.
    async fn concatenate(&self, listing: &Listing, objects: Vec<(Name, usize)>) -> Result<(), VaultError> {
        let mut parts = Vec::new();
        for batch in objects.chunks(AT_ONCE) {
            let bodies = batch.iter().map(|(name, bytes)| self.objects.get(name.to_string(), *bytes));
            for body in try_join_all(bodies).await? {
                // It was superseded or merged meanwhile, so the next listing decides.
                let Some(found) = body.and_then(object::decode) else { return Ok(()) };
                parts.extend(found);
            }
        }
        self.put(Name::fresh(), parts).await?;
        self.delete(listing.keys_of(&objects.iter().map(|(name, _)| name.chain).collect())).await
    }

    /// Stores parts that the replica's state contains.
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

    /// Hands in the objects that were not read yet. Whether all were still there.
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
        // An object that it fails to name is only read again.
        self.catalog.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
