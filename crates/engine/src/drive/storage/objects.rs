//! Connects the event loop to checkpoints in an object store.

use std::sync::Arc;

use dayfly_common::storage::BundlePart;
use dayfly_common::storage::archive::{ObjectCheckpoints, PartSink, ReplicaAccess};

use super::SaveFuture;
use super::background::{CleanupResult, CleanupTask, ComponentProxy};
use crate::archive::{Objects, SharedObjects};
use crate::checkpoint::{CheckpointError, Loaded};
use crate::contract::Part;
use crate::drive::LoopExit;
use crate::drive::component::DrivenInstance;
use crate::instance::{Instance, to_storage_parts};
use crate::lost::CallError;

type Archive = Arc<ObjectCheckpoints<SharedObjects>>;

/// A replica's use of its object store, which lasts until the replica restarts.
pub(super) struct ObjectStoreSession {
    location: String,
    pub(super) archive: Archive,
}

impl ObjectStoreSession {
    pub(super) fn new(objects: Arc<dyn Objects>) -> Self {
        Self { location: objects.to_string(), archive: Arc::new(ObjectCheckpoints::new(SharedObjects(objects))) }
    }

    pub(super) async fn load(&self) -> Result<Loaded, CheckpointError> {
        let loaded = self.archive.load().await.map_err(CheckpointError)?;
        Ok(Loaded::of(loaded, |key| format!("{}/{key}", self.location)))
    }

    /// Completes the initial load, once its parts have been joined.
    pub(super) fn finish_load(&self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        // A replica that has been awake may hold data that the store lacks.
        let is_new = component.driver.wakes() == 0;
        self.archive.note_loaded(if is_new { Some(component.instance.save(u64::MAX)?.version) } else { None });
        if is_new {
            component.instance.reset_journal()?;
        }
        if component.instance.check_cluster_keys()? {
            self.archive.replace_all();
        }
        Ok(())
    }

    /// Returns an error for each unreadable object, plus the cleanup's own error if it failed.
    pub(super) fn problems_after(&self, outcome: CleanupResult) -> Vec<CheckpointError> {
        let failure = outcome.err().map(|error| format!("obsolete objects could not be cleaned up yet: {}", error.0));
        self.archive.unread().into_iter().chain(failure).map(CheckpointError).collect()
    }

    /// Begins to store the latest changes, or returns `None` if there are none.
    pub(super) fn save(&self, instance: &mut Instance) -> Result<Option<SaveFuture>, LoopExit> {
        let changed = instance.save(self.archive.version())?;
        if changed.parts.is_empty() {
            return Ok(None);
        }
        let (archive, delta) = (Arc::clone(&self.archive), instance.take_journal()?.map(to_storage_parts));
        Ok(Some(Box::pin(async move { archive.append(changed.into(), delta).await.map_err(CheckpointError) })))
    }

    /// Begins a cleanup if one is due.
    pub(super) fn clean_up_if_due(&self, instance: &mut Instance) -> Result<Option<CleanupTask>, LoopExit> {
        if !self.archive.is_cleanup_due() {
            return Ok(None);
        }
        let (archive, cleanup) =
            (Arc::clone(&self.archive), self.archive.begin_cleanup(instance.folding_generation()?));
        Ok(cleanup.map(|cleanup| {
            CleanupTask::spawn(async move |proxy| {
                let replica = ArchivedReplica { proxy, archive };
                replica.archive.clean_up(cleanup, &replica).await.map_err(CheckpointError)
            })
        }))
    }
}

struct ArchivedReplica {
    proxy: ComponentProxy,
    archive: Archive,
}

impl PartSink for ArchivedReplica {
    async fn join(&self, _key: String, parts: Vec<BundlePart>) -> Result<Option<String>, String> {
        self.proxy.call(move |component, _| join(component, parts)).await.map_err(|error| error.0)
    }
}

impl ReplicaAccess for ArchivedReplica {
    async fn retired(&self, writers: Vec<String>) -> Result<Vec<String>, String> {
        self.proxy.call(move |component, _| Ok(component.instance.retired(&writers)?)).await.map_err(|error| error.0)
    }

    async fn snapshot(&self) -> Result<(Vec<BundlePart>, Vec<String>), String> {
        let archive = Arc::clone(&self.archive);
        let snapshot = self.proxy.call(move |DrivenInstance { instance, .. }, _| {
            let unsaved = instance.save(archive.version())?.parts.into_iter().map(|part| part.key).collect();
            Ok((to_storage_parts(instance.save(0)?.parts), unsaved))
        });
        snapshot.await.map_err(|error| error.0)
    }
}

/// Joins parts into the component's state. Returns the reason if it rejected one.
fn join(component: &mut DrivenInstance, parts: Vec<BundlePart>) -> Result<Option<String>, LoopExit> {
    let mut rejection = None;
    for BundlePart { key, chunk } in parts {
        match component.instance.load(&Part { key, chunk }) {
            Ok(effects) => component.take(effects),
            Err(CallError::Refused(reason)) => rejection = Some(reason),
            Err(CallError::Lost(lost)) => return Err(lost.into()),
        }
    }
    Ok(rejection)
}
