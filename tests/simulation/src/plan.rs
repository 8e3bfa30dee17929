//! The parameters of a run. They are derived from the seed, so that seeds differ in workload and
//! fault mix as well as in their random choices.

use std::ops::Range;

use dayfly_bucket_log::{LogLimits, StoreKind};
use dayfly_core::config::Config;

use crate::rng::SimRng;

/// The smallest allowed size of the broker log, in bytes.
const LOG_BYTES: u64 = 16 << 20;

/// The workload, fault rates and configuration of a run. Probabilities are in thousandths, and
/// times in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimPlan {
    /// The time at which the run starts, in Unix milliseconds.
    pub start_ms: u64,
    /// Number of replicas at the start, including the one that creates the database.
    pub initial_nodes: usize,
    /// Maximum number of replicas alive at once.
    pub nodes_max: usize,
    /// Duration of the phase with random requests and faults.
    pub fault_phase_ms: u64,
    /// Mean interval between client requests.
    pub request_ms: u64,
    /// Whether clients delete keys and remove map fields.
    pub deletes: bool,
    /// Whether clients mostly write counters. This exercises the compact encoding that counters get
    /// in the combiner's broadcasts.
    pub counts: bool,
    /// Mean interval between platform actions, such as starting or freezing a node.
    pub platform_ms: u64,
    /// Whether all replicas are occasionally killed at once. Requires the broker log.
    pub has_outages: bool,
    /// Whether large dummy messages are appended to the broker log, so that replicas write
    /// snapshots.
    pub pads_log: bool,
    /// Whether replicas are killed or shut down.
    pub kills: bool,
    /// Whether replicas are frozen.
    pub freezes: bool,
    /// Whether some freezes last longer than the cluster waits for a silent replica, which makes
    /// the frozen replica discard its state.
    pub long_sleeps: bool,
    /// Whether replicas' clocks jump within the allowed skew.
    pub jumps: bool,
    /// Whether replicas save checkpoints, and new replicas load them.
    pub checkpoints: bool,
    /// The time that a frame takes to reach a queue. A publish outcome takes at least its start.
    pub latency_ms: Range<u64>,
    /// Probability that a frame is lost on the way to one inbox.
    pub loss: u64,
    /// Probability that a frame is delivered twice.
    pub duplication: u64,
    /// Probability that a frame is delayed.
    pub lateness: u64,
    /// Maximum extra delay of a delayed frame.
    pub late_ms: u64,
    /// Probability that a publish fails.
    pub failure: u64,
    /// Maximum delay before a host publishes the next frame.
    pub publish_ms: u64,
    /// Maximum delay before the broker reports the outcome of a publish.
    pub confirm_ms: u64,
    /// Capacity of each inbox, in bytes.
    pub inbox_bytes: usize,
    /// The length of each awake period.
    pub awake_ms: u64,
    /// Maximum number of frames per call to `receive`.
    pub batch: u64,
    /// Maximum delay before a host polls its inbox.
    pub poll_ms: u64,
    /// Whether folding is enabled. The reference model tracks every dot and cannot represent this,
    /// so such runs are not checked against it.
    pub folds: bool,
    /// Whether the broker provides the guarantees that bounded counters need: it keeps each
    /// sender's frames in order, and confirms a frame only once it is in every inbox. Hosts then
    /// also report each reconnection.
    pub is_broker_ordered: bool,
    /// Whether shares can be delayed and lost like other frames, instead of being queued at once.
    pub transmits_shares: bool,
    /// Whether each node's effects are checked by its `ContractChecker`.
    pub checks_contract: bool,
    /// Whether every request accepts incomplete data, so that writes also race with a bootstrap.
    pub accepts_incomplete: bool,
    /// The number of dots at a replica above which the run fails, if it has such a limit.
    pub dots_max: Option<u64>,
    /// The configuration shared by all replicas.
    pub config: Config,
    /// Interval at which each replica sends its deltas directly to a few peers (its neighbours).
    /// `None` if replicas broadcast instead.
    pub overlay_ms: Option<u32>,
    /// Set if a bucket takes the place of the broker.
    pub bucket: Option<BucketPlan>,
}

/// How the hosts use the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketPlan {
    /// The sizes at which the log is compacted.
    pub limits: LogLimits,
    /// The longest interval at which each host reads the log, as for a watch.
    pub poll_ms: Option<u64>,
    /// Whether no upload of the whole state ever finishes.
    pub loses_snapshots: bool,
    /// What the hosts take the store for. A home returns its head to a writer that has lost.
    pub store: StoreKind,
}

impl SimPlan {
    /// Derives a random plan from `seed`.
    pub fn draw(seed: u64) -> Self {
        let mut rng = SimRng::new(seed, "plan");
        let mut pick = |choices: &[u64]| choices[rng.below(choices.len() as u64) as usize];
        let mut config = Config::with_defaults("simulated");
        config.retention_ms = pick(&[5_000, 20_000, 60_000]);
        config.skew_ms = pick(&[0, 100, 2_000]);
        config.burst_ms = pick(&[0, 5, 50, 200]) as u32;
        config.frame_bytes = pick(&[4_096, 4_096, 16_384]) as u32;
        config.repair_bytes = config.frame_bytes * pick(&[1, 3, 16]) as u32;
        config.bootstrap_ms = pick(&[200, 600, 1_500]) as u32;
        let mut plan = Self {
            initial_nodes: pick(&[1, 2, 3, 5]) as usize,
            nodes_max: pick(&[3, 5, 8]) as usize,
            fault_phase_ms: pick(&[5_000, 15_000, 30_000]),
            request_ms: pick(&[20, 60, 200]),
            deletes: pick(&[0, 1]) == 1,
            platform_ms: pick(&[300, 1_000, 3_000]),
            kills: pick(&[0, 1, 1]) == 1,
            freezes: pick(&[0, 1, 1]) == 1,
            long_sleeps: pick(&[0, 0, 1]) == 1,
            jumps: pick(&[0, 1]) == 1,
            checkpoints: pick(&[0, 0, 1]) == 1,
            loss: pick(&[0, 0, 20, 100, 300]),
            duplication: pick(&[0, 50, 300]),
            lateness: pick(&[0, 100, 500]),
            late_ms: pick(&[50, 500, 3_000]),
            failure: pick(&[0, 0, 50, 300]),
            publish_ms: pick(&[0, 1, 20]),
            confirm_ms: pick(&[5, 50, 1_000]),
            inbox_bytes: pick(&[8_192, 1 << 20, 1 << 20]) as usize,
            awake_ms: pick(&[1_000, 5_000, 60_000]),
            batch: pick(&[1, 4, 300]),
            config,
            ..Self::fault_free()
        };
        // Draw the remaining parameters last. Drawing them earlier would change the values that
        // existing seeds produce for the parameters above.
        if pick(&[0, 0, 1]) == 1 {
            plan.config.combine_above = pick(&[0, 1, 2, 3]) as u32;
            plan.config.combine_ms = pick(&[20, 50, 200]) as u32;
        }
        if pick(&[0, 0, 1]) == 1 {
            plan.config.log_bytes = LOG_BYTES;
            plan.has_outages = plan.kills && pick(&[0, 1]) == 1;
            plan.pads_log = pick(&[0, 1]) == 1;
        }
        let overlay_ms = pick(&[0, 0, 0, 20, 100, 300]) as u32;
        // Frames that replicas send directly to a few peers never enter the broker log, so enable
        // that mode only in runs without a log.
        plan.overlay_ms = (overlay_ms > 0 && plan.config.log_bytes == 0).then_some(overlay_ms);
        if pick(&[0, 0, 0, 1]) == 1 {
            // Simulate an overloaded machine, whose hosts poll rarely and receive large batches.
            (plan.poll_ms, plan.batch) = (200, 300);
        }
        plan.counts = plan.combines() && pick(&[0, 1, 1]) == 1;
        plan
    }

    /// Returns a plan without faults, in which replicas stay awake.
    pub fn fault_free() -> Self {
        Self {
            // September 2026.
            start_ms: 1_790_000_000_000,
            initial_nodes: 1,
            nodes_max: 64,
            fault_phase_ms: 0,
            request_ms: 1_000,
            deletes: false,
            counts: false,
            platform_ms: 1_000,
            has_outages: false,
            pads_log: false,
            kills: false,
            freezes: false,
            long_sleeps: false,
            jumps: false,
            checkpoints: false,
            latency_ms: 1..4,
            loss: 0,
            duplication: 0,
            lateness: 0,
            late_ms: 0,
            failure: 0,
            publish_ms: 0,
            confirm_ms: 2,
            inbox_bytes: 64 << 20,
            awake_ms: 3_600_000,
            batch: 300,
            poll_ms: 3,
            config: Config::with_defaults("simulated"),
            overlay_ms: None,
            bucket: None,
            folds: false,
            is_broker_ordered: false,
            transmits_shares: false,
            checks_contract: false,
            accepts_incomplete: true,
            dots_max: None,
        }
    }

    /// Replaces the broker by a bucket, whose log is compacted after every few writes.
    pub fn use_bucket(&mut self, rng: &mut SimRng) {
        let mut pick = |choices: &[u64]| choices[rng.below(choices.len() as u64) as usize];
        let limits = LogLimits { head_bytes: pick(&[300, 1_000, 4_000]), segments: pick(&[1, 4]) as usize };
        (self.failure, self.lateness, self.late_ms) = (pick(&[0, 30, 100]), pick(&[0, 50]), 400);
        self.latency_ms = 1..pick(&[4, 30]);
        let poll_ms = Some(1_000.max(self.awake_ms / 30));
        self.bucket = Some(BucketPlan { limits, poll_ms, loses_snapshots: false, store: StoreKind::Bucket });
        (self.loss, self.config.log_bytes) = (0, 0);
    }

    /// Makes the bucket a home, whose hosts get turns, and write and load snapshots in pieces.
    pub fn use_home(&mut self) {
        self.bucket.iter_mut().for_each(|bucket| bucket.store = StoreKind::SharedHome);
    }

    /// In a third of the runs, lets no upload of the whole state to the bucket finish.
    pub fn may_lose_snapshots(&mut self, rng: &mut SimRng) {
        let loses_snapshots = rng.below(3) == 2;
        self.bucket.iter_mut().for_each(|bucket| bucket.loses_snapshots = loses_snapshots);
    }

    /// Returns whether the cluster can grow large enough to send its deltas through a combiner.
    pub fn combines(&self) -> bool {
        (self.config.combine_above as usize) < self.nodes_max
    }

    /// Disables all further faults. Clocks keep their current offsets.
    pub fn disable_faults(&mut self) {
        self.kills = false;
        self.has_outages = false;
        self.pads_log = false;
        self.freezes = false;
        self.jumps = false;
        self.loss = 0;
        self.duplication = 0;
        self.lateness = 0;
        self.failure = 0;
        self.confirm_ms = self.confirm_ms.min(20);
    }
}
