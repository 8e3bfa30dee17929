//! The queue of loads and saves, and the output that waits for them.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use dayfly_common::storage::{BundlePart, KeyValueCheckpoints, LoadedValues, SavedParts};
use dayfly_driver::Disclosure;

use crate::clock::{random, steady};
use crate::message::PlainResponse;
use crate::replica::calls::Call;
use crate::replica::{checkpoint, folding, journal};
use crate::settings::RuntimeSettings;
use crate::store_client::StoreClient;

/// How often the replica may announce that it is still loading.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(200);

pub type SharedCheckpoints = Rc<KeyValueCheckpoints<StoreClient>>;
type StorageJob = Pin<Box<dyn Future<Output = StorageJobResult>>>;

/// Output that waits for a save. The numbers are request ids.
pub enum HeldOutput {
    /// Without a disclosure, the response is sent even if the save fails.
    Response(u32, Option<Disclosure>, PlainResponse),
    Event(u32, String),
    Call(Call),
    /// The response to `/v1/save`.
    Saved(u32),
}

pub enum StorageJobResult {
    Loaded(Result<LoadedValues, String>),
    Reread(Result<LoadedValues, String>),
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
}

impl CheckpointJobs {
    pub fn new(settings: &RuntimeSettings) -> Self {
        let cluster = &settings.shared.cluster;
        let client = if settings.is_on_demand() { StoreClient::default() } else { StoreClient::for_directory(cluster) };
        // Keys must never repeat, even if the replica restarts under the same name.
        let open = || Rc::new(KeyValueCheckpoints::new(client.clone(), cluster, &format!("{:016x}", random())));
        Self { checkpoints: settings.confirm_rules.can_store.then(open), client, ..Self::default() }
    }

    pub fn is_enabled(&self) -> bool {
        self.checkpoints.is_some()
    }

    pub fn blocks_driver(&self) -> bool {
        self.announce_at.is_some() || self.is_final
    }

    pub fn request_load(&mut self) {
        self.announce_at = self.is_enabled().then(|| steady() + ANNOUNCE_EVERY);
    }

    pub fn request_checkpoint(&mut self) {
        self.wants_checkpoint = true;
    }

    pub fn request_final_checkpoint(&mut self) {
        (self.wants_checkpoint, self.is_final) = (true, self.is_loaded);
    }

    pub fn force_save(&mut self, id: u32) {
        self.wants_checkpoint = true;
        self.held.push(HeldOutput::Saved(id));
    }

    /// Returns whether the latest changes must be stored, and nothing delays that.
    pub fn has_changes_due(&self) -> bool {
        let is_wanted = self.wants_delta || self.held.iter().any(|output| !matches!(output, HeldOutput::Saved(_)));
        is_wanted && self.is_loaded && self.delta_job.is_none()
    }

    /// Returns a job that reads the whole store.
    pub fn load(&self, checkpoints: SharedCheckpoints) -> StorageJob {
        Box::pin(async move { StorageJobResult::Loaded(checkpoints.load().await) })
    }

    /// Returns a job that reads what other instances have stored. It uses its own handle, because
    /// compaction may delete whatever was loaded through the shared one.
    pub fn reread(&self, cluster: &str) -> StorageJob {
        let checkpoints = KeyValueCheckpoints::new(self.client.clone(), cluster, "");
        Box::pin(async move { StorageJobResult::Reread(checkpoints.load().await) })
    }

    /// Begins to store the changes as a delta, unless they need a checkpoint. Returns the held
    /// output if there are no changes.
    pub fn begin_delta(&mut self, checkpoints: SharedCheckpoints) -> Vec<HeldOutput> {
        // After a failure, a delta would lack the changes of the failed save.
        let Some(parts) = (!self.is_behind).then(journal::take).flatten() else {
            self.is_behind = true;
            return Vec::new();
        };
        self.wants_delta = false;
        let held = self.held.extract_if(.., |output| !matches!(output, HeldOutput::Saved(_))).collect();
        if parts.is_empty() {
            return held;
        }
        self.delta_job = Some(Box::pin(async move {
            let result = checkpoints.store_delta(bundle_parts(parts)).await;
            StorageJobResult::Saved { result, kind: SaveKind::Delta, held }
        }));
        Vec::new()
    }

    /// Begins a checkpoint if one is due. Poll it before the replica is called again.
    pub fn begin_checkpoint(&mut self, checkpoints: SharedCheckpoints, uses_journal: bool) {
        let is_required = self.is_behind || self.is_final || !uses_journal;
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
        self.job = Some(Box::pin(async move {
            let result = checkpoints.bundle(changed_parts, folding::retired).await.map(drop);
            StorageJobResult::Saved { result, kind, held }
        }));
    }

    /// Polls the jobs, and returns the results of those that have finished.
    pub fn poll_jobs(&mut self) -> Vec<StorageJobResult> {
        let poll = |job: &mut Option<StorageJob>| {
            let Poll::Ready(result) = job.as_mut()?.as_mut().poll(&mut Context::from_waker(Waker::noop())) else {
                return None;
            };
            *job = None;
            Some(result)
        };
        [&mut self.delta_job, &mut self.job].into_iter().filter_map(poll).collect()
    }
}

fn changed_parts(since: u64) -> SavedParts {
    let checkpoint::Saved { version, parts } = checkpoint::save(since);
    SavedParts { version, parts: bundle_parts(parts) }
}

fn bundle_parts(parts: Vec<checkpoint::Part>) -> Vec<BundlePart> {
    parts.into_iter().map(|checkpoint::Part { key, chunk }| BundlePart { key, chunk }).collect()
}
