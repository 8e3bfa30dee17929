//! Connects the event loop to checkpoints in an object store.

use std::sync::Arc;

use dayfly_common::storage::BundlePart;

use super::background::{CleanupResult, CleanupTask, ComponentProxy};
use super::{Checkpointer, SaveFuture};
use crate::archive::{ObjectCheckpoints, PartSink, ReplicaAccess};
use crate::checkpoint::CheckpointError;
use crate::contract::{self, Saved};
use crate::drive::LoopExit;
use crate::drive::component::DrivenInstance;
use crate::instance::to_storage_parts;
use crate::lost::CallError;

/// Listing the store costs as much as an upload, so cleanup lists it only after this many bytes of
/// changes or after `UNLISTED_ROUNDS_MAX` cleanups. The cleanups in between only delete the
/// replica's own superseded objects.
const UNLISTED_BYTES_MAX: usize = 64 << 10;
const UNLISTED_ROUNDS_MAX: u32 = 60;
/// Number of saves after which cleanup runs even if no periodic save is due.
const SAVES_PER_CLEANUP_MAX: u32 = 32;

/// A replica's object store bookkeeping, which lasts until the replica restarts.
pub(super) struct ObjectStoreSession {
    pub(super) archive: Arc<ObjectCheckpoints>,
    /// The version of the state from which the component's next delta starts.
    journal_version: Option<u64>,
    /// Whether there may be objects to delete or compact.
    needs_cleanup: bool,
    /// Whether cleanup should run after the current save.
    is_cleanup_due: bool,
    /// Number of saves since the last cleanup began.
    saves: u32,
    /// Number of cleanups since the store's objects were last listed, not counting those that ran
    /// before the first save after that listing.
    unlisted_rounds: u32,
    /// The component's folding counter (`folding.generation`) when the store's objects were last
    /// listed. A change means that dead writers were collected, so the objects must be listed
    /// again.
    generation: u64,
}

impl ObjectStoreSession {
    pub(super) fn new(archive: Arc<ObjectCheckpoints>) -> Self {
        Self {
            archive,
            journal_version: None,
            needs_cleanup: true,
            is_cleanup_due: false,
            saves: 0,
            unlisted_rounds: 0,
            generation: 0,
        }
    }

    /// Completes the initial load, once its parts have been joined.
    pub(super) fn finish_load(
        &mut self,
        component: &mut DrivenInstance,
        saved_version: &mut u64,
    ) -> Result<(), LoopExit> {
        self.archive.note_recovered();
        if component.instance.check_cluster_keys()? {
            self.archive.replace_all();
        }
        // Treat the loaded state as saved only if the replica has never been awake. Otherwise it
        // may hold data that the store lacks.
        if component.driver.wakes() == 0 {
            *saved_version = component.instance.save(u64::MAX)?.version;
            component.instance.reset_journal()?;
            self.journal_version = Some(*saved_version);
        }
        Ok(())
    }

    /// Records the result of a cleanup. Returns an error for each unreadable object, plus the
    /// cleanup's own error if it failed.
    pub(super) fn finish_cleanup(&mut self, outcome: CleanupResult) -> Vec<CheckpointError> {
        self.needs_cleanup |= outcome != Ok(true);
        let mut problems = self.archive.unread();
        problems.extend(
            outcome
                .err()
                .map(|error| CheckpointError(format!("obsolete objects could not be cleaned up yet: {}", error.0))),
        );
        problems
    }

    /// Schedules a cleanup after the next successful save.
    pub(super) fn schedule_cleanup(&mut self, is_shutdown: bool) {
        self.is_cleanup_due = true;
        self.needs_cleanup |= is_shutdown && self.archive.added_bytes() > 0;
    }

    /// Returns a future that uploads the changed parts, or `None` if nothing changed.
    pub(super) fn append(
        &mut self,
        component: &mut DrivenInstance,
        Saved { version, parts }: Saved,
        saved_version: u64,
    ) -> Result<Option<SaveFuture>, LoopExit> {
        if parts.is_empty() {
            return Ok(None);
        }
        // The component's delta contains only the changes since `journal_version`. After a failed
        // save or an instance replacement, the store is at a different version, so the delta would
        // miss changes. Use the delta only if the two versions match.
        let is_contiguous = self.journal_version.replace(version) == Some(saved_version);
        let delta = component.instance.take_journal()?.filter(|_| is_contiguous).map(to_storage_parts);
        self.saves += 1;
        let archive = Arc::clone(&self.archive);
        Ok(Some(Box::pin(async move { archive.append(to_storage_parts(parts), delta).await })))
    }

    /// Begins a cleanup if one is due.
    pub(super) fn clean_up_if_due(&mut self, component: &mut DrivenInstance) -> Result<Option<CleanupTask>, LoopExit> {
        if !self.is_cleanup_due && self.saves < SAVES_PER_CLEANUP_MAX {
            return Ok(None);
        }
        self.is_cleanup_due = false;
        let generation = component.instance.folding_generation()?;
        let has_saved = std::mem::take(&mut self.saves) > 0;
        self.unlisted_rounds += u32::from(has_saved || self.unlisted_rounds > 0);
        let should_list = self.needs_cleanup
            || self.generation != generation
            || self.unlisted_rounds >= UNLISTED_ROUNDS_MAX
            || self.archive.added_bytes() >= UNLISTED_BYTES_MAX;
        let archive = Arc::clone(&self.archive);
        if !should_list {
            return Ok(has_saved.then(|| CleanupTask::spawn(async move |_| archive.prune().await.map(|()| true))));
        }
        (self.needs_cleanup, self.unlisted_rounds, self.generation) = (false, 0, generation);
        Ok(Some(CleanupTask::spawn(async move |replica| archive.clean_up(&replica).await)))
    }
}

impl PartSink for ComponentProxy {
    async fn join(&self, parts: Vec<BundlePart>) -> Result<Option<String>, CheckpointError> {
        // Merge each stored object in one call, so that clients never see half of a save.
        self.call(move |component, _| join(component, parts)).await
    }
}

impl ReplicaAccess for ComponentProxy {
    async fn retired(&self, writers: Vec<String>) -> Result<Vec<String>, CheckpointError> {
        self.call(move |component, _| Ok(component.instance.retired(&writers)?)).await
    }

    async fn snapshot(&self) -> Result<(Vec<BundlePart>, Vec<String>), CheckpointError> {
        let snapshot = |component: &mut DrivenInstance, storage: &mut Checkpointer| {
            let unsaved =
                component.instance.save(storage.saved_version)?.parts.into_iter().map(|part| part.key).collect();
            Ok((to_storage_parts(component.instance.save(0)?.parts), unsaved))
        };
        self.call(snapshot).await
    }
}

/// Joins parts into the component's state. Returns the reason if it rejected one.
fn join(component: &mut DrivenInstance, parts: Vec<BundlePart>) -> Result<Option<String>, LoopExit> {
    let mut rejection = None;
    for BundlePart { key, chunk } in parts {
        match component.instance.load(&contract::Part { key, chunk }) {
            Ok(effects) => component.take(effects),
            Err(CallError::Refused(reason)) => rejection = Some(reason),
            Err(CallError::Lost(lost)) => return Err(lost.into()),
        }
    }
    Ok(rejection)
}
