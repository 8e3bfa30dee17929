//! Loads a replica's checkpoint. If it is damaged, the load ends only after the bootstrap, as
//! [`dayfly_common::storage::recovery`] describes.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dayfly_common::storage::recovery;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::Checkpointer;
use crate::archive::ObjectCheckpoints;
use crate::checkpoint::{CheckpointError, Loaded};
use crate::contract::Part;
use crate::drive::LoopExit;
use crate::drive::component::DrivenInstance;
use crate::drive::object_storage::ObjectStoreSession;
use crate::instance::not_started;
use crate::lost::CallError;
use crate::options::ReplicaOptions;

/// Interval at which the component is called during a load, so that it can announce to its peers
/// that it is still loading.
const CALL_INTERVAL: Duration = Duration::from_millis(300);

/// A checkpoint that has been read, but not joined into the replica's state.
pub(super) struct ReadCheckpoint {
    loaded: Loaded,
    /// The object store that it came from, if any.
    archive: Option<Arc<ObjectCheckpoints>>,
}

impl Checkpointer {
    /// Loads the checkpoint into the component, unless it is damaged.
    pub(in crate::drive) async fn load(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        // A save from before the component restarted may still be running. Finish it first, so that
        // it cannot overwrite `saved_version` after the reset below.
        self.finish_saving(component).await;
        // A restarted component numbers its versions from zero again.
        self.saved_version = 0;
        self.session.get(component.epoch).archived = None;
        self.recovering = None;
        let Some(checkpoint) = read(component).await? else { return Ok(()) };
        let damaged = &checkpoint.loaded.broken;
        self.note_unread(damaged.iter().map(|damage| CheckpointError(damage.warning())).collect());
        if damaged.is_empty() {
            return self.join(component, checkpoint).await;
        }
        self.recovering = Some(checkpoint);
        Ok(())
    }

    /// Ends the recovery from a damaged checkpoint if the bootstrap has finished. Call it between
    /// any two tasks, so that no request is served from an unchecked state.
    pub(in crate::drive) async fn finish_recovery(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        let Some(checkpoint) = self.recovering.take_if(|_| component.driver.is_complete()) else { return Ok(()) };
        let Loaded { parts, broken } = &checkpoint.loaded;
        let intact = parts.iter().map(|part| part.chunk.as_slice());
        recovery::check(&mut component.instance, broken, intact).map_err(not_started)?;
        self.join(component, checkpoint).await?;
        warn!(replica = component.connection.name(), "recovered the damaged data from a peer or the broker log");
        Ok(())
    }

    async fn join(&mut self, component: &mut DrivenInstance, checkpoint: ReadCheckpoint) -> Result<(), LoopExit> {
        let (epoch, has_parts) = (component.epoch, !checkpoint.loaded.parts.is_empty());
        join_parts(component, checkpoint.loaded.parts).await?;
        if component.epoch != epoch {
            // The replica has discarded its state meanwhile, so the driver requests another load.
            return Ok(());
        }
        let mut archived = checkpoint.archive.map(ObjectStoreSession::new);
        if let Some(archived) = &mut archived {
            archived.finish_load(component, &mut self.saved_version)?;
        } else if let Some(store) = &component.options.vault {
            store.note_recovered();
            component.instance.check_cluster_keys()?;
            if has_parts {
                // Have the component check that the broker log contains the loaded data. The broker
                // may have lost its log, and a replica that lacked this data may have recreated it.
                // The new log would look intact, so only this check can detect the gap.
                component.driver.doubt_log();
            }
        }
        let session = self.session.get(epoch);
        (session.is_loaded, session.archived) = (true, archived);
        Ok(())
    }
}

/// Returns `None` if the replica has no store. A failure of an object store stops the replica.
async fn read(component: &mut DrivenInstance) -> Result<Option<ReadCheckpoint>, LoopExit> {
    let archive = component.options.objects.clone().map(|objects| Arc::new(ObjectCheckpoints::new(objects)));
    let loaded = match (&archive, component.options.vault.clone()) {
        (Some(archive), _) => announcing(component, archive.load()).await?.map_err(|error| not_started(error.0))?,
        (None, Some(store)) => announcing(component, store.load())
            .await?
            .unwrap_or_else(|error| Loaded { parts: Vec::new(), broken: vec![error.into()] }),
        (None, None) => return Ok(None),
    };
    Ok(Some(ReadCheckpoint { loaded, archive }))
}

/// Awaits `reading`, and lets the component announce the load meanwhile.
async fn announcing<T>(component: &mut DrivenInstance, reading: impl Future<Output = T>) -> Result<T, LoopExit> {
    let mut reading = pin!(reading);
    loop {
        match timeout(CALL_INTERVAL, &mut reading).await {
            Ok(result) => return Ok(result),
            Err(_) => announce(component).await?,
        }
    }
}

async fn join_parts(component: &mut DrivenInstance, parts: Vec<Part>) -> Result<(), LoopExit> {
    let mut called = Instant::now();
    for part in parts {
        match component.instance.load(&part) {
            Ok(effects) => component.take(effects),
            Err(CallError::Refused(reason)) => {
                // A missing cluster key is the clearer error.
                component.instance.check_cluster_keys()?;
                return Err(not_started(recovery::rejected(name_of(&component.options, &part), &reason)).into());
            }
            Err(CallError::Lost(lost)) => return Err(lost.into()),
        }
        if called.elapsed() >= CALL_INTERVAL {
            announce(component).await?;
            called = Instant::now();
        }
    }
    Ok(())
}

fn name_of(options: &ReplicaOptions, part: &Part) -> String {
    match (&options.objects, &options.vault) {
        (Some(objects), _) => format!("the object in {objects} with the part {}", part.key),
        (None, store) => store.as_ref().map(|store| store.name_of(part)).unwrap_or_default(),
    }
}

async fn announce(component: &mut DrivenInstance) -> Result<(), LoopExit> {
    let effects = component.instance.replay(&[], false)?;
    component.take(effects);
    // Yield so that the published frames are sent, even if all tasks share one thread.
    yield_now().await;
    Ok(())
}
