//! Loads a replica's checkpoint. If it is damaged, the load ends only after the bootstrap, as
//! [`dayfly_common::storage::recovery`] describes.

use std::pin::pin;
use std::time::Duration;

use dayfly_common::storage::recovery;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::directory::DirectorySession;
use super::objects::ObjectStoreSession;
use super::{Checkpointer, Store};
use crate::checkpoint::{CheckpointError, Loaded};
use crate::contract::Part;
use crate::drive::LoopExit;
use crate::drive::component::DrivenInstance;
use crate::instance::not_started;
use crate::lost::CallError;

/// Interval at which the component is called during a load, so that it can announce to its peers
/// that it is still loading.
const CALL_INTERVAL: Duration = Duration::from_millis(300);

/// A checkpoint that has been read, but not joined into the replica's state.
pub(super) struct ReadCheckpoint {
    loaded: Loaded,
    store: Store,
}

impl Checkpointer {
    /// Loads the checkpoint into the component, unless it is damaged.
    pub(in crate::drive) async fn load(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        // A save from before the component restarted may still be running.
        self.finish_saving(component).await;
        let session = self.session.get(component.epoch);
        (session.store, session.cleanup) = (None, None);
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
        let Loaded { parts, broken, .. } = &checkpoint.loaded;
        let intact = parts.iter().map(|part| part.chunk.as_slice());
        recovery::check(&mut component.instance, broken, intact).map_err(not_started)?;
        self.join(component, checkpoint).await?;
        // This replaces the damaged data.
        drop(self.request_save(component));
        warn!(replica = component.connection.name(), "recovered the damaged data from a peer or the broker log");
        Ok(())
    }

    async fn join(&mut self, component: &mut DrivenInstance, checkpoint: ReadCheckpoint) -> Result<(), LoopExit> {
        let ReadCheckpoint { loaded: Loaded { parts, writes, .. }, mut store } = checkpoint;
        let (epoch, has_parts) = (component.epoch, !parts.is_empty());
        join_parts(component, parts).await?;
        if !writes.is_empty() {
            let effects = component.instance.replay(&Vec::from_iter(writes.iter().map(Vec::as_slice)), false)?;
            component.take(effects);
        }
        if component.epoch != epoch {
            // The replica has discarded its state meanwhile, so the driver requests another load.
            return Ok(());
        }
        match &mut store {
            Store::Objects(objects) => objects.finish_load(component)?,
            Store::Directory(directory) => directory.finish_load(component)?,
        }
        if has_parts && matches!(store, Store::Directory(_)) {
            // Have the component check that the broker log contains the loaded data. The broker may
            // have lost its log, and a replica that lacked this data may have recreated it. The new
            // log would look intact, so only this check can detect the gap.
            component.driver.doubt_log();
        }
        self.session.get(epoch).store = Some(store);
        Ok(())
    }
}

/// Returns `None` if the replica has no store. A failure of the store stops the replica.
async fn read(component: &mut DrivenInstance) -> Result<Option<ReadCheckpoint>, LoopExit> {
    let store = match (component.options.objects.clone(), component.options.directory.clone()) {
        (Some(objects), _) => Store::Objects(ObjectStoreSession::new(objects)),
        (None, Some(path)) => Store::Directory(DirectorySession::new(path, &component.options.config.cluster)),
        (None, None) => return Ok(None),
    };
    let loaded = match &store {
        Store::Objects(objects) => announcing(component, objects.load()).await?,
        Store::Directory(directory) => announcing(component, directory.load()).await?,
    };
    Ok(Some(ReadCheckpoint { loaded: loaded.map_err(|error| not_started(error.0))?, store }))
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
                return Err(not_started(recovery::rejected(&part.key, &reason)).into());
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

async fn announce(component: &mut DrivenInstance) -> Result<(), LoopExit> {
    let effects = component.instance.replay(&[], false)?;
    component.take(effects);
    // Yield so that the published frames are sent, even if all tasks share one thread.
    yield_now().await;
    Ok(())
}
