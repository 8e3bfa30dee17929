//! Compacts a store, which any number of instances may share.
//!
//! A store call may block its instance, and the instance may be dropped at any time. Compaction
//! therefore runs in *steps*, each of which stores one value:
//!
//! - A *merge* replaces many small deltas by one.
//! - A *pass* rewrites the whole state, once the other values outweigh half of the previous pass.
//!   Its *plan* lists the keys to delete after its last step. The key of each step says where the
//!   next one begins, so any instance that has loaded the plan can continue.
//!
//! One instance at a time takes a step: it stores a lock, and proceeds if a listing shows no other.
//! The lock only saves work. A value is deleted only after newer values have all of its data.

use std::collections::BTreeSet;

use super::catalog::{Catalog, KnownValue};
use super::keys::KeyKind;
use super::schedule::StepTask;
use super::{BUNDLE_BYTES_MAX, BundlePart, KeyValueBackend, KeyValueCheckpoints, bundle};

/// A lock is ignored after this long, since its instance may have been dropped.
const LOCK_MS: u64 = 2_000;

/// The replica's side of a compaction. See `wit/shared-store.wit`.
pub trait CompactionSource {
    /// Returns one chunk that replaces these.
    fn merge(&mut self, chunks: &[Vec<u8>]) -> Result<Vec<u8>, String>;
    /// Returns the size of the state in memory.
    fn state_bytes(&self) -> usize;
    /// Returns the parts that follow `cursor`.
    fn scan(&mut self, cursor: Option<&str>, max_bytes: usize) -> ScannedParts;
}

/// The result of [`CompactionSource::scan`].
pub struct ScannedParts {
    /// Some of the state.
    pub parts: Vec<BundlePart>,
    /// The cursor of the rest, if there is any.
    pub next: Option<String>,
}

/// The result of [`KeyValueCheckpoints::begin_step`].
pub enum StepStart {
    /// Nothing is due.
    Idle,
    /// Another instance is taking a step, or its pass is advancing.
    Busy,
    /// A pass needs what other instances have stored. Call [`KeyValueCheckpoints::load_new`] first.
    Behind,
    /// Pass this to [`KeyValueCheckpoints::build_step`].
    Locked(LockedStep),
}

/// A step for which this instance holds the lock.
pub struct LockedStep {
    task: StepTask,
    /// This instance's lock, and the expired ones.
    locks: Vec<String>,
}

/// The values that a step stores and then deletes, in order.
#[derive(Default)]
pub struct StepOutput {
    values: Vec<OutputValue>,
    replaced: Vec<String>,
    ends_pass: bool,
}

struct OutputValue {
    key: String,
    bytes: Vec<u8>,
    known: KnownValue,
}

impl<V: KeyValueBackend> KeyValueCheckpoints<V> {
    /// Requests a pass if the stored values hold a folded writer, or if the state has shrunk to
    /// half its size at the previous pass. `retired` calls the component's `folding.retired`.
    pub fn check_outdated(&self, state_bytes: usize, retired: impl FnOnce(&[String]) -> Vec<String>) {
        let mut catalog = self.catalog();
        catalog.replaces_all |= catalog.has_shrunk(state_bytes) || !retired(&catalog.writers()).is_empty();
    }

    /// Returns whether a step is due, as far as this instance knows.
    pub fn wants_step(&self) -> bool {
        self.catalog().wants_step()
    }

    /// Like [`Self::wants_step`], but skips the check if the latest save cannot have made one due.
    pub fn wants_step_after_save(&self) -> bool {
        let catalog = self.catalog();
        !catalog.has_only_appended && catalog.wants_step()
    }

    /// Returns whether instances have been too short-lived to compact beside their requests.
    pub fn is_overdue(&self) -> bool {
        self.catalog().is_overdue()
    }

    /// Takes the lock if a step is due.
    ///
    /// # Errors
    /// Fails if the store does.
    pub async fn begin_step(&self, now_ms: u64) -> Result<StepStart, String> {
        let listed = self.list_and_forget().await?;
        let task = self.catalog().choose_task(&listed);
        if matches!(task, Err(StepStart::Idle)) {
            return Ok(StepStart::Idle);
        }
        if self.locks(&listed).any(|(_, at_ms)| at_ms.abs_diff(now_ms) < LOCK_MS) {
            return Ok(StepStart::Busy);
        }
        let is_advancing = self.catalog().note_unread_passes(&listed);
        match task {
            // Reading a pass costs as much as a load, and is needless if its instance finishes it.
            Err(StepStart::Behind) if is_advancing => Ok(StepStart::Busy),
            Err(start) => Ok(start),
            Ok(_) => self.lock(now_ms).await,
        }
    }

    async fn lock(&self, now_ms: u64) -> Result<StepStart, String> {
        let lock = self.keys.lock(now_ms, &self.catalog().fresh_stamp(&[]));
        self.values.set(&lock, Vec::new()).await?;
        let listed = self.list_and_forget().await?;
        let is_contended = self.locks(&listed).any(|(key, at_ms)| *key != lock && at_ms.abs_diff(now_ms) < LOCK_MS);
        let task = if is_contended { Err(StepStart::Busy) } else { self.catalog().choose_task(&listed) };
        match task {
            Ok(task) => {
                let locks = self.locks(&listed).map(|(key, _)| key.clone()).collect();
                Ok(StepStart::Locked(LockedStep { task, locks }))
            }
            Err(start) => self.values.delete(&lock).await.map(|()| start),
        }
    }

    /// Computes a step. Store the journal's next delta before passing the result to
    /// [`Self::commit_step`].
    ///
    /// # Errors
    /// Fails if `source` does.
    pub fn build_step(&self, step: LockedStep, source: &mut impl CompactionSource) -> Result<StepOutput, String> {
        let mut catalog = self.catalog();
        let mut output = match step.task {
            StepTask::Merge(keys) => catalog.build_merge(keys, source)?,
            StepTask::BeginPass => catalog.build_first_step(source),
            StepTask::ContinuePass { pass, cursor } => {
                let scanned = source.scan(cursor.as_deref(), BUNDLE_BYTES_MAX);
                let rest = if scanned.next.is_none() { catalog.end_of_pass(&pass) } else { StepOutput::default() };
                StepOutput { values: vec![catalog.step_value(&pass, scanned)], ..rest }
            }
            StepTask::EndPass { pass } => catalog.end_of_pass(&pass),
        };
        output.replaced.extend(step.locks);
        Ok(output)
    }

    /// Stores a step's output, deletes what it replaces, and releases the lock.
    ///
    /// # Errors
    /// Fails if the store does. No data is lost then.
    pub async fn commit_step(&self, StepOutput { values, replaced, ends_pass }: StepOutput) -> Result<(), String> {
        for OutputValue { key, bytes, known } in values {
            self.values.set(&key, bytes).await?;
            self.catalog().known.insert(key, known);
        }
        self.delete_all(&replaced).await?;
        if ends_pass {
            let mut catalog = self.catalog();
            catalog.replaces_all = false;
            catalog.measure_base();
        }
        Ok(())
    }

    /// Lists the keys, and forgets the known ones that have been deleted.
    async fn list_and_forget(&self) -> Result<BTreeSet<String>, String> {
        let is_audit = std::mem::take(&mut self.catalog().needs_audit);
        if is_audit || self.catalog().replaces_all {
            self.seal_own_journal().await;
        }
        let before = Vec::from_iter(self.catalog().known.keys().cloned());
        let listed = BTreeSet::from_iter(self.list().await.inspect_err(|_| self.request_audit())?);
        self.catalog().forget(before.iter().filter(|key| !listed.contains(*key)), &listed, is_audit);
        Ok(listed)
    }

    fn locks<'a>(&'a self, listed: &'a BTreeSet<String>) -> impl Iterator<Item = (&'a String, u64)> {
        listed.iter().filter_map(|key| match self.keys.kind(key)? {
            KeyKind::Lock { at_ms } => Some((key, at_ms)),
            _ => None,
        })
    }
}

impl Catalog {
    fn build_merge(&mut self, keys: Vec<String>, source: &mut impl CompactionSource) -> Result<StepOutput, String> {
        // A key that is no longer known must not be deleted, because its data is not merged.
        let inputs = keys.into_iter().filter_map(|key| Some((self.known.get(&key)?.chunks.clone()?, key)));
        let (chunks, replaced): (Vec<_>, Vec<_>) = inputs.unzip();
        let parts = vec![BundlePart::of_merged_delta(source.merge(&chunks.concat())?)];
        let (known, mut bytes) = (KnownValue::of_delta(&parts), Vec::new());
        bundle::encode_whole(&mut bytes, parts);
        let stamp = self.fresh_stamp(&bytes);
        let value = OutputValue { key: self.keys.merged_delta(&stamp, bytes.len()), bytes, known };
        Ok(StepOutput { values: vec![value], replaced, ends_pass: false })
    }

    fn build_first_step(&mut self, source: &mut impl CompactionSource) -> StepOutput {
        let mut replaced = Vec::from_iter(self.known.keys().cloned());
        // Without its leftovers, a subdirectory would no longer be listed.
        replaced.sort_by_key(|key| (self.keys.kind(key) == Some(KeyKind::Leftover), !key.contains('/')));
        let bytes = encode_plan(&replaced);
        // The id ends with the size of the state, for `check_outdated`.
        let pass = format!("{}-{}", self.fresh_stamp(&bytes), source.state_bytes());
        let scanned = source.scan(None, BUNDLE_BYTES_MAX);
        if scanned.next.is_none() {
            return StepOutput { values: vec![self.step_value(&pass, scanned)], replaced, ends_pass: true };
        }
        let plan = OutputValue { key: self.keys.plan(&pass), known: KnownValue::of_plan(&bytes), bytes };
        StepOutput { values: vec![plan, self.step_value(&pass, scanned)], ..StepOutput::default() }
    }

    fn step_value(&mut self, pass: &str, ScannedParts { parts, next }: ScannedParts) -> OutputValue {
        let (known, mut bytes) = (KnownValue::of_checkpoint(&parts), Vec::new());
        bundle::encode_whole(&mut bytes, parts);
        let stamp = self.fresh_stamp(&bytes);
        OutputValue { key: self.keys.step(pass, next.as_deref(), &stamp), bytes, known }
    }

    /// Returns the deletions that end a pass.
    fn end_of_pass(&self, pass: &str) -> StepOutput {
        let plan = self.keys.plan(pass);
        let planned = self.known.get(&plan).into_iter().flat_map(|value| &value.planned);
        let replaced = planned.filter(|key| self.known.contains_key(*key)).cloned().chain([plan.clone()]).collect();
        StepOutput { values: Vec::new(), replaced, ends_pass: true }
    }
}

/// Encodes a plan as one key per line. Keys beyond the size of a value are left to a later pass.
fn encode_plan(replaced: &[String]) -> Vec<u8> {
    let mut text = String::new();
    for replaced in replaced {
        if text.len() + replaced.len() < BUNDLE_BYTES_MAX {
            text.extend([replaced, "\n"]);
        }
    }
    text.into_bytes()
}
