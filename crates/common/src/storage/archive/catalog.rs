//! Tracks which stored objects a replica has seen and loaded, as input for compaction. Performs no
//! I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::object::{self, ObjectName};
use crate::storage::compaction::{Blob, Compaction, LiveState, Rewrite, Writers};
use crate::storage::recovery::Damage;
use crate::storage::{BundlePart, CorruptValue};

/// How long a claim (a marker object for a compaction in progress) stops other replicas from
/// compacting, in milliseconds. Claims expire because their owner may have crashed.
const CLAIM_MS: u64 = 30_000;

/// The keys of an object store, classified by kind. Unrecognized keys are ignored and never
/// deleted.
#[derive(Debug, Default)]
pub(super) struct ObjectListing {
    /// The newest object of each chain (a series of saves that supersede one another) with its
    /// size, oldest chain first.
    heads: Vec<(ObjectName, usize)>,
    superseded: Vec<ObjectName>,
    /// Keys of the unexpired marker objects with which replicas announce a compaction, oldest
    /// first.
    pub(super) claims: Vec<String>,
    stale_claims: Vec<String>,
}

impl ObjectListing {
    pub(super) fn of(objects: BTreeMap<String, usize>, now_ms: u64) -> Self {
        let (mut listing, mut named) = (Self::default(), BTreeMap::new());
        for (key, bytes) in objects {
            match object::claimed_at(&key) {
                Some(ms) if ms.abs_diff(now_ms) < CLAIM_MS => listing.claims.push(key),
                Some(_) => listing.stale_claims.push(key),
                None => named.extend(ObjectName::parse(&key).map(|name| (name, bytes))),
            }
        }
        for (name, bytes) in named {
            let earlier = listing.heads.pop_if(|(last, _)| last.chain == name.chain);
            listing.superseded.extend(earlier.map(|(name, _)| name));
            listing.heads.push((name, bytes));
        }
        listing
    }

    fn names(&self) -> impl Iterator<Item = &ObjectName> {
        self.superseded.iter().chain(self.heads.iter().map(|(name, _)| name))
    }

    /// Returns the keys of all objects in the given chains. A chain is a series of saves in which
    /// each supersedes the previous one.
    pub(super) fn keys_of(&self, chains: &BTreeSet<(u64, u64)>) -> Vec<String> {
        self.names().filter(|name| chains.contains(&name.chain)).map(ObjectName::to_string).collect()
    }

    fn bytes(&self, counts: impl Fn(&ObjectName) -> bool) -> usize {
        self.heads.iter().filter(|(name, _)| counts(name)).map(|(_, bytes)| bytes).sum()
    }
}

#[derive(Debug, Default)]
pub(super) struct ObjectCatalog {
    /// Objects already joined into the replica's state, with the writers that each mentions.
    /// Compaction replaces only these.
    contained: BTreeMap<ObjectName, Writers>,
    /// Objects that could not be loaded, with the reason.
    pub(super) unread: BTreeMap<ObjectName, Damage>,
    /// The objects seen in the most recent listing.
    listed: BTreeSet<ObjectName>,
    /// Size of each part in bytes, used to estimate the size of the state without encoding it.
    lengths: BTreeMap<String, usize>,
    is_loaded: bool,
    pub(super) replaces_all: bool,
}

impl ObjectCatalog {
    /// Records the sizes of checkpoint parts, to estimate how much space the current state needs.
    /// Deltas are not recorded, so their bytes count as overhead that compaction can reclaim.
    pub(super) fn note_parts(&mut self, parts: &[BundlePart]) {
        let whole = parts.iter().filter(|part| !part.is_delta());
        self.lengths.extend(whole.map(|part| (part.key.clone(), part.stored_bytes())));
    }

    /// Records the sizes of downloaded parts during the initial load. Later downloads are ignored,
    /// because the sizes recorded by the replica's own saves are then more recent.
    pub(super) fn note_read(&mut self, parts: &[BundlePart]) {
        if !self.is_loaded {
            self.note_parts(parts);
        }
    }

    /// Replaces all recorded sizes with those of a full snapshot.
    pub(super) fn note_state(&mut self, parts: &[BundlePart]) {
        self.lengths.clear();
        self.note_parts(parts);
    }

    pub(super) fn note_contained(&mut self, name: ObjectName, writers: Writers) {
        self.contained.insert(name, writers);
    }

    /// Finishes the initial load, and returns the corrupt objects.
    pub(super) fn end_load(&mut self, listing: &ObjectListing) -> Vec<CorruptValue> {
        self.is_loaded = true;
        self.note_listing(listing);
        self.unread.keys().map(|name| CorruptValue { key: name.to_string(), part_key: None }).collect()
    }

    /// Makes the next compaction replace the objects that could not be loaded.
    pub(super) fn note_recovered(&mut self) {
        self.replaces_all |= !self.unread.is_empty();
        self.contained.extend(std::mem::take(&mut self.unread).into_keys().map(|name| (name, Writers::new())));
    }

    /// Returns the objects that still need to be downloaded, with their sizes.
    pub(super) fn unknown(&self, listing: &ObjectListing) -> Vec<(ObjectName, usize)> {
        let is_known = |name| self.contained.contains_key(name) || self.unread.contains_key(name);
        listing.heads.iter().filter(|(name, _)| !is_known(name)).copied().collect()
    }

    /// Returns the keys that can be deleted without compaction, and `true` if no deletion was
    /// postponed.
    ///
    /// If a superseded object is new to this replica, its deletion is postponed, because a
    /// bootstrapping replica may be about to read it. The replica that wrote it may delete it
    /// meanwhile.
    pub(super) fn garbage(&mut self, listing: &ObjectListing) -> (Vec<String>, bool) {
        let is_needed = |name: &ObjectName| self.unread.keys().any(|unread| unread.chain == name.chain);
        let superseded = listing.superseded.iter().filter(|name| !is_needed(name));
        let (old, new): (Vec<&ObjectName>, Vec<&ObjectName>) =
            superseded.partition(|name| self.listed.contains(name) || self.contained.contains_key(name));
        self.note_listing(listing);
        (old.into_iter().map(ObjectName::to_string).chain(listing.stale_claims.clone()).collect(), new.is_empty())
    }

    /// Forgets the loaded objects that a later save has superseded, and returns their keys for
    /// deletion. An object whose deletion fails is found again when the store is next listed.
    pub(super) fn take_superseded(&mut self) -> Vec<String> {
        let names = Vec::from_iter(self.contained.keys().copied());
        let superseded = names.windows(2).filter(|pair| pair[0].chain == pair[1].chain).map(|pair| pair[0]);
        superseded.inspect(|name| drop(self.contained.remove(name))).map(|name| name.to_string()).collect()
    }

    fn note_listing(&mut self, listing: &ObjectListing) {
        self.listed = listing.names().copied().collect();
        self.contained.retain(|name, _| self.listed.contains(name));
        self.unread.retain(|name, _| self.listed.contains(name));
    }

    /// Returns the writers mentioned in the loaded objects.
    pub(super) fn writers(&self) -> Vec<String> {
        BTreeSet::from_iter(self.contained.values().flatten()).into_iter().cloned().collect()
    }

    /// Returns the compaction that is due, if any.
    pub(super) fn due(&self, listing: &ObjectListing, retired: &Writers) -> Option<Compaction<ObjectName>> {
        let stored = listing.bytes(|name| !self.unread.contains_key(name));
        // Rewrite everything if the store holds less than half of the state's estimated size. In
        // that case either objects were deleted externally, or the estimate predates a fold.
        let is_short = stored < self.lengths.values().sum::<usize>() / 2;
        if self.replaces_all || is_short {
            return Some(Compaction::FULL);
        }
        let state = LiveState { part_bytes: &self.lengths, retired };
        Compaction::due(&self.blobs(listing), &state)
    }

    /// Returns the keys of the objects that can be deleted once the compaction `rewrite` is
    /// uploaded.
    pub(super) fn replaced(&self, listing: &ObjectListing, rewrite: &Rewrite) -> Vec<String> {
        listing.keys_of(&rewrite.replaces(self.blobs(listing)).map(|name| name.chain).collect())
    }

    fn blobs(&self, listing: &ObjectListing) -> Vec<Blob<'_, ObjectName>> {
        let readable = listing.heads.iter().filter(|(name, _)| !self.unread.contains_key(name));
        readable.map(|&(key, bytes)| Blob { key, bytes, writers: self.contained.get(&key) }).collect()
    }
}
