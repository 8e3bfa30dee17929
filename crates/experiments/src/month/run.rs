//! The main loop of the `month` experiment, which repeatedly replaces every replica and samples the
//! metrics after each such round.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dayfly_engine::Runtime;

use super::cluster::{MonthCluster, MonthSlot};
use super::storage::MonthStorage;
use super::workload::{POPULAR_PATH, Workload};
use super::{METRICS, Month};

/// Lifetime of a replica. Every replica is replaced once per round of this length.
const LIFETIME_MS: u64 = 600_000;
const ROUNDS_AN_HOUR: u64 = 3_600_000 / LIFETIME_MS;
/// Virtual time to let the cluster run after a step, long enough for a new replica to bootstrap or
/// for a snapshot to be written.
const PAUSE_MS: u64 = 5_000;
/// Index of the replica that loads and saves checkpoints. A replacement replica inherits the index.
const CHECKPOINT_SLOT: MonthSlot = 0;
/// Index of the replica that is measured. Each replacement inherits the index, starts empty and
/// bootstraps from its peers.
const MEASURED_SLOT: MonthSlot = 1;
/// Number of reads per sample. The fastest one is reported as the read time.
const READS: usize = 20;

/// One value for each metric in [`METRICS`], in the same order.
type MonthSample = [f64; METRICS.len()];

pub struct MonthRun<'a> {
    month: &'a Month,
    folds: bool,
    cluster: MonthCluster,
    workload: Workload,
    storage: MonthStorage,
    next_start_ms: u64,
}

impl<'a> MonthRun<'a> {
    pub fn new(month: &'a Month, runtime: &Runtime, folds: bool) -> Self {
        let cluster = MonthCluster::new(runtime.clone(), !month.seed);
        // Each replica writes two batches, one after it starts and one before it stops.
        let batches_an_hour = 2.0 * f64::from(month.replicas) * ROUNDS_AN_HOUR as f64;
        let workload = Workload::new(month.seed, 1.0 / (batches_an_hour * month.rewrite_hours));
        Self { month, folds, next_start_ms: cluster.now_ms(), cluster, workload, storage: MonthStorage::new() }
    }

    pub fn increments(&self) -> u64 {
        self.workload.increments()
    }

    /// Simulates one hour, in which every replica is replaced several times, and returns the
    /// samples. With folding, sizes follow a sawtooth, so a sample is taken after every round of
    /// replacements. Otherwise one is taken in the middle of the hour.
    pub fn hour(&mut self, is_measured: bool) -> anyhow::Result<Vec<MonthSample>> {
        // Bootstrapping dominates the run time, so most new replicas reuse their predecessor's
        // state instead. This matters most without folding: the state then keeps growing, so
        // bootstrapping every replica would make the run time quadratic in the simulated duration.
        let all_are_new = self.folds && (is_measured || self.month.all_newcomers || self.month.orderly);
        let mut samples = Vec::new();
        for round in 0..ROUNDS_AN_HOUR {
            let is_sampled = is_measured && (self.folds || round == ROUNDS_AN_HOUR / 2);
            for slot in 0..self.month.replicas {
                self.replace(slot, all_are_new || (is_sampled && slot == MEASURED_SLOT))?;
            }
            if self.folds || is_sampled {
                self.storage.save(&mut self.cluster, CHECKPOINT_SLOT)?;
            }
            if is_sampled {
                samples.push(self.sample()?);
            }
        }
        Ok(samples)
    }

    /// Replaces the replica in a slot. If `bootstraps` is set, an empty replica takes over and
    /// copies the data. Otherwise the existing instance keeps its state and restarts with a new
    /// writer id.
    fn replace(&mut self, slot: MonthSlot, bootstraps: bool) -> anyhow::Result<()> {
        self.cluster.run_until(self.next_start_ms)?;
        let lease_ms = self.next_start_ms + LIFETIME_MS + PAUSE_MS;
        self.next_start_ms += LIFETIME_MS / u64::from(self.month.replicas);
        if self.cluster.is_occupied(slot) {
            self.workload.write(&mut self.cluster, slot)?;
            if bootstraps {
                self.cluster.stop(slot, self.folds && self.month.orderly)?;
            } else {
                // Restart the instance in place. Its leave message is not published, so peers see
                // the restart as a crash.
                self.cluster.instance(slot).leave()?;
            }
        }
        if !self.cluster.is_occupied(slot) {
            self.cluster.start(slot, self.folds)?;
            if slot == CHECKPOINT_SLOT {
                self.storage.load(&mut self.cluster, slot)?;
            }
        }
        self.cluster.call(slot, |instance| instance.wake(lease_ms))?;
        self.pause()?;
        self.workload.write(&mut self.cluster, slot)?;
        self.pause()
    }

    fn sample(&mut self) -> anyhow::Result<MonthSample> {
        (0..self.month.replicas).try_for_each(|slot| self.workload.check(&mut self.cluster, slot))?;

        let before = self.cluster.snapshot_bytes;
        self.cluster.request(MEASURED_SLOT, "POST", "/v1/snapshot", "")?;
        self.pause()?;
        ensure!(self.cluster.snapshot_bytes > before, "no snapshot was written");

        let (mut read_bytes, mut read_time) = (0, Duration::MAX);
        for _ in 0..READS {
            let began = Instant::now();
            let response = self.cluster.request(MEASURED_SLOT, "GET", POPULAR_PATH, "")?;
            read_time = read_time.min(began.elapsed());
            let context = response.headers.iter().find(|(name, _)| name == "dayfly-context");
            read_bytes = response.body.len() + context.map_or(0, |(_, token)| token.len());
        }

        let status = self.cluster.get(MEASURED_SLOT, "/v1/status")?;
        let number =
            |path| status.pointer(path).and_then(|it| it.as_f64()).with_context(|| format!("no {path} in {status}"));
        Ok([
            number("/store_bytes")?,
            number("/writers")?,
            number("/entries")?,
            number("/repair/received_bytes")?,
            self.storage.spin_bytes() as f64,
            (self.cluster.snapshot_bytes - before) as f64,
            self.storage.parts() as f64,
            read_bytes as f64,
            read_time.as_secs_f64() * 1_000.0,
        ])
    }

    fn pause(&mut self) -> anyhow::Result<()> {
        self.cluster.run_until(self.cluster.now_ms() + PAUSE_MS)
    }
}
