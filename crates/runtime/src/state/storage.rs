//! The queue of loads and saves, and the output that waits for them.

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
use crate::replica::{checkpoint, folding, journal, shared_store};
use crate::settings::RuntimeSettings;
use crate::state::compaction::CompactionProgress;
use crate::state::siblings::Siblings;
use crate::store_client::StoreClient;

/// How often the replica may announce that it is still loading.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(200);
/// In a shared store, a delta waits this long for a further write, up to `COLLECT_MAX`.
const COLLECT_QUIET: Duration = Duration::from_millis(1);
const COLLECT_MAX: Duration = Duration::from_millis(4);

pub type SharedCheckpoints = Rc<KeyValueCheckpoints<StoreClient>>;
pub type Job<T> = Pin<Box<dyn Future<Output = T>>>;
type StorageJob = Job<StorageJobResult>;

/// Output that waits for a save. The numbers are request ids.
pub enum HeldOutput {
    /// Without a disclosure, the response is sent even if the save fails.
    Response(u32, Option<Disclosure>, PlainResponse),
    Event(u32, String),
    Call(Call),
    /// The response to `/v1/save`.
    Saved(u32),
    /// A step of the compaction of a shared store.
    Step(StepOutput),
    /// The driver's own save in a shared store, which is a delta like any other.
    DriverSave,
}

pub enum StorageJobResult {
    Loaded(Result<LoadedValues, String>),
    Reread(Result<LoadedValues, String>),
    Delta { result: Result<DeltaStamp, String>, held: Vec<HeldOutput> },
    Saved { result: Result<(), String>, kind: SaveKind, held: Vec<HeldOutput> },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SaveKind {
    Delta,
    /// A checkpoint with changes that no delta has. No delta may be stored before it.
    Required,
    /// A checkpoint that only replaces deltas, and runs beside new ones.
    Compaction,
}

/// Stores one delta at a time, so that a crash leaves no gap, and runs one other job beside it.
#[derive(Default)]
pub struct CheckpointJobs {
    pub client: StoreClient,
    /// The reason why the latest save failed.
    pub error: Option<String>,
    /// The time of the next announcement, while a load is pending.
    pub announce_at: Option<Duration>,
    /// `None` if the replica has no store.
    pub checkpoints: Option<SharedCheckpoints>,
    pub delta_job: Option<StorageJob>,
    /// A load, a reread or a checkpoint.
    pub job: Option<StorageJob>,
    /// Output that waits for the next save to begin.
    pub held: Vec<HeldOutput>,
    pub wants_checkpoint: bool,
    /// Whether to store the latest changes although no output waits for them.
    pub wants_delta: bool,
    /// Whether other instances may have stored writes that they could not publish.
    pub wants_reread: bool,
    /// Whether the store may lack changes that the journal no longer has.
    pub is_behind: bool,
    /// Whether the driver waits for a checkpoint.
    pub is_final: bool,
    /// Whether the replica's state includes the stored state. A save before that could delete data.
    pub is_loaded: bool,
    /// Whether other instances use the store too. It is then compacted apart from checkpoints.
    pub is_shared: bool,
    pub compaction: CompactionProgress,
    pub siblings: Siblings,
    /// The writes that the next delta waits to collect.
    collecting: Option<CollectedWrites>,
    /// The number of deltas that were taken from the journal, and that of the latest stored one.
    deltas_taken: u64,
    deltas_stored: u64,
}

struct CollectedWrites {
    first_at: Duration,
    until: Duration,
}

impl CheckpointJobs {
    pub fn new(settings: &RuntimeSettings) -> Self {
        let cluster = &settings.shared.cluster;
        let client = if settings.is_on_demand() { StoreClient::default() } else { StoreClient::for_directory(cluster) };
        // Keys must never repeat, even if the replica restarts under the same name.
        let open = || Rc::new(KeyValueCheckpoints::new(client.clone(), cluster, &format!("{:016x}", random())));
        let checkpoints = settings.confirm_rules.can_store.then(open);
        Self { checkpoints, client, is_shared: settings.shares_store(), ..Self::default() }
    }

    pub fn is_enabled(&self) -> bool {
        self.checkpoints.is_some()
    }

    pub fn blocks_driver(&self) -> bool {
        self.announce_at.is_some() || self.is_final || self.siblings.is_catching_up
    }

    pub fn request_load(&mut self) {
        self.announce_at = self.is_enabled().then(|| steady() + ANNOUNCE_EVERY);
    }

    pub fn request_checkpoint(&mut self) {
        if self.is_shared {
            self.held.push(HeldOutput::DriverSave);
            self.compaction.request_check();
        } else {
            self.wants_checkpoint = true;
        }
    }

    pub fn request_final_checkpoint(&mut self) {
        self.request_checkpoint();
        self.is_final = self.is_loaded;
    }

    /// Notes a client's write, which a shared store gets even if no response waits for that.
    pub fn note_write(&mut self) {
        let (now, earlier) = (steady(), self.collecting.take());
        let first_at = earlier.map_or(now, |it| it.first_at);
        let until = (now + COLLECT_QUIET).min(first_at + COLLECT_MAX);
        (self.wants_delta, self.collecting) = (true, Some(CollectedWrites { first_at, until }));
    }

    /// Returns the number of the delta that will have the present changes.
    pub fn next_delta(&self) -> u64 {
        self.deltas_taken + 1
    }

    pub fn has_stored(&self, delta: u64) -> bool {
        delta <= self.deltas_stored
    }

    /// Records that the latest delta is stored.
    pub fn note_stored(&mut self) {
        self.deltas_stored = self.deltas_taken;
    }

    /// Returns the time of the next timer.
    pub fn due(&self) -> Option<Duration> {
        [self.announce_at, self.collecting.as_ref().map(|it| it.until), self.siblings.due()].into_iter().flatten().min()
    }

    /// Ends the waits for further writes, once their time is over.
    pub fn expire(&mut self) {
        self.collecting.take_if(|it| it.until <= steady());
        self.siblings.turns.collects_until.take_if(|at| *at <= steady());
    }

    pub fn force_save(&mut self, id: u32) {
        self.wants_checkpoint |= !self.is_shared;
        self.held.push(HeldOutput::Saved(id));
    }

    /// Returns whether a delta releases this output, or only a checkpoint does.
    fn follows_delta(is_shared: bool, output: &HeldOutput) -> bool {
        is_shared || !matches!(output, HeldOutput::Saved(_))
    }

    /// Returns whether the latest changes must be stored, and nothing delays that.
    pub fn has_changes_due(&self) -> bool {
        let is_wanted = self.wants_delta || self.held.iter().any(|it| Self::follows_delta(self.is_shared, it));
        is_wanted && self.is_loaded && self.delta_job.is_none() && self.collecting.is_none()
    }

    /// Returns a job that reads the whole store.
    pub fn load(&self, checkpoints: SharedCheckpoints) -> StorageJob {
        Box::pin(async move { StorageJobResult::Loaded(checkpoints.load().await) })
    }

    /// Returns a job that reads what other instances have stored.
    pub fn reread(&self, checkpoints: SharedCheckpoints) -> StorageJob {
        Box::pin(async move { StorageJobResult::Reread(checkpoints.load_new().await) })
    }

    /// Returns a job that reads what other instances have stored since the broker failed.
    pub fn read_missed(&self, checkpoints: SharedCheckpoints) -> StorageJob {
        let received = self.siblings.received.clone();
        Box::pin(async move { StorageJobResult::Reread(checkpoints.load_missed(&received).await) })
    }

    /// Begins to store the changes as a delta, unless they need a checkpoint. Returns the held
    /// output if there are no changes.
    pub fn begin_delta(&mut self, checkpoints: SharedCheckpoints, is_complete: bool) -> Vec<HeldOutput> {
        // After a failure, a delta would lack the changes of the failed save.
        let Some(parts) = (!self.is_behind).then(journal::take).flatten() else {
            self.is_behind = true;
            return Vec::new();
        };
        self.wants_delta = false;
        let held = self.held.extract_if(.., |it| Self::follows_delta(self.is_shared, it)).collect();
        self.deltas_taken += 1;
        if parts.is_empty() {
            self.note_stored();
            return held;
        }
        let parts = if self.is_shared { merge_parts(parts) } else { bundle_parts(parts) };
        self.delta_job = Some(Box::pin(async move {
            StorageJobResult::Delta { result: checkpoints.store_delta(parts, is_complete).await, held }
        }));
        Vec::new()
    }

    /// Begins a checkpoint if one is due. Poll it before the replica is called again.
    pub fn begin_checkpoint(&mut self, checkpoints: SharedCheckpoints, uses_journal: bool) {
        let is_required = self.is_behind || (self.is_final && !self.is_shared) || !uses_journal;
        let is_due = self.wants_checkpoint || is_required && self.has_changes_due();
        if !is_due || !self.is_loaded || is_required && self.delta_job.is_some() {
            return;
        }
        if is_required {
            drop(uses_journal.then(journal::take));
            (self.is_behind, self.wants_delta) = (true, false);
        }
        self.wants_checkpoint = false;
        let held = self.held.extract_if(.., |output| is_required || matches!(output, HeldOutput::Saved(_))).collect();
        let kind = if is_required { SaveKind::Required } else { SaveKind::Compaction };
        let is_shared = self.is_shared;
        self.job = Some(Box::pin(async move {
            let result = match is_shared {
                true => checkpoints.store_changes(changed_parts).await,
                false => checkpoints.bundle(changed_parts, folding::retired).await.map(drop),
            };
            StorageJobResult::Saved { result, kind, held }
        }));
    }

    /// Polls the jobs, and returns the results of those that have finished.
    pub fn poll_jobs(&mut self) -> Vec<StorageJobResult> {
        [&mut self.delta_job, &mut self.job].into_iter().filter_map(poll_job).collect()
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

fn changed_parts(since: u64) -> SavedParts {
    let checkpoint::Saved { version, parts } = checkpoint::save(since);
    SavedParts { version, parts: bundle_parts(parts) }
}

/// Merges the journal's parts, of which each writer has one. Every new instance loads them, and
/// each part costs it a call.
fn merge_parts(parts: Vec<checkpoint::Part>) -> Vec<BundlePart> {
    let chunks = Vec::from_iter(parts.iter().map(|part| part.chunk.clone()));
    match (chunks.len() > 1).then(|| shared_store::merge(&chunks)) {
        Some(Ok(chunk)) => vec![BundlePart::of_merged_delta(chunk)],
        None | Some(Err(_)) => bundle_parts(parts),
    }
}

pub fn bundle_parts(parts: Vec<checkpoint::Part>) -> Vec<BundlePart> {
    parts.into_iter().map(|checkpoint::Part { key, chunk }| BundlePart { key, chunk }).collect()
}
