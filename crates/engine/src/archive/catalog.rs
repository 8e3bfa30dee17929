//! What a replica knows of the objects, as input for the compactor. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use dayfly_host::storage::Part;
use dayfly_host::storage::compaction::{Blob, Compaction, LiveState, Rewrite, Tuning, Writers};

use super::object::{self, Name};
use crate::checkpoint::VaultError;

/// For how long a claim keeps others from merging, in milliseconds. Its replica may be dead.
const CLAIM_MS: u64 = 30_000;

/// The keys of a store by their kinds. Those of no kind are somebody else's, and are left alone.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// The last object of each chain with its length, oldest first.
    heads: Vec<(Name, usize)>,
    superseded: Vec<Name>,
    /// Those that hold, oldest first.
    pub(super) claims: Vec<String>,
    stale_claims: Vec<String>,
}

impl Listing {
    pub(super) fn of(objects: BTreeMap<String, usize>, now_ms: u64) -> Self {
        let (mut listing, mut named) = (Self::default(), BTreeMap::new());
        for (key, bytes) in objects {
            match object::claimed_at(&key) {
                Some(ms) if ms.abs_diff(now_ms) < CLAIM_MS => listing.claims.push(key),
                Some(_) => listing.stale_claims.push(key),
                None => named.extend(Name::parse(&key).map(|name| (name, bytes))),
            }
        }
        for (name, bytes) in named {
            let earlier = listing.heads.pop_if(|(last, _)| last.chain == name.chain);
            listing.superseded.extend(earlier.map(|(name, _)| name));
            listing.heads.push((name, bytes));
        }
        listing
    }

    fn names(&self) -> impl Iterator<Item = &Name> {
        self.superseded.iter().chain(self.heads.iter().map(|(name, _)| name))
    }

    /// The keys of all objects of these chains.
    pub(super) fn keys_of(&self, chains: &BTreeSet<(u64, u64)>) -> Vec<String> {
        self.names().filter(|name| chains.contains(&name.chain)).map(Name::to_string).collect()
    }

    fn bytes(&self, counts: impl Fn(&Name) -> bool) -> usize {
        self.heads.iter().filter(|(name, _)| counts(name)).map(|(_, bytes)| bytes).sum()
    }
}

#[derive(Debug, Default)]
pub(super) struct Catalog {
    /// The objects that the replica's state contains, with the writers that they name. A merge replaces no others.
    contained: BTreeMap<Name, Writers>,
    /// The objects that could not be taken in, and why.
    pub(super) unread: BTreeMap<Name, String>,
    /// The objects of the last listing.
    listed: BTreeSet<Name>,
    /// The length of each part: an estimate of the state's size that needs no encoding of it.
    lengths: BTreeMap<String, usize>,
    is_loaded: bool,
    pub(super) replaces_all: bool,
    /// The bytes of changes that were appended since tidying last began.
    pub(super) added_bytes: usize,
}

impl Catalog {
    /// Notes parts of the present state. Deltas count as waste until a merge has rewritten them.
    pub(super) fn note_parts(&mut self, parts: &[Part]) {
        let whole = parts.iter().filter(|part| !part.is_delta());
        self.lengths.extend(whole.map(|part| (part.key.clone(), part.stored_bytes())));
    }

    /// The same for parts of an object. After the load the replica's own saves are more recent.
    pub(super) fn note_read(&mut self, parts: &[Part]) {
        if !self.is_loaded {
            self.note_parts(parts);
        }
    }

    /// Notes all parts that there are.
    pub(super) fn note_state(&mut self, parts: &[Part]) {
        self.lengths.clear();
        self.note_parts(parts);
    }

    pub(super) fn note_contained(&mut self, name: Name, writers: Writers) {
        self.contained.insert(name, writers);
    }

    /// Fails if most of what is stored could not be taken in: the rest must not pass for the database.
    pub(super) fn end_load(&mut self, listing: &Listing) -> Result<(), VaultError> {
        self.is_loaded = true;
        self.note_listing(listing);
        let is_most = 2 * listing.bytes(|name| self.unread.contains_key(name)) >= listing.bytes(|_| true);
        match self.unread.values().next().filter(|_| is_most) {
            Some(problem) => Err(VaultError(format!("{problem}; to start without this object, move it elsewhere"))),
            None => Ok(()),
        }
    }

    /// The objects to read, with their lengths.
    pub(super) fn unknown(&self, listing: &Listing) -> Vec<(Name, usize)> {
        let is_known = |name| self.contained.contains_key(name) || self.unread.contains_key(name);
        listing.heads.iter().filter(|(name, _)| !is_known(name)).copied().collect()
    }

    /// The keys to delete without a merge, and whether that is all that is superseded. An object that is new here is left to the replica
    /// that stored it: a newcomer may be about to read it.
    pub(super) fn garbage(&mut self, listing: &Listing) -> (Vec<String>, bool) {
        let of_use = |name: &Name| self.unread.keys().any(|unread| unread.chain == name.chain);
        let superseded = listing.superseded.iter().filter(|name| !of_use(name));
        let (old, new): (Vec<&Name>, Vec<&Name>) =
            superseded.partition(|name| self.listed.contains(name) || self.contained.contains_key(name));
        self.note_listing(listing);
        (old.into_iter().map(Name::to_string).chain(listing.stale_claims.clone()).collect(), new.is_empty())
    }

    /// Forgets the contained objects that a later one of their chain supersedes, and returns their
    /// keys. One that is not deleted after all shows up in the next listing.
    pub(super) fn take_superseded(&mut self) -> Vec<String> {
        let names = Vec::from_iter(self.contained.keys().copied());
        let superseded = names.windows(2).filter(|pair| pair[0].chain == pair[1].chain).map(|pair| pair[0]);
        superseded.inspect(|name| drop(self.contained.remove(name))).map(|name| name.to_string()).collect()
    }

    fn note_listing(&mut self, listing: &Listing) {
        self.listed = listing.names().copied().collect();
        self.contained.retain(|name, _| self.listed.contains(name));
        self.unread.retain(|name, _| self.listed.contains(name));
    }

    /// The writers that objects are known to name.
    pub(super) fn writers(&self) -> Vec<String> {
        BTreeSet::from_iter(self.contained.values().flatten()).into_iter().cloned().collect()
    }

    /// What to merge, if anything.
    pub(super) fn due(&self, listing: &Listing, retired: &Writers) -> Option<Compaction<Name>> {
        let stored = listing.bytes(|name| !self.unread.contains_key(name));
        // Objects were deleted from outside, or writers were retired since the lengths were noted.
        let is_short = stored < self.lengths.values().sum::<usize>() / 2;
        if self.replaces_all || is_short {
            return Some(Compaction::FULL);
        }
        let state = LiveState { part_bytes: &self.lengths, unsaved_bytes: 0, retired };
        Compaction::due(Tuning::OBJECT_STORE, &self.blobs(listing), &state)
    }

    /// The keys that a rewrite makes redundant.
    pub(super) fn replaced(&self, listing: &Listing, rewrite: &Rewrite) -> Vec<String> {
        listing.keys_of(&rewrite.replaces(self.blobs(listing)).map(|name| name.chain).collect())
    }

    fn blobs(&self, listing: &Listing) -> Vec<Blob<'_, Name>> {
        let readable = listing.heads.iter().filter(|(name, _)| !self.unread.contains_key(name));
        readable.map(|&(key, bytes)| Blob { key, bytes, writers: self.contained.get(&key) }).collect()
    }
}
