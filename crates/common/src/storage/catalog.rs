//! What an instance knows about the stored values.

use std::collections::{BTreeMap, BTreeSet};

use super::compaction::{Writers, writers_of};
use super::journal::OpenJournal;
use super::keys::{KeyKind, StoreKeys};
use super::{BundlePart, bundle, stamp};

/// Only a delta below this size is merged.
pub(super) const MERGEABLE_BYTES: usize = 64 << 10;

pub(super) struct Catalog {
    pub keys: StoreKeys,
    /// A unique instance id, which keeps this instance's keys distinct from all others.
    instance: String,
    next_stamp: u64,
    /// The stored values whose content this instance has merged into its state. Only these may be
    /// deleted, because only their data is in this instance's checkpoints.
    pub known: BTreeMap<String, KnownValue>,
    /// The values that the component rejected. They are never deleted.
    pub preserved: BTreeSet<String>,
    /// The values that the latest load found corrupt. The next checkpoint deletes them.
    pub corrupt: Vec<String>,
    /// The subdirectories that are loaded but never deleted, such as a user's copies.
    pub copies: Vec<String>,
    /// The journal that gets the next delta. It is taken out during an append.
    pub journal: Option<OpenJournal>,
    /// Whether the latest save only appended to that journal, which makes no step due.
    pub has_only_appended: bool,
    /// The size of the latest finished pass that this instance has loaded or written.
    pub base_bytes: usize,
    /// The component's state version at the last checkpoint.
    pub version: u64,
    /// Whether the next compaction must rewrite the whole state.
    pub replaces_all: bool,
    /// The values that must be replaced. A pass that had begun earlier leaves some of them.
    pub condemned: Vec<String>,
    /// Whether the next step must seal the journal, and check that no file is missing.
    pub needs_audit: bool,
    /// How many values of other instances' passes were unread at the previous attempt at a step.
    pub unread_pass_values: usize,
}

impl Catalog {
    pub fn new(keys: StoreKeys, instance: &str) -> Self {
        Self {
            keys,
            instance: instance.to_owned(),
            next_stamp: 0,
            known: BTreeMap::new(),
            preserved: BTreeSet::new(),
            corrupt: Vec::new(),
            copies: Vec::new(),
            journal: None,
            has_only_appended: false,
            base_bytes: 0,
            version: 0,
            replaces_all: false,
            condemned: Vec::new(),
            needs_audit: false,
            unread_pass_values: 0,
        }
    }

    pub fn forget_values(&mut self) {
        self.known.clear();
        self.preserved.clear();
        self.corrupt.clear();
        self.journal = None;
    }

    pub fn has_read(&self, key: &str) -> bool {
        self.known.contains_key(key) || self.preserved.contains(key) || self.corrupt.iter().any(|it| it == key)
    }

    pub fn is_in_copy(&self, key: &str) -> bool {
        self.copies.iter().any(|copy| key.starts_with(copy))
    }

    pub fn has_condemned_values(&self) -> bool {
        self.condemned.iter().any(|key| self.known.contains_key(key))
            || self.known.keys().any(|key| self.keys.kind(key) == Some(KeyKind::PartFile))
    }

    /// Returns the writers whose data is in the known checkpoints and journals.
    pub fn writers(&self) -> Vec<String> {
        let values = self.known.values().chain(self.journal.iter().map(|journal| &journal.contents));
        Vec::from_iter(values.flat_map(|value| value.writers.clone()).collect::<Writers>())
    }

    pub fn fresh_id(&mut self) -> String {
        self.next_stamp += 1;
        format!("{}-{:x}", self.instance, self.next_stamp - 1)
    }

    pub fn fresh_stamp(&mut self, value: &[u8]) -> String {
        stamp::of_value(&self.fresh_id(), value)
    }
}

#[derive(Default)]
pub(super) struct KnownValue {
    pub bytes: usize,
    /// The writers whose data a checkpoint or a journal contains.
    pub writers: Writers,
    /// The contents of a delta that is small enough to be merged.
    pub chunks: Option<Vec<Vec<u8>>>,
    /// The keys that a plan lists.
    pub planned: Vec<String>,
}

impl KnownValue {
    pub fn of_checkpoint(parts: &[BundlePart]) -> Self {
        Self { bytes: bundle::encoded_bytes(parts), writers: writers_of(parts), ..Self::default() }
    }

    pub fn of_delta(parts: &[BundlePart]) -> Self {
        let bytes = bundle::encoded_bytes(parts);
        let chunks = (bytes < MERGEABLE_BYTES).then(|| parts.iter().map(|part| part.chunk.clone()).collect());
        Self { bytes, chunks, ..Self::default() }
    }

    pub fn of_journal(parts: &[BundlePart]) -> Self {
        Self { writers: writers_of(parts), ..Self::of_delta(parts) }
    }

    pub fn of_plan(value: &[u8]) -> Self {
        Self { planned: String::from_utf8_lossy(value).lines().map(str::to_owned).collect(), ..Self::default() }
    }

    /// Adds the contents of a journal's next record.
    pub fn extend(&mut self, later: Self) {
        self.bytes += later.bytes;
        self.writers.extend(later.writers);
        match (&mut self.chunks, later.chunks) {
            (Some(chunks), Some(more)) if self.bytes < MERGEABLE_BYTES => chunks.extend(more),
            _ => self.chunks = None,
        }
    }
}
