//! The queue of loads and saves, and the output that waits for them.

use std::mem::take;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use dayfly_common::settings::table;
use dayfly_common::storage::{BundlePart, KeyValueCheckpoints, LoadedValues, SavedParts};
use dayfly_driver::Disclosure;

use crate::clock::{random, steady};
use crate::message::PlainResponse;
use crate::replica::calls::Call;
use crate::replica::{checkpoint, folding, journal};
use crate::settings::ComponentSettings;
use crate::store_client::StoreClient;

/// How often the replica may announce that it is still loading.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(200);

pub type SharedCheckpoints = Rc<KeyValueCheckpoints<StoreClient>>;
type StorageJob = Pin<Box<dyn Future<Output = StorageJobResult>>>;

/// Output that waits for a save. The numbers are request ids.
pub enum HeldOutput {
    Response(u32, Disclosure, PlainResponse),
    Event(u32, String),
    Call(Call),
    /// The response to `/v1/save`.
    Saved(u32),
}

pub enum StorageJobResult {
    Loaded(Result<LoadedValues, String>),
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
    /// `None` without the setting `data`.
    pub checkpoints: Option<SharedCheckpoints>,
    pub job: Option<StorageJob>,
    /// Output that waits for the next save to begin.
    pub held: Vec<HeldOutput>,
    pub wants_checkpoint: bool,
    /// Whether the driver waits for a checkpoint.
    pub is_final: bool,
    /// Whether the replica's state includes the stored state. A save before that could delete data.
    pub is_loaded: bool,
}

impl CheckpointJobs {
    pub fn new(ComponentSettings { values, shared, .. }: &ComponentSettings) -> Self {
        let client = StoreClient::new(&shared.cluster);
        // Keys must never repeat, even if the replica restarts under the same name.
        let open = || Rc::new(KeyValueCheckpoints::new(client.clone(), &shared.cluster, &format!("{:016x}", random())));
        Self { checkpoints: values.is_given(&table::DATA).then(open), client, ..Self::default() }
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

    /// Returns the next job. It must be polled before the replica is called again.
    pub fn next_job(&mut self, checkpoints: SharedCheckpoints, uses_journal: bool) -> Option<StorageJob> {
        if self.announce_at.is_some() {
            return Some(Box::pin(async move { StorageJobResult::Loaded(checkpoints.load().await) }));
        }
        if !self.is_loaded || !self.wants_checkpoint && self.held.is_empty() {
            return None;
        }
        // After a failure, a delta would lack the changes of the failed save.
        let allows_delta = !take(&mut self.wants_checkpoint) && self.error.is_none() && !checkpoints.has_many_writes();
        let delta = uses_journal.then(journal::take).flatten().filter(|_| allows_delta);
        let (is_checkpoint, held) = (delta.is_none(), take(&mut self.held));
        Some(Box::pin(async move {
            let result = match delta {
                Some(parts) if parts.is_empty() => Ok(()),
                Some(parts) => checkpoints.store_delta(bundle_parts(parts)).await,
                None => checkpoints.bundle(changed_parts, folding::retired).await.map(drop),
            };
            StorageJobResult::Saved { result, is_checkpoint, held }
        }))
    }
}

fn changed_parts(since: u64) -> SavedParts {
    let checkpoint::Saved { version, parts } = checkpoint::save(since);
    SavedParts { version, parts: bundle_parts(parts) }
}

fn bundle_parts(parts: Vec<checkpoint::Part>) -> Vec<BundlePart> {
    parts.into_iter().map(|checkpoint::Part { key, chunk }| BundlePart { key, chunk }).collect()
}
