//! The queue of loads and saves that every store has, and the output that waits for them.

use std::future::ready;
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
use crate::replica::{checkpoint, journal, shared_store};
use crate::state::compaction::CompactionProgress;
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
    Step(StepOutput),
    Save(SaveRequest),
}

/// A request to store the whole state.
#[derive(Clone, Copy)]
pub enum SaveRequest {
    Periodic,
    /// The driver's last save before a freeze or shutdown.
    Final,
    /// A request to `/v1/save`.
    Forced(u32),
}

pub enum StorageJobResult {
    Loaded(Result<LoadedValues, String>),
    /// No save was needed for this output, because nothing has changed.
    Unchanged(Vec<HeldOutput>),
    Saved(FinishedSave),
}

pub struct FinishedSave {
    /// Only a delta in a key-value store has a stamp.
    pub result: Result<Option<DeltaStamp>, String>,
    pub held: Vec<HeldOutput>,
}

/// Whether the replica's state includes the stored state. A save before that could delete data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LoadProgress {
    Unloaded,
    Loading { announce_at: Duration },
    Loaded,
}

/// Runs one load or save at a time, so that a crash leaves no gap, and a compaction beside it.
pub struct SaveQueue {
    /// The store's name in messages.
    pub name: &'static str,
    pub client: StoreClient,
    pub checkpoints: Checkpoints,
    pub compaction: CompactionProgress,
    pub load: LoadProgress,
    /// The values of a load that found damage. They stay unloaded until the bootstrap has finished.
    pub recovering: Option<LoadedValues>,
    /// The reason why the latest save failed.
    pub error: Option<String>,
    /// Output that waits for the next save to begin.
    pub held: Vec<HeldOutput>,
    /// Whether to store the latest changes although no output waits for them.
    pub wants_delta: bool,
    /// Whether the store may lack changes that the journal no longer has.
    pub is_behind: bool,
    /// Whether the driver waits for its last save before a freeze or shutdown.
    pub is_final: bool,
    job: Option<Job<StorageJobResult>>,
    /// The number of deltas that were taken from the journal, and that of the latest stored one.
    deltas_taken: u64,
    deltas_stored: u64,
}

impl SaveQueue {
    pub fn in_directory(cluster: &str) -> Self {
        Self::new("data", |client, instance| KeyValueCheckpoints::in_directory(client, cluster, instance))
    }

    pub fn in_key_value_store(cluster: &str) -> Self {
        Self::new("the key-value store", |client, instance| KeyValueCheckpoints::new(client, cluster, instance))
    }

    fn new(name: &'static str, open: impl FnOnce(StoreClient, &str) -> KeyValueCheckpoints<StoreClient>) -> Self {
        // Keys must never repeat, even if the replica restarts under the same name.
        let (client, instance) = (StoreClient::default(), format!("{:016x}", random()));
        Self {
            name,
            checkpoints: Rc::new(open(client.clone(), &instance)),
            compaction: CompactionProgress::default(),
            client,
            load: LoadProgress::Unloaded,
            recovering: None,
            error: None,
            held: Vec::new(),
            is_behind: false,
            is_final: false,
            wants_delta: false,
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
        let is_due = self.announce_at().is_some() && self.job.is_none();
        if is_due {
            self.compaction.cancel();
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

    /// Returns whether the latest changes must be stored, and no other job is in the way.
    pub fn has_changes_due(&self) -> bool {
        (self.wants_delta || !self.held.is_empty()) && self.load == LoadProgress::Loaded && self.job.is_none()
    }

    /// Begins to store the latest changes, as a delta if the replica has one.
    pub fn begin_save(&mut self, merges_parts: bool, is_complete: bool) {
        // After a failure, a delta would lack the changes of the failed save.
        let delta = journal::take().filter(|_| !self.is_behind);
        let (checkpoints, held) = (Rc::clone(&self.checkpoints), std::mem::take(&mut self.held));
        (self.deltas_taken, self.wants_delta, self.is_behind) = (self.deltas_taken + 1, false, delta.is_none());
        self.job = Some(match delta {
            Some(parts) if parts.is_empty() => Box::pin(ready(StorageJobResult::Unchanged(held))),
            Some(parts) => {
                let parts = if merges_parts { merge_parts(parts) } else { bundle_parts(parts) };
                Box::pin(async move {
                    let result = checkpoints.store_delta(parts, is_complete).await;
                    StorageJobResult::Saved(FinishedSave { result, held })
                })
            }
            None => {
                let checkpoint::Saved { version, parts } = checkpoint::save(checkpoints.version());
                let changed = SavedParts { version, parts: bundle_parts(parts) };
                Box::pin(async move {
                    let result = checkpoints.store_checkpoint(changed).await.map(|()| None);
                    StorageJobResult::Saved(FinishedSave { result, held })
                })
            }
        });
    }

    /// Polls the job, and returns its result if it has finished.
    pub fn poll(&mut self) -> Option<StorageJobResult> {
        let result = poll_job(&mut self.job)?;
        if let StorageJobResult::Unchanged(_) | StorageJobResult::Saved(FinishedSave { result: Ok(_), .. }) = result {
            self.deltas_stored = self.deltas_taken;
        }
        Some(result)
    }

    /// Returns the output that can no longer be saved, because the replica has discarded its state.
    pub fn note_reset(&mut self) -> Vec<HeldOutput> {
        if self.load == LoadProgress::Loaded {
            self.load = LoadProgress::Unloaded;
        }
        (self.is_final, self.recovering) = (false, None);
        let waiting = std::mem::take(&mut self.compaction).saves.into_iter().map(HeldOutput::Save);
        self.held.drain(..).chain(waiting).collect()
    }
}

/// Polls a job, and removes it if it has finished.
pub fn poll_job<T>(job: &mut Option<Job<T>>) -> Option<T> {
    let Poll::Ready(result) = job.as_mut()?.as_mut().poll(&mut Context::from_waker(Waker::noop())) else {
        return None;
    };
    *job = None;
    Some(result)
}

/// Merges the journal's parts, of which each writer has one. Every new instance of a shared store
/// loads them, and each part costs it a call.
fn merge_parts(parts: Vec<checkpoint::Part>) -> Vec<BundlePart> {
    if parts.len() < 2 {
        return bundle_parts(parts);
    }
    let chunks = Vec::from_iter(parts.into_iter().map(|part| part.chunk));
    let merged = shared_store::merge(&chunks).expect("the replica has just encoded these chunks");
    vec![BundlePart::of_merged_delta(merged)]
}

pub fn bundle_parts(parts: Vec<checkpoint::Part>) -> Vec<BundlePart> {
    parts.into_iter().map(|checkpoint::Part { key, chunk }| BundlePart { key, chunk }).collect()
}
