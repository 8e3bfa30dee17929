//! The queue of loads and saves, and the output that waits for them.

use std::mem::take;
use std::pin::Pin;
use std::rc::Rc;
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
    Unchanged,
    Saved { result: Result<(), String>, is_checkpoint: bool, held: Vec<HeldOutput> },
}

/// Runs one load or save at a time, so that deltas are stored in order.
#[derive(Default)]
pub struct CheckpointJobs {
    pub client: StoreClient,
    /// The reason why the latest save failed.
    pub error: Option<String>,
    /// The time of the next announcement, while a load is pending.
    pub announce_at: Option<Duration>,
    /// `None` if the replica has no store.
    pub checkpoints: Option<SharedCheckpoints>,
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

    /// Returns whether a save would begin now.
    pub fn is_save_due(&self) -> bool {
        self.job.is_none() && self.is_loaded && (self.wants_checkpoint || self.wants_delta || !self.held.is_empty())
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

    /// Returns a job that stores the changes. It must be polled before the replica is called again.
    /// Also returns the held output that shows only stored state.
    pub fn save(&mut self, checkpoints: SharedCheckpoints, uses_journal: bool) -> (StorageJob, Vec<HeldOutput>) {
        // After a failure, a delta would lack the changes of the failed save.
        let delta = uses_journal.then(journal::take).flatten().filter(|_| !self.is_behind);
        (self.is_behind, self.wants_delta) = (delta.as_ref().is_none_or(|parts| !parts.is_empty()), false);
        let is_stored = |output: &mut HeldOutput| !self.is_behind && !matches!(output, HeldOutput::Saved(_));
        let mut held = take(&mut self.held);
        let released = held.extract_if(.., is_stored).collect();
        let wants_checkpoint = take(&mut self.wants_checkpoint);
        let delta = delta.filter(|_| !wants_checkpoint);
        let job = Box::pin(async move {
            let is_checkpoint = delta.is_none();
            let result = match delta {
                Some(parts) if parts.is_empty() => return StorageJobResult::Unchanged,
                Some(parts) => checkpoints.store_delta(bundle_parts(parts)).await,
                None => checkpoints.bundle(changed_parts, folding::retired).await.map(drop),
            };
            StorageJobResult::Saved { result, is_checkpoint, held }
        });
        (job, released)
    }
}

fn changed_parts(since: u64) -> SavedParts {
    let checkpoint::Saved { version, parts } = checkpoint::save(since);
    SavedParts { version, parts: bundle_parts(parts) }
}

fn bundle_parts(parts: Vec<checkpoint::Part>) -> Vec<BundlePart> {
    parts.into_iter().map(|checkpoint::Part { key, chunk }| BundlePart { key, chunk }).collect()
}
