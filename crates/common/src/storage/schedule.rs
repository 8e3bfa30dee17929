//! Decides which step of a [compaction](super::shared) is due.

use std::collections::{BTreeMap, BTreeSet};

use super::WRITES_MAX;
use super::catalog::{Catalog, KnownValue};
use super::keys::{KeyKind, stated_bytes};
use super::shared::StepStart;

/// The maximum input of one merge.
const MERGE_BYTES_MAX: usize = 256 << 10;
/// Less outdated data than this starts no pass, unless it is in many values.
const WASTE_MIN: usize = 16 << 10;
/// Less outdated data than this is not worth reading the deltas of siblings.
const UNREAD_WASTE_MIN: usize = 256 << 10;
/// With this many unmerged deltas, loading takes longer than the merges would.
const OVERDUE_DELTAS: usize = 2_048;

pub(super) enum StepTask {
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

/// The largest finished pass among the known values.
struct Base {
    pass: String,
    bytes: usize,
}

impl Catalog {
    pub fn wants_step(&self) -> bool {
        self.needs_audit || self.known_plan().is_some() || self.is_pass_due() || self.mergeable_count() >= WRITES_MAX
    }

    pub fn is_overdue(&self) -> bool {
        self.mergeable_count() >= OVERDUE_DELTAS
    }

    /// Returns whether the state has half the size that it had at the previous pass.
    pub fn has_shrunk(&self, state_bytes: usize) -> bool {
        let former_bytes = self.known_base().and_then(|base| base.pass.rsplit('-').next()?.parse::<usize>().ok());
        former_bytes.is_some_and(|former| state_bytes < former.saturating_sub(WASTE_MIN) / 2)
    }

    /// Records the size of the base. It stays a good estimate after another instance's pass.
    pub fn measure_base(&mut self) {
        self.base_bytes = self.known_base_bytes();
    }

    /// Forgets the values that are no longer listed.
    pub fn forget<'k>(&mut self, deleted: impl Iterator<Item = &'k String>, listed: &BTreeSet<String>, is_audit: bool) {
        let deleted = Vec::from_iter(deleted.filter(|key| self.known.remove(*key).is_some()));
        let holds_state = |kind: KeyKind<'_>| kind.is_delta() || kind.is_checkpoint();
        if is_audit && !deleted.is_empty() && !self.unread(listed).any(|(_, kind)| holds_state(kind)) {
            // Nothing has replaced them, so a user has deleted them, for example to free the disk.
            // An unfinished pass may lack steps too.
            let plans = self.known.extract_if(.., |_, value| !value.planned.is_empty());
            self.preserved.extend(plans.map(|(key, _)| key));
            self.replaces_all = true;
        } else if deleted.iter().any(|key| self.keys.kind(key).is_some_and(KeyKind::is_checkpoint)) {
            // Another instance has rewritten the state.
            self.replaces_all = false;
        }
    }

    /// Returns whether another instance's pass has advanced since the previous call.
    pub fn note_unread_passes(&mut self, listed: &BTreeSet<String>) -> bool {
        let unread = self.count_unread_pass_values(listed);
        std::mem::replace(&mut self.unread_pass_values, unread) != unread && unread > 0
    }

    pub fn choose_task(&self, listed: &BTreeSet<String>) -> Result<StepTask, StepStart> {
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

    fn unread<'a>(&'a self, listed: &'a BTreeSet<String>) -> impl Iterator<Item = (&'a String, KeyKind<'a>)> {
        listed.iter().filter(|key| !self.has_read(key)).filter_map(|key| Some((key, self.keys.kind(key)?)))
    }

    fn count_unread_pass_values(&self, listed: &BTreeSet<String>) -> usize {
        self.unread(listed).filter(|(_, kind)| matches!(kind, KeyKind::Step { .. } | KeyKind::Plan { .. })).count()
    }

    fn known_base_bytes(&self) -> usize {
        self.known_base().map_or(0, |base| base.bytes)
    }

    fn known_base(&self) -> Option<Base> {
        let (mut sizes, mut finished) = (BTreeMap::<_, usize>::new(), Vec::new());
        for (key, value) in &self.known {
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
        self.known.values().map(|value| value.bytes).sum()
    }

    fn mergeable_count(&self) -> usize {
        self.known.values().filter(|value| value.chunks.is_some()).count()
    }

    fn is_pass_due(&self) -> bool {
        let waste = self.known_bytes() - self.known_base_bytes();
        let is_worthwhile = waste >= WASTE_MIN || self.known.len() >= WRITES_MAX;
        self.replaces_all || self.has_condemned_values() || (is_worthwhile && waste > self.base_bytes / 2)
    }

    /// Returns whether the deltas of siblings may make a pass due. Otherwise each running instance
    /// would add its own share of outdated data, all of which a new one must load.
    fn may_be_due_with_unread(&self, listed: &BTreeSet<String>) -> bool {
        let deltas = Vec::from_iter(self.unread(listed).filter(|(_, kind)| kind.is_delta()));
        let typical_bytes = self.mean_unmerged_bytes();
        let sizes = deltas.iter().map(|(key, _)| stated_bytes(key).unwrap_or(typical_bytes));
        let waste = sizes.fold(self.known_bytes() - self.known_base_bytes(), usize::saturating_add);
        // Leave a pass to its instance, but not for ever: that instance may have been dropped.
        let has_begun = self.unread(listed).any(|(_, kind)| matches!(kind, KeyKind::Plan { .. }));
        let tolerated = UNREAD_WASTE_MIN.max(self.base_bytes / 2) * if has_begun { 2 } else { 1 };
        deltas.len() >= WRITES_MAX && waste > tolerated
    }

    /// Returns the mean size of the known deltas whose keys do not state it.
    fn mean_unmerged_bytes(&self) -> usize {
        let unmerged = self.known.iter().filter(|(key, _)| self.keys.kind(key).is_some_and(KeyKind::is_delta));
        let sizes = Vec::from_iter(unmerged.filter(|(key, _)| stated_bytes(key).is_none()).map(|(_, it)| it.bytes));
        sizes.iter().sum::<usize>() / sizes.len().max(1)
    }

    fn known_plan(&self) -> Option<String> {
        // A replica that rejected a planned value would leave its data out of the pass.
        let can_continue = |plan: &KnownValue| !plan.planned.iter().any(|key| self.preserved.contains(key));
        self.known.iter().find_map(|(key, value)| match self.keys.kind(key)? {
            KeyKind::Plan { pass } if can_continue(value) => Some(pass.to_owned()),
            _ => None,
        })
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
        let mut deltas: Vec<_> = self.known.iter().filter(|(_, value)| value.chunks.is_some()).collect();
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
}
