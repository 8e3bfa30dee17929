//! Defines the benchmark's cases (cluster size and broadcast mode) and how long each one runs.

use std::time::Duration;

/// How a write is broadcast to the other replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Each replica publishes its frames to all others.
    Direct,
    /// Each replica sends its deltas to the combiner, which joins and broadcasts them periodically.
    Combined {
        /// The combiner's interval in milliseconds (`config.combine-ms`).
        gather_ms: u32,
    },
}

/// The modes to compare: direct, combined at the default interval, and combined at a short one.
pub const WAYS: [Way; 3] = [Way::Direct, Way::Combined { gather_ms: 100 }, Way::Combined { gather_ms: 20 }];

impl Way {
    /// Returns the values of `config.combine-above` and `config.combine-ms` that force this mode.
    pub fn settings(self) -> (u32, u32) {
        match self {
            Self::Direct => (u32::MAX, 100),
            Self::Combined { gather_ms } => (0, gather_ms),
        }
    }

    /// Returns the column label for the results table.
    pub fn shown(self) -> String {
        match self {
            Self::Direct => "direct".to_owned(),
            Self::Combined { gather_ms } => format!("comb {gather_ms}"),
        }
    }
}

/// A cluster configuration to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Case {
    /// The number of replicas.
    pub replicas: usize,
    /// The broadcast mode that all replicas use.
    pub way: Way,
}

impl Case {
    /// Returns the name that the command-line filter is matched against.
    pub fn name(self) -> String {
        match self.way {
            Way::Direct => format!("dissemination/direct/{}", self.replicas),
            Way::Combined { gather_ms } => format!("dissemination/combined-{gather_ms}-ms/{}", self.replicas),
        }
    }
}

/// Sample counts and time limits for each case.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    /// Maximum number of writes in the latency phase.
    pub writes_max: usize,
    /// Time after which the latency phase starts no more writes.
    pub latency: Duration,
    /// Number of isolated writes for which broker traffic is counted.
    pub spaced: usize,
    /// Duration of the load phase, excluding its warm-up.
    pub load: Duration,
    /// Maximum time to wait for the cluster to become idle after the load phase.
    pub rest_max: Duration,
}

impl Extent {
    /// Limits for a full run, which measures nine cases in under six minutes.
    pub const FULL: Self = Self {
        writes_max: 200,
        latency: Duration::from_secs(10),
        spaced: 4,
        load: Duration::from_secs(5),
        rest_max: Duration::from_secs(8),
    };
    /// Limits for `--quick`, a smoke test that measures six cases in under a minute.
    pub const QUICK: Self = Self {
        writes_max: 30,
        latency: Duration::from_millis(1_500),
        spaced: 1,
        load: Duration::from_millis(1_500),
        rest_max: Duration::from_secs(2),
    };
}
