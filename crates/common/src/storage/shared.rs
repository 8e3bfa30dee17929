//! Compacts a store that short-lived instances share, such as Spin's.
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

use std::collections::{BTreeMap, BTreeSet};

use super::keys::{KeyKind, merged_bytes};
use super::{BUNDLE_BYTES_MAX, BundlePart, KeyValueBackend, KeyValueCheckpoints, KnownValue, WRITES_MAX, bundle};

/// A lock is ignored after this long, since its instance may have been dropped.
const LOCK_MS: u64 = 2_000;
/// Only a delta below this size is merged.
pub(super) const MERGEABLE_BYTES: usize = 64 << 10;
/// The maximum input of one merge.
const MERGE_BYTES_MAX: usize = 256 << 10;
/// Less outdated data than this starts no pass, unless it is in many values.
const WASTE_MIN: usize = 16 << 10;
/// Less outdated data than this is not worth reading the deltas of siblings.
const UNREAD_WASTE_MIN: usize = 256 << 10;
/// With this many unmerged deltas, loading takes longer than the merges would.
const OVERDUE_DELTAS: usize = 2_048;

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

enum StepTask {
    Merge(Vec<String>),
    BeginPass,
    ContinuePass {
        pass: String,
        cursor: Option<String>,
    },
    /// The last step is stored, but its instance did not delete the replaced values.
    EndPass {
        pass: String,
    },
}

/// The values that a step stores and then deletes, in order.
#[derive(Default)]
pub struct StepOutput {
    values: Vec<OutputValue>,
    replaced: Vec<String>,
    ends_pass: bool,
}

/// The largest finished pass among the known values.
struct Base {
    pass: String,
    bytes: usize,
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
        let former_bytes = self.known_base().and_then(|base| base.pass.rsplit('-').next()?.parse::<usize>().ok());
        let has_shrunk = former_bytes.is_some_and(|former| state_bytes < former.saturating_sub(WASTE_MIN) / 2);
        if has_shrunk || !self.retired_writers(retired).is_empty() {
            self.replace_all();
        }
    }

    /// Returns whether a step is due, as far as this instance knows.
    pub fn wants_step(&self) -> bool {
        self.known_plan().is_some() || self.is_pass_due() || self.mergeable_count() >= WRITES_MAX
    }

    /// Returns whether instances have been too short-lived to compact beside their requests.
    pub fn is_overdue(&self) -> bool {
        self.mergeable_count() >= OVERDUE_DELTAS
    }

    /// Takes the lock if a step is due.
    ///
    /// # Errors
    /// Fails if the store does.
    pub async fn begin_step(&self, now_ms: u64) -> Result<StepStart, String> {
        let listed = self.list_and_forget().await?;
        if self.locks(&listed).any(|(_, at_ms)| at_ms.abs_diff(now_ms) < LOCK_MS) {
            return Ok(StepStart::Busy);
        }
        let unread = self.count_unread_pass_values(&listed);
        let is_advancing = self.unread_pass_values.replace(unread) != unread && unread > 0;
        match self.choose_task(&listed) {
            // Reading a pass costs as much as a load, and is needless if its instance finishes it.
            Err(StepStart::Behind) if is_advancing => return Ok(StepStart::Busy),
            Err(start) => return Ok(start),
            Ok(_) => {}
        }
        let lock = self.keys.lock(now_ms, &self.fresh_stamp(&[]));
        self.values.set(&lock, Vec::new()).await?;
        let listed = self.list_and_forget().await?;
        let is_contended = self.locks(&listed).any(|(key, at_ms)| *key != lock && at_ms.abs_diff(now_ms) < LOCK_MS);
        match if is_contended { Err(StepStart::Busy) } else { self.choose_task(&listed) } {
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
        let mut output = match step.task {
            StepTask::Merge(keys) => self.build_merge(keys, source)?,
            StepTask::BeginPass => self.build_first_step(source),
            StepTask::ContinuePass { pass, cursor } => {
                let scanned = source.scan(cursor.as_deref(), BUNDLE_BYTES_MAX);
                let rest = if scanned.next.is_none() { self.end_of_pass(&pass) } else { StepOutput::default() };
                StepOutput { values: vec![self.step_value(&pass, scanned)], ..rest }
            }
            StepTask::EndPass { pass } => self.end_of_pass(&pass),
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
            self.known.borrow_mut().insert(key, known);
        }
        self.delete_all(&replaced).await?;
        if ends_pass {
            self.replaces_all.set(false);
            self.measure_base();
        }
        Ok(())
    }

    /// Records the size of the base. It stays a good estimate after another instance's pass.
    pub(super) fn measure_base(&self) {
        self.base_bytes.set(self.known_base_bytes());
    }

    fn known_base_bytes(&self) -> usize {
        self.known_base().map_or(0, |base| base.bytes)
    }

    fn known_base(&self) -> Option<Base> {
        let (known, mut sizes, mut finished) = (self.known.borrow(), BTreeMap::<_, usize>::new(), Vec::new());
        for (key, value) in known.iter() {
            if let Some(KeyKind::Step { pass, next }) = self.keys.kind(key) {
                *sizes.entry(pass).or_default() += value.bytes;
                finished.extend(next.is_none().then_some(pass));
            }
        }
        finished
            .into_iter()
            .map(|pass| Base { pass: pass.to_owned(), bytes: sizes[pass] })
            .max_by_key(|base| base.bytes)
    }

    fn known_bytes(&self) -> usize {
        self.known.borrow().values().map(|value| value.bytes).sum()
    }

    fn mergeable_count(&self) -> usize {
        self.known.borrow().values().filter(|value| value.chunks.is_some()).count()
    }

    fn is_pass_due(&self) -> bool {
        let waste = self.known_bytes() - self.known_base_bytes();
        let is_worthwhile = waste >= WASTE_MIN || self.known.borrow().len() >= WRITES_MAX;
        self.replaces_all.get() || (is_worthwhile && waste > self.base_bytes.get() / 2)
    }

    /// Returns whether the deltas of siblings may make a pass due. Otherwise each running instance
    /// would add its own share of outdated data, all of which a new one must load.
    fn may_be_due_with_unread(&self, listed: &BTreeSet<String>) -> bool {
        let unread = || listed.iter().filter(|key| !self.has_read(key));
        let deltas = Vec::from_iter(unread().filter(|key| self.keys.kind(key) == Some(KeyKind::Delta)));
        let typical_bytes = self.mean_unmerged_bytes();
        let sizes = deltas.iter().map(|key| merged_bytes(key).unwrap_or(typical_bytes));
        let waste = sizes.fold(self.known_bytes() - self.known_base_bytes(), usize::saturating_add);
        // Leave a pass to its instance, but not for ever: that instance may have been dropped.
        let has_begun = unread().any(|key| matches!(self.keys.kind(key), Some(KeyKind::Plan { .. })));
        let tolerated = UNREAD_WASTE_MIN.max(self.base_bytes.get() / 2) * if has_begun { 2 } else { 1 };
        deltas.len() >= WRITES_MAX && waste > tolerated
    }

    /// Returns the mean size of the known deltas whose keys do not state it.
    fn mean_unmerged_bytes(&self) -> usize {
        let known = self.known.borrow();
        let unmerged = known.iter().filter(|(key, _)| self.keys.kind(key) == Some(KeyKind::Delta));
        let sizes = Vec::from_iter(unmerged.filter(|(key, _)| merged_bytes(key).is_none()).map(|(_, it)| it.bytes));
        sizes.iter().sum::<usize>() / sizes.len().max(1)
    }

    fn known_plan(&self) -> Option<String> {
        // A replica that rejected a planned value would leave its data out of the pass.
        let can_continue = |plan: &KnownValue| !plan.planned.iter().any(|key| self.preserved.borrow().contains(key));
        self.known.borrow().iter().find_map(|(key, value)| match self.keys.kind(key)? {
            KeyKind::Plan { pass } if can_continue(value) => Some(pass.to_owned()),
            _ => None,
        })
    }

    /// Lists the keys, and forgets the known ones that another instance has deleted.
    async fn list_and_forget(&self) -> Result<BTreeSet<String>, String> {
        let before: Vec<String> = self.known.borrow().keys().cloned().collect();
        let listed = BTreeSet::from_iter(self.values.keys().await?);
        for key in before.iter().filter(|key| !listed.contains(*key)) {
            if self.known.borrow_mut().remove(key).is_some_and(|value| value.writers.is_some()) {
                // That instance has rewritten the state.
                self.replaces_all.set(false);
            }
        }
        Ok(listed)
    }

    fn locks<'a>(&'a self, listed: &'a BTreeSet<String>) -> impl Iterator<Item = (&'a String, u64)> {
        listed.iter().filter_map(|key| match self.keys.kind(key)? {
            KeyKind::Lock { at_ms } => Some((key, at_ms)),
            _ => None,
        })
    }

    fn choose_task(&self, listed: &BTreeSet<String>) -> Result<StepTask, StepStart> {
        let merge = (self.mergeable_count() >= WRITES_MAX).then(|| StepTask::Merge(self.smallest_deltas()));
        if let Some(pass) = self.known_plan() {
            // Alternate with merges, so that a long pass does not let deltas pile up.
            let is_crowded = self.mergeable_count() >= 4 * WRITES_MAX;
            return Ok(merge.filter(|_| is_crowded).unwrap_or_else(|| self.next_of_pass(pass, listed)));
        }
        if !self.is_pass_due() {
            return if self.may_be_due_with_unread(listed) {
                Err(StepStart::Behind)
            } else {
                merge.ok_or(StepStart::Idle)
            };
        }
        if self.count_unread_pass_values(listed) > 0 { Err(StepStart::Behind) } else { Ok(StepTask::BeginPass) }
    }

    fn count_unread_pass_values(&self, listed: &BTreeSet<String>) -> usize {
        let is_of_pass = |key: &str| matches!(self.keys.kind(key), Some(KeyKind::Step { .. } | KeyKind::Plan { .. }));
        listed.iter().filter(|key| is_of_pass(key) && !self.has_read(key)).count()
    }

    fn next_of_pass(&self, pass: String, listed: &BTreeSet<String>) -> StepTask {
        let cursors = listed.iter().filter_map(|key| match self.keys.kind(key)? {
            KeyKind::Step { pass: of_key, next } if of_key == pass => Some(next),
            _ => None,
        });
        // Later cursors sort first, and the end before them all.
        match cursors.min() {
            Some(None) => StepTask::EndPass { pass },
            cursor => StepTask::ContinuePass { cursor: cursor.flatten().map(str::to_owned), pass },
        }
    }

    /// Picks half of [`WRITES_MAX`], and then each delta that adds little, so that a merged
    /// delta is rarely merged again.
    fn smallest_deltas(&self) -> Vec<String> {
        let known = self.known.borrow();
        let mut deltas: Vec<_> = known.iter().filter(|(_, value)| value.chunks.is_some()).collect();
        deltas.sort_by_key(|(_, value)| value.bytes);
        let (mut picked, mut total) = (Vec::new(), 0);
        for (key, value) in deltas {
            if total + value.bytes > MERGE_BYTES_MAX || (picked.len() >= WRITES_MAX / 2 && value.bytes > total / 4) {
                break;
            }
            total += value.bytes;
            picked.push(key.clone());
        }
        picked
    }

    fn build_merge(&self, keys: Vec<String>, source: &mut impl CompactionSource) -> Result<StepOutput, String> {
        let known = self.known.borrow();
        // A key that is no longer known must not be deleted, because its data is not merged.
        let inputs = keys.into_iter().filter_map(|key| Some((known.get(&key)?.chunks.clone()?, key)));
        let (chunks, replaced): (Vec<_>, Vec<_>) = inputs.unzip();
        let parts = vec![BundlePart::of_merged_delta(source.merge(&chunks.concat())?)];
        let (known, mut bytes) = (KnownValue::of_delta(&parts), Vec::new());
        bundle::encode_whole(&mut bytes, parts);
        let value = OutputValue { key: self.keys.merged_delta(&self.fresh_stamp(&bytes), bytes.len()), bytes, known };
        Ok(StepOutput { values: vec![value], replaced, ends_pass: false })
    }

    fn build_first_step(&self, source: &mut impl CompactionSource) -> StepOutput {
        let replaced: Vec<String> = self.known.borrow().keys().cloned().collect();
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

    fn step_value(&self, pass: &str, ScannedParts { parts, next }: ScannedParts) -> OutputValue {
        let (known, mut bytes) = (KnownValue::of_checkpoint(&parts), Vec::new());
        bundle::encode_whole(&mut bytes, parts);
        OutputValue { key: self.keys.step(pass, next.as_deref(), &self.fresh_stamp(&bytes)), bytes, known }
    }

    /// Returns the deletions that end a pass.
    fn end_of_pass(&self, pass: &str) -> StepOutput {
        let (known, plan) = (self.known.borrow(), self.keys.plan(pass));
        let planned = known.get(&plan).into_iter().flat_map(|value| &value.planned);
        let replaced = planned.filter(|key| known.contains_key(*key)).cloned().chain([plan.clone()]).collect();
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
