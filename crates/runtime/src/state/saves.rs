//! The queue of loads and saves that every store has, and the output that waits for them.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use dayfly_common::storage::shared::StepOutput;
use dayfly_common::storage::{BundlePart, DeltaStamp, KeyValueCheckpoints, LoadedValues, SavedParts};
use dayfly_driver::Disclosure;

use crate::clock::{random, steady};
use crate::message::PlainResponse;
use crate::replica::calls::Call;
use crate::replica::{checkpoint, journal};
use crate::state::output::SharedEvent;
use crate::store_client::StoreClient;

/// How often the replica may announce that it is still loading.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(200);

pub type Checkpoints = Rc<KeyValueCheckpoints<StoreClient>>;
pub type Job<T> = Pin<Box<dyn Future<Output = T>>>;

/// Output that waits for a save. The numbers are request ids.
pub enum HeldOutput {
    /// Without a disclosure, the response is sent even if the save fails.
    Response(u32, Option<Disclosure>, PlainResponse),
    Event(u32, SharedEvent),
    Call(Call),
    /// The response to `/v1/save`, which waits for a checkpoint.
    Saved(u32),
    Shared(SharedOutput),
}

/// What waits for a delta in a shared store, where the compaction takes the place of checkpoints.
pub enum SharedOutput {
    Step(StepOutput),
    DriverSave,
    /// A request to `/v1/save`, which then waits for the compaction.
    ForcedSave(u32),
}

pub enum StorageJobResult {
    Loaded(Result<LoadedValues, String>),
    /// No save was needed for this output, because nothing has changed.
    Unchanged(Vec<HeldOutput>),
    Saved(FinishedSave),
}

pub struct FinishedSave {
    pub kind: SaveKind,
    /// Only a delta has a stamp.
    pub result: Result<Option<DeltaStamp>, String>,
    pub held: Vec<HeldOutput>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SaveKind {
    Delta,
    /// A checkpoint with changes that no delta has. No delta may be stored before it.
    Required,
    /// A checkpoint that only replaces deltas, and runs beside new ones.
    Compaction,
}

/// Whether the replica's state includes the stored state. A save before that could delete data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LoadProgress {
    Unloaded,
    Loading { announce_at: Duration },
    Loaded,
}

/// Stores one delta at a time, so that a crash leaves no gap, and runs one other job beside it.
pub struct SaveQueue {
    /// The store's name in messages.
    pub name: &'static str,
    pub client: StoreClient,
    pub checkpoints: Checkpoints,
    pub load: LoadProgress,
    /// The values of a load that found damage. They stay unloaded until the bootstrap has finished.
    pub recovering: Option<LoadedValues>,
    /// The reason why the latest save failed.
    pub error: Option<String>,
    /// Output that waits for the next save to begin.
    pub held: Vec<HeldOutput>,
    /// Whether the store may lack changes that the journal no longer has.
    pub is_behind: bool,
    /// Whether the driver waits for its last save before a freeze or shutdown.
    pub is_final: bool,
    delta_job: Option<Job<StorageJobResult>>,
    /// A load or a checkpoint.
    job: Option<Job<StorageJobResult>>,
    /// The number of deltas that were taken from the journal, and that of the latest stored one.
    deltas_taken: u64,
    deltas_stored: u64,
}

impl SaveQueue {
    pub fn new(name: &'static str, client: StoreClient, cluster: &str) -> Self {
        // Keys must never repeat, even if the replica restarts under the same name.
        let instance = format!("{:016x}", random());
        Self {
            name,
            checkpoints: Rc::new(KeyValueCheckpoints::new(client.clone(), cluster, &instance)),
            client,
            load: LoadProgress::Unloaded,
            recovering: None,
            error: None,
            held: Vec::new(),
            is_behind: false,
            is_final: false,
            delta_job: None,
            job: None,
            deltas_taken: 0,
            deltas_stored: 0,
        }
    }

    pub fn request_load(&mut self) {
        self.load = LoadProgress::Loading { announce_at: steady() + ANNOUNCE_EVERY };
    }

    /// Returns the time of the next announcement, while a load is pending.
    pub fn announce_at(&self) -> Option<Duration> {
        match self.load {
            LoadProgress::Loading { announce_at } => Some(announce_at),
            LoadProgress::Unloaded | LoadProgress::Loaded => None,
        }
    }

    /// Begins to read the whole store if that was requested, and returns whether it has.
    pub fn begin_load(&mut self) -> bool {
        // A compaction could delete a delta that is stored after the listing, but not loaded.
        let is_due = self.announce_at().is_some() && self.job.is_none() && self.delta_job.is_none();
        if is_due {
            let checkpoints = Rc::clone(&self.checkpoints);
            self.job = Some(Box::pin(async move { StorageJobResult::Loaded(checkpoints.load().await) }));
        }
        is_due
    }

    /// Returns the number of the delta that will have the present changes.
    pub fn next_delta(&self) -> u64 {
        self.deltas_taken + 1
    }

    pub fn has_stored(&self, delta: u64) -> bool {
        delta <= self.deltas_stored
    }

    /// Returns whether output waits for the latest changes to be stored.
    pub fn awaits_delta(&self) -> bool {
        self.held.iter().any(follows_delta)
    }

    pub fn can_begin_delta(&self) -> bool {
        self.load == LoadProgress::Loaded && self.delta_job.is_none()
    }

    pub fn can_begin_checkpoint(&self) -> bool {
        self.load == LoadProgress::Loaded && self.job.is_none()
    }

    /// Begins to store the changes as a delta. If they need a checkpoint, the queue is behind.
    pub fn begin_delta(&mut self, encode: fn(Vec<checkpoint::Part>) -> Vec<BundlePart>, is_complete: bool) {
        // After a failure, a delta would lack the changes of the failed save.
        let Some(parts) = (!self.is_behind).then(journal::take).flatten() else {
            self.is_behind = true;
            return;
        };
        let held = self.held.extract_if(.., |output| follows_delta(output)).collect();
        let (checkpoints, parts) = (Rc::clone(&self.checkpoints), encode(parts));
        self.deltas_taken += 1;
        self.delta_job = Some(Box::pin(async move {
            if parts.is_empty() {
                return StorageJobResult::Unchanged(held);
            }
            let result = checkpoints.store_delta(parts, is_complete).await.map(Some);
            StorageJobResult::Saved(FinishedSave { kind: SaveKind::Delta, result, held })
        }));
    }

    /// Begins a checkpoint, which `store` writes. Poll it before the replica is called again.
    pub fn begin_checkpoint(&mut self, kind: SaveKind, store: impl Future<Output = Result<(), String>> + 'static) {
        let is_required = kind == SaveKind::Required;
        self.is_behind |= is_required;
        let held = self.held.extract_if(.., |output| is_required || !follows_delta(output)).collect();
        self.job = Some(Box::pin(async move {
            StorageJobResult::Saved(FinishedSave { kind, result: store.await.map(|()| None), held })
        }));
    }

    /// Polls the jobs, and returns the results of those that have finished.
    pub fn poll_jobs(&mut self) -> Vec<StorageJobResult> {
        let delta = poll_job(&mut self.delta_job);
        if let Some(StorageJobResult::Unchanged(_) | StorageJobResult::Saved(FinishedSave { result: Ok(_), .. })) =
            delta
        {
            self.deltas_stored = self.deltas_taken;
        }
        delta.into_iter().chain(poll_job(&mut self.job)).collect()
    }
}

/// Returns whether a delta releases this output, or only a checkpoint does.
fn follows_delta(output: &HeldOutput) -> bool {
    !matches!(output, HeldOutput::Saved(_))
}

/// Polls a job, and removes it if it has finished.
pub fn poll_job<T>(job: &mut Option<Job<T>>) -> Option<T> {
    let Poll::Ready(result) = job.as_mut()?.as_mut().poll(&mut Context::from_waker(Waker::noop())) else {
        return None;
    };
    *job = None;
    Some(result)
}

pub fn changed_parts(since: u64) -> SavedParts {
    let checkpoint::Saved { version, parts } = checkpoint::save(since);
    SavedParts { version, parts: bundle_parts(parts) }
}

pub fn bundle_parts(parts: Vec<checkpoint::Part>) -> Vec<BundlePart> {
    parts.into_iter().map(|checkpoint::Part { key, chunk }| BundlePart { key, chunk }).collect()
}
