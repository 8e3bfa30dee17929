//! Defines the benchmark's cases (cluster size and broadcast mode) and how long each one runs.

use std::time::Duration;

/// How a write is broadcast to the other replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisseminationMode {
    /// Each replica publishes its frames to all others.
    Direct,
    /// Each replica sends its deltas to the combiner.
    Combined {
        /// The interval between broadcasts of the joined deltas, in milliseconds
        /// (`config.combine-ms`).
        interval_ms: u32,
    },
}

/// The modes to compare: each replica broadcasts its own deltas, or one replica merges and
/// broadcasts them all, at the default interval or at a short one.
pub const MODES: [DisseminationMode; 3] = [
    DisseminationMode::Direct,
    DisseminationMode::Combined { interval_ms: 100 },
    DisseminationMode::Combined { interval_ms: 20 },
];

impl DisseminationMode {
    /// Returns the values of `config.combine-above` and `config.combine-ms` that force this mode.
    pub fn settings(self) -> (u32, u32) {
        match self {
            Self::Direct => (u32::MAX, 100),
            Self::Combined { interval_ms } => (0, interval_ms),
        }
    }

    /// Returns the column label for the results table.
    pub fn label(self) -> String {
        match self {
            Self::Direct => "direct".to_owned(),
            Self::Combined { interval_ms } => format!("comb {interval_ms}"),
        }
    }
}

/// A cluster configuration to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DisseminationCase {
    /// The number of replicas.
    pub replicas: usize,
    /// The broadcast mode that all replicas use.
    pub mode: DisseminationMode,
}

impl DisseminationCase {
    /// Returns the name that the command-line filter is matched against.
    pub fn name(self) -> String {
        match self.mode {
            DisseminationMode::Direct => format!("dissemination/direct/{}", self.replicas),
            DisseminationMode::Combined { interval_ms } => {
                format!("dissemination/combined-{interval_ms}-ms/{}", self.replicas)
            }
        }
    }
}

/// Sample counts and time limits for each case.
#[derive(Clone, Copy, Debug)]
pub struct CaseLimits {
    /// Maximum number of writes in the latency phase.
    pub max_writes: usize,
    /// Time after which the latency phase starts no more writes.
    pub latency: Duration,
    /// Number of isolated writes for which broker traffic is counted.
    pub isolated_writes: usize,
    /// Duration of the load phase, excluding its warm-up.
    pub load: Duration,
    /// Maximum time to wait for the cluster to become idle after the load phase.
    pub idle_timeout: Duration,
}

impl CaseLimits {
    /// Limits for a full run, which measures nine cases in under six minutes.
    pub const FULL: Self = Self {
        max_writes: 200,
        latency: Duration::from_secs(10),
        isolated_writes: 4,
        load: Duration::from_secs(5),
        idle_timeout: Duration::from_secs(8),
    };
    /// Limits for `--quick`, a smoke test that measures six cases in under a minute.
    pub const QUICK: Self = Self {
        max_writes: 30,
        latency: Duration::from_millis(1_500),
        isolated_writes: 1,
        load: Duration::from_millis(1_500),
        idle_timeout: Duration::from_secs(2),
    };
}
