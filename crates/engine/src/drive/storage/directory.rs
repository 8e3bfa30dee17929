//! Connects the event loop to the state in a directory.

use std::sync::Arc;
use std::time::Duration;

use dayfly_common::storage::shared::{LockedStep, StepStart};
use dayfly_common::storage::{BundlePart, KeyValueCheckpoints, LoadedValues};
use futures_util::FutureExt;
use tokio::sync::broadcast::{self, error::TryRecvError};
use tokio::task::spawn_blocking;

use super::SaveFuture;
use super::background::{CleanupResult, CleanupTask, ComponentProxy};
use crate::checkpoint::{CheckpointError, DataDirectory, Loaded, StoredDelta};
use crate::contract::Part;
use crate::drive::LoopExit;
use crate::drive::component::DrivenInstance;
use crate::instance::{Instance, to_storage_parts};
use crate::lost::CallError;
use crate::world::{SystemWorld, World, system_now_ms};

/// The wait for another replica's step, in milliseconds. Jitter adds up to as much again.
const BUSY_MS: u64 = 100;
/// A larger delta is not kept for the other replicas of the process.
const SHARED_BYTES_MAX: usize = 256 << 10;

#[derive(Clone)]
struct Checkpoints(Arc<KeyValueCheckpoints<DataDirectory>>);

impl Checkpoints {
    /// Runs file operations on a thread that may block. They continue if the future is dropped.
    fn run<T, W>(&self, work: W) -> impl Future<Output = Result<T, CheckpointError>> + use<T, W>
    where
        T: Send + 'static,
        W: AsyncFnOnce(&KeyValueCheckpoints<DataDirectory>) -> Result<T, String> + Send + 'static,
    {
        let checkpoints = Arc::clone(&self.0);
        let task = spawn_blocking(move || work(&checkpoints).now_or_never().expect("file operations never wait"));
        task.map(|result| result?.map_err(CheckpointError))
    }
}

/// A replica's use of its directory, which lasts until the replica restarts.
pub(super) struct DirectorySession {
    directory: DataDirectory,
    instance: u64,
    checkpoints: Checkpoints,
    other_deltas: broadcast::Receiver<Arc<StoredDelta>>,
    /// Whether the directory lacks changes that the component's journal no longer has.
    is_behind: bool,
    has_saved: bool,
    is_check_due: bool,
}

impl DirectorySession {
    pub(super) fn new(directory: DataDirectory, cluster: &str) -> Self {
        let instance = SystemWorld.random_u64();
        let checkpoints = KeyValueCheckpoints::in_directory(directory.clone(), cluster, &format!("{instance:016x}"));
        let (checkpoints, other_deltas) = (Checkpoints(Arc::new(checkpoints)), directory.deltas.subscribe());
        Self { directory, instance, checkpoints, other_deltas, is_behind: false, has_saved: false, is_check_due: true }
    }

    /// Reads the directory. The key of each part is the path of its file.
    pub(super) async fn load(&self) -> Result<Loaded, CheckpointError> {
        let unusable = |CheckpointError(reason)| CheckpointError(format!("cannot load {}: {reason}", self.name_of("")));
        let loaded = self.checkpoints.run(async |it| it.load().await).await.map_err(unusable)?;
        Ok(Loaded::of(loaded, |key| self.name_of(key)))
    }

    fn name_of(&self, key: &str) -> String {
        self.directory.path().join(key).display().to_string()
    }

    /// Completes the load, once its parts have been joined.
    pub(super) fn finish_load(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        if component.instance.check_cluster_keys()? {
            self.checkpoints.0.replace_all();
        }
        // A replica that has been awake may hold data that the directory lacks.
        self.is_behind = component.driver.wakes() > 0;
        if !self.is_behind {
            self.checkpoints.0.note_version(component.instance.save(u64::MAX)?.version);
            component.instance.reset_journal()?;
        }
        Ok(())
    }

    pub(super) fn note_new_instance(&mut self) {
        self.checkpoints.0.note_version(0);
    }

    pub(super) fn note_failed_save(&mut self) {
        self.is_behind = true;
    }

    /// Omits what the other replicas of this process have stored from the next delta.
    pub(super) fn note_other_deltas(&mut self, instance: &mut Instance) -> Result<(), LoopExit> {
        loop {
            match self.other_deltas.try_recv() {
                Ok(delta) if delta.instance != self.instance => {
                    delta.chunks.iter().try_for_each(|chunk| instance.note_stored_part(chunk))?;
                }
                Ok(_) | Err(TryRecvError::Lagged(_)) => {}
                Err(TryRecvError::Empty | TryRecvError::Closed) => return Ok(()),
            }
        }
    }

    /// Begins to store the latest changes, or returns `None` if there are none.
    pub(super) fn save(&mut self, instance: &mut Instance) -> Result<Option<SaveFuture>, LoopExit> {
        self.note_other_deltas(instance)?;
        let is_behind = std::mem::take(&mut self.is_behind);
        let saving = match instance.take_journal()?.filter(|_| !is_behind) {
            Some(delta) if delta.is_empty() => return Ok(None),
            Some(delta) => self.store_delta(to_storage_parts(delta)),
            None => {
                let changed = instance.save(self.checkpoints.0.version())?.into();
                Box::pin(self.checkpoints.run(async |it| it.store_checkpoint(changed).await))
            }
        };
        self.has_saved = true;
        Ok(Some(saving))
    }

    fn store_delta(&self, parts: Vec<BundlePart>) -> SaveFuture {
        let (deltas, bytes) = (self.directory.deltas.clone(), parts.iter().map(|part| part.chunk.len()).sum::<usize>());
        let chunks = || parts.iter().map(|part| part.chunk.clone()).collect();
        let is_shared = deltas.receiver_count() > 1 && bytes <= SHARED_BYTES_MAX;
        let shared = is_shared.then(|| StoredDelta { instance: self.instance, chunks: chunks() });
        Box::pin(self.checkpoints.run(async move |it| {
            it.store_delta(parts, true).await?;
            drop(shared.map(|delta| deltas.send(Arc::new(delta))));
            Ok(())
        }))
    }

    /// Makes the next cleanup look for outdated data, and with `is_audit` for missing files.
    pub(super) fn schedule_cleanup(&mut self, is_audit: bool) {
        self.is_check_due = true;
        if is_audit {
            self.checkpoints.0.request_audit();
        }
    }

    /// Begins a compaction if one is due.
    pub(super) fn clean_up_if_due(&mut self, component: &mut DrivenInstance) -> Result<Option<CleanupTask>, LoopExit> {
        let checkpoints = &self.checkpoints.0;
        let mut is_due = std::mem::take(&mut self.has_saved) && checkpoints.wants_step_after_save();
        if std::mem::take(&mut self.is_check_due) {
            let state_bytes = state_bytes(component)?;
            // A lost instance fails its next call too.
            checkpoints.check_outdated(state_bytes, |writers| component.instance.retired(writers).unwrap_or_default());
            is_due = checkpoints.wants_step();
        }
        Ok(is_due.then(|| CleanupTask::spawn(|replica| compact(self.checkpoints.clone(), replica))))
    }
}

async fn compact(checkpoints: Checkpoints, replica: ComponentProxy) -> CleanupResult {
    while checkpoints.0.wants_step() {
        match checkpoints.run(async |it| it.begin_step(system_now_ms()).await).await? {
            StepStart::Idle => break,
            StepStart::Busy => {
                let wait = Duration::from_millis(BUSY_MS + SystemWorld.random_u64() % BUSY_MS);
                tokio::time::sleep(wait).await;
            }
            StepStart::Behind => join_new_values(&checkpoints, &replica).await?,
            StepStart::Locked(step) => take_step(&checkpoints, &replica, step).await?,
        }
    }
    Ok(())
}

async fn join_new_values(checkpoints: &Checkpoints, replica: &ComponentProxy) -> Result<(), CheckpointError> {
    let LoadedValues { parts, deltas, .. } = checkpoints.run(async |it| it.load_new().await).await?;
    let chunks = Vec::from_iter(parts.into_iter().chain(deltas));
    let keys = Vec::from_iter(chunks.iter().map(|(key, _)| key.clone()));
    let rejected = replica.call(move |component, _| join(component, chunks)).await;
    rejected.as_ref().unwrap_or(&keys).iter().for_each(|key| checkpoints.0.preserve(key));
    rejected.map(drop)
}

/// Returns the keys of the values that the component rejects.
fn join(component: &mut DrivenInstance, chunks: Vec<(String, Vec<u8>)>) -> Result<Vec<String>, LoopExit> {
    let mut rejected = Vec::new();
    for (key, chunk) in chunks {
        component.instance.note_stored_part(&chunk)?;
        let part = Part { key, chunk };
        match component.instance.load(&part) {
            Ok(effects) => component.take(effects),
            Err(CallError::Refused(_)) => rejected.push(part.key),
            Err(CallError::Lost(lost)) => return Err(lost.into()),
        }
    }
    Ok(rejected)
}

async fn take_step(
    checkpoints: &Checkpoints,
    replica: &ComponentProxy,
    step: LockedStep,
) -> Result<(), CheckpointError> {
    let building = checkpoints.clone();
    let built = replica.call(move |component, storage| {
        let state_bytes = state_bytes(component)?;
        let output = component.instance.build_step(&building.0, step, state_bytes)?;
        Ok((output, storage.request_save(component)))
    });
    let (output, saved) = built.await?;
    let output = output.map_err(CheckpointError)?;
    saved.await.map_err(|_| CheckpointError("the replica has stopped".to_owned()))??;
    checkpoints.run(async |it| it.commit_step(output).await).await
}

fn state_bytes(component: &mut DrivenInstance) -> Result<usize, LoopExit> {
    Ok(component.status()?["store_bytes"].as_u64().and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX))
}
