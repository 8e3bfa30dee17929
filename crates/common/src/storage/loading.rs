//! Reads the stored values.

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::KnownValue;
use super::keys::{self, KeyKind};
use super::recovery::Damage;
use super::{BATCH_MAX, DeltaStamp, KeyValueBackend, KeyValueCheckpoints, ReceivedStamps};
use super::{bundle, join_all, journal, part_files, stamp};

/// The data that was loaded from the store.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LoadedValues {
    /// Chunks for `checkpoint.load`, each with the key that it was read from.
    pub parts: Vec<(String, Vec<u8>)>,
    /// The same for deltas. Joining is fastest if they follow the parts.
    pub deltas: Vec<(String, Vec<u8>)>,
    /// Frames of writes, which older versions stored instead of deltas. Pass them to
    /// `checkpoint.replay` after the parts are loaded.
    pub writes: Vec<Vec<u8>>,
    /// The corrupt values. If there are any, store nothing before a
    /// [`recovery`](super::recovery) has succeeded. Then store the whole state, which deletes them.
    pub broken: Vec<CorruptValue>,
}

/// A stored value that fails its checksum.
#[derive(Debug, PartialEq, Eq)]
pub struct CorruptValue {
    /// Its key.
    pub key: String,
    /// In a directory, the key of its first part, if that is legible.
    pub part_key: Option<String>,
}

impl LoadedValues {
    /// Returns the chunks of the parts and the deltas.
    pub fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().chain(&self.deltas).map(|(_, chunk)| chunk.as_slice())
    }

    /// Describes the corrupt values. `name_of` returns the name by which a user finds a key.
    pub fn damage(&self, name_of: impl Fn(&str) -> String) -> Vec<Damage> {
        let damage = |it: &CorruptValue| Damage { part_key: it.part_key.clone(), ..Damage::corrupt(name_of(&it.key)) };
        self.broken.iter().map(damage).collect()
    }

    /// Adds the values of a later read.
    pub fn extend(&mut self, later: Self) {
        self.parts.extend(later.parts);
        self.deltas.extend(later.deltas);
        self.writes.extend(later.writes);
        self.broken.extend(later.broken);
    }
}

/// The result of reading the store, before it is recorded.
#[derive(Default)]
struct ReadValues {
    loaded: LoadedValues,
    known: BTreeMap<String, KnownValue>,
    /// The hashes of the part files so far. Each replica of `dayfly up` stored the same parts.
    part_hashes: BTreeSet<part_files::Hash>,
    /// The hashes that each corrupt part file may have had.
    corrupt_parts: BTreeMap<String, Vec<part_files::Hash>>,
}

impl ReadValues {
    fn has(&self, key: &str) -> bool {
        self.known.contains_key(key) || self.loaded.broken.iter().any(|it| it.key == key)
    }

    fn add(&mut self, key: &str, kind: KeyKind<'_>, value: &[u8], is_file: bool) {
        if let Some(known) = self.decode(key, kind, value) {
            return drop(self.known.insert(key.to_owned(), known));
        }
        let part_key = match kind {
            KeyKind::PartFile => {
                self.corrupt_parts.insert(key.to_owned(), part_files::possible_hashes(value));
                part_files::part_key(key)
            }
            KeyKind::Sealed { .. } => value.get(journal::HEADER_BYTES..).and_then(bundle::first_key),
            _ => bundle::first_key(value).filter(|_| is_file),
        };
        self.loaded.broken.push(CorruptValue { key: key.to_owned(), part_key: part_key.map(str::to_owned) });
    }

    /// Counts a corrupt part file as read if another file had the same part.
    fn forgive_copied_parts(&mut self) {
        let has_copy = |it: &mut CorruptValue| {
            self.corrupt_parts.get(&it.key).is_some_and(|all| all.iter().any(|hash| self.part_hashes.contains(hash)))
        };
        self.known.extend(self.loaded.broken.extract_if(.., has_copy).map(|it| (it.key, KnownValue::default())));
    }

    /// Adds a value to `loaded`. Returns `None` if it is corrupt.
    fn decode(&mut self, key: &str, kind: KeyKind<'_>, value: &[u8]) -> Option<KnownValue> {
        let is_intact = stamp::is_intact(key, value);
        let mut parts = match kind {
            KeyKind::Plan { .. } if is_intact => return Some(KnownValue::of_plan(value)),
            // A plan holds no data. Without it, a later pass deletes the planned values.
            KeyKind::Plan { .. } | KeyKind::Leftover => return Some(KnownValue::default()),
            KeyKind::Write => {
                self.loaded.writes.push(value.to_vec());
                return Some(KnownValue { bytes: value.len(), ..KnownValue::default() });
            }
            KeyKind::PartFile => {
                let (part, hash) = part_files::decode(key, value)?;
                Vec::from_iter(self.part_hashes.insert(hash).then_some(part))
            }
            KeyKind::Sealed { bytes } => journal::decode(value, bytes)?,
            _ => bundle::decode(value).filter(|_| is_intact)?,
        };
        if let KeyKind::Step { .. } = kind {
            parts.reverse();
        }
        let (known, chunks) = match kind {
            KeyKind::Delta => (KnownValue::of_delta(&parts), &mut self.loaded.deltas),
            KeyKind::Sealed { .. } => (KnownValue::of_journal(&parts), &mut self.loaded.deltas),
            _ => (KnownValue::of_checkpoint(&parts), &mut self.loaded.parts),
        };
        chunks.extend(parts.into_iter().map(|part| (key.to_owned(), part.chunk)));
        Some(known)
    }
}

impl<V: KeyValueBackend> KeyValueCheckpoints<V> {
    /// Reads all of the cluster's values. This is safe while other instances write and compact.
    ///
    /// # Errors
    /// Fails if the store does, or if a directory belongs to another database. Partial results are
    /// discarded, so call `load` again.
    pub async fn load(&self) -> Result<LoadedValues, String> {
        self.catalog().forget_values();
        if self.keys.is_directory() {
            self.prepare_part_files(&self.values.keys().await?).await?;
        }
        let read = self.read_unread(|_| true).await?;
        self.catalog().corrupt = read.loaded.broken.iter().map(|it| it.key.clone()).collect();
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

    /// Returns the stamps of the deltas that were loaded.
    pub fn stamps(&self, loaded: &LoadedValues) -> Vec<DeltaStamp> {
        let keys = BTreeSet::from_iter(loaded.deltas.iter().map(|(key, _)| key));
        keys.into_iter().filter_map(|key| Some(DeltaStamp(self.keys.stamp_of_delta(key)?.to_owned()))).collect()
    }

    pub(super) async fn list(&self) -> Result<Vec<String>, String> {
        let names = self.values.keys().await?;
        if self.keys.is_directory() { self.with_part_files(names).await } else { Ok(names) }
    }

    async fn load_unread(&self, is_wanted: impl Fn(&str) -> bool) -> Result<LoadedValues, String> {
        let read = self.read_unread(is_wanted).await?;
        match read.loaded.broken.first() {
            Some(corrupt) => Err(Damage::corrupt(&corrupt.key).problem),
            None => Ok(self.note_read(read)),
        }
    }

    /// Records values as known. Call it only if the caller will get them, or a later compaction
    /// could delete data that was never merged.
    fn note_read(&self, ReadValues { loaded, mut known, .. }: ReadValues) -> LoadedValues {
        let mut catalog = self.catalog();
        catalog.known.append(&mut known);
        catalog.measure_base();
        loaded
    }

    async fn read_unread(&self, is_wanted: impl Fn(&str) -> bool) -> Result<ReadValues, String> {
        let (mut read, mut is_whole) = (ReadValues::default(), false);
        while !std::mem::replace(&mut is_whole, true) {
            self.seal_all_journals().await?;
            let listed = self.list().await?;
            let unread = listed.iter().filter(|key| is_wanted(key) && !self.catalog().has_read(key) && !read.has(key));
            let mut keys = Vec::from_iter(unread.filter_map(|key| Some((self.keys.kind(key)?, key))));
            keys.retain(|(kind, _)| !matches!(kind, KeyKind::Lock { .. } | KeyKind::Journal { .. }));
            // A pass runs from the greatest dot down, but joining is fastest in ascending order.
            keys.sort();
            // A step omits overwritten entries, whose replacements may be in a journal that was
            // begun after the sealing.
            let is_from_step = |kind: &KeyKind<'_>| matches!(kind, KeyKind::Delta | KeyKind::Step { .. });
            is_whole = !(self.keys.is_directory() && keys.iter().any(|(kind, _)| is_from_step(kind)));
            for keys in keys.chunks(BATCH_MAX) {
                let values = join_all(keys.iter().map(|(_, key)| self.values.get(key))).await?;
                for ((kind, key), value) in keys.iter().zip(values) {
                    // A listed key that is now missing was compacted. Its replacement was stored
                    // before the deletion, so listing again finds it.
                    is_whole &= value.is_some();
                    value.into_iter().for_each(|value| read.add(key, *kind, &value, self.keys.is_directory()));
                }
            }
        }
        read.forgive_copied_parts();
        Ok(read)
    }
}
