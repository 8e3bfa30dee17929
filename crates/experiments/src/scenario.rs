//! The TOML format of experiment scenarios, with defaults. The `check` module validates scenarios.

mod check;
mod clients;
mod overlay;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

pub use self::check::within;
pub use self::clients::{
    AdvertisementSource, ArrivalPattern, Campaign, ClientGroup, ClientPlacement, ClientWorkload, RequestTemplate,
    Retwis,
};
pub use self::overlay::{ScenarioOverlay, Topology};
use super::published::{self, PublishedResult};
use crate::InvalidExperimentInput;

/// Defines a scenario table as a struct whose fields each have a default and, optionally, a valid
/// range.
macro_rules! part {
    ($(#[$about:meta])* $part:ident {
        $($(#[$doc:meta])* $field:ident: $type:ty = $default:expr $(, $bounds:expr)?;)*
    }) => {
        $(#[$about])*
        #[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
        #[serde(deny_unknown_fields, default)]
        pub struct $part {
            $($(#[$doc])* pub $field: $type,)*
        }

        impl Default for $part {
            fn default() -> Self {
                Self { $($field: $default,)* }
            }
        }

        impl $part {
            fn check_bounds(&self, name: &str) -> Result<(), String> {
                $($(within(&format!("{name}.{}", stringify!($field)), self.$field, $bounds)?;)?)*
                Ok(())
            }
        }
    };
}

/// The valid range of latencies. A run advances in steps of the smallest latency, so smaller values
/// would make it very slow.
const LATENCY_MS: RangeInclusive<f64> = 0.05..=10_000.0;

/// The description of an experiment. Only `title`, `seconds` and `places` are required, and unknown
/// fields are rejected.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct ExperimentScenario {
    /// A one-line description of the scenario.
    pub title: String,
    /// The scenario's purpose, and which parameters were chosen here instead of taken from a paper.
    #[serde(default)]
    pub about: String,
    /// The seed from which all randomness is derived.
    #[serde(default = "one")]
    pub seed: u64,
    /// Time for replicas to discover each other before measurement begins, in seconds.
    #[serde(default)]
    pub warmup_s: f64,
    /// How long clients are active, in seconds. Measurement starts with this phase.
    pub seconds: f64,
    /// How long the cluster keeps running after the clients stop, in seconds. This phase is
    /// measured too.
    #[serde(default)]
    pub settle_s: f64,
    pub places: Vec<ScenarioLocation>,
    #[serde(default)]
    pub replica: ReplicaPart,
    /// The name of the gossip topology in `overlays` to use, or `None` if replicas broadcast to all
    /// peers.
    pub overlay: Option<String>,
    /// The overlay topologies that the scenario can run with, by name.
    #[serde(default)]
    pub overlays: BTreeMap<String, ScenarioOverlay>,
    #[serde(default)]
    pub network: Network,
    #[serde(default)]
    pub broker: BrokerPart,
    /// The simulated platform that starts, freezes and kills replicas.
    #[serde(default)]
    pub platform: Platform,
    #[serde(default)]
    pub clients: Vec<ClientGroup>,
    #[serde(default)]
    pub outages: Vec<ScenarioOutage>,
    #[serde(default)]
    pub measure: Measure,
    /// References to results in `crates/experiments/published` to compare with, each of the form
    /// `TABLE: WORKLOAD [OVERLAY [ALGORITHM]]`.
    #[serde(default)]
    pub published_from: Vec<String>,
    /// Additional published results to compare with, defined in the scenario itself.
    #[serde(default)]
    pub published: Vec<PublishedResult>,
}

#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct ScenarioLocation {
    /// The region name: 1 to 32 characters from `a-z`, `0-9` and `-`.
    pub region: String,
    /// The zone name, with the same syntax as the region name.
    #[serde(default = "zone_a")]
    pub zone: String,
    pub replicas: u32,
    /// Bandwidth per replica and direction in Mbit/s. Defaults to `network.replica_mbit`.
    pub mbit: Option<f64>,
    /// Start time of the first replica in this location, in seconds since the run began.
    #[serde(default)]
    pub start_s: f64,
    /// The period over which the replicas' start times are evenly spread, in seconds.
    #[serde(default)]
    pub spread_s: f64,
}

part! {
    /// The configuration of every replica (see `wit/lifecycle.wit`) and its simulated CPU speed.
    ReplicaPart {
        /// Target size of a message between replicas, in KiB.
        frame_kib: u32 = 64, 4.0..=1_024.0;
        /// How long the cluster remembers a frozen or dead replica and keeps its broker queue, in
        /// seconds.
        retention_s: f64 = 7_200.0, 1.0..=604_800.0;
        /// The clock skew that replicas tolerate, in milliseconds. Simulated clocks have no skew.
        skew_ms: u64 = 2_000, 0.0..=60_000.0;
        /// How long writes are collected before they are sent as one message, in milliseconds.
        burst_ms: u32 = 5, 0.0..=1_000.0;
        /// Maximum amount of data fetched by one repair request, in KiB.
        repair_kib: u32 = 256;
        /// How long a new replica waits for a bootstrap response, in milliseconds. The cluster's
        /// first replica does not bootstrap.
        bootstrap_ms: u32 = 1_000, 1.0..=60_000.0;
        /// Size limit of each replica's in-memory data, in MiB.
        store_mib: u64 = 64, 1.0..=1_024.0;
        /// When more than this many replicas are awake, they send their deltas to the combiner.
        combine_above: u32 = 32, 0.0..=100_000.0;
        /// How long the combiner collects deltas before sending them, in milliseconds.
        combine_ms: u32 = 100, 1.0..=60_000.0;
        /// Size limit of the log in which the broker retains broadcasts for replay, in MiB. 0
        /// disables the log.
        log_mib: u64 = 0;
        /// The awake period of a long-running replica, in seconds. It is renewed after half this
        /// time.
        lease_s: f64 = 60.0, 1.0..=3_600.0;
        /// Memory limit per instance, in MiB. Defaults to four times `store_mib`.
        memory_mib: Option<u64> = None;
        /// Virtual time taken by each component call, in microseconds.
        call_us: u64 = 5, 0.0..=1_000_000.0;
        /// Additional simulated CPU time per KiB of messages sent or received, in microseconds. The
        /// default models counters with a thousand writers each. Messages with fewer, larger
        /// entries take less time.
        kib_us: u64 = 70, 0.0..=1_000_000.0;
    }
}

part! {
    /// Network settings. A message's delay is the sum of latency, jitter and queueing for
    /// bandwidth.
    Network {
        /// One-way latency within a zone, in milliseconds.
        same_zone_ms: f64 = 0.25, LATENCY_MS;
        /// One-way latency between zones of a region, in milliseconds.
        same_region_ms: f64 = 0.75, LATENCY_MS;
        /// One-way latency between regions that are not listed in `pairs`, in milliseconds.
        other_region_ms: f64 = 40.0, LATENCY_MS;
        /// Latencies between specific pairs of regions.
        pairs: Vec<RegionPair> = Vec::new();
        /// Maximum random extra latency, as a fraction of the base latency. Messages on one
        /// connection stay in order.
        jitter: f64 = 0.1, 0.0..=10.0;
        /// Bandwidth per replica and direction, in Mbit/s.
        replica_mbit: f64 = 600.0, 0.001..=1_000_000.0;
        /// Bandwidth of the broker per direction, in Mbit/s.
        broker_mbit: f64 = 10_000.0, 0.001..=1_000_000.0;
    }
}

#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct RegionPair {
    pub between: [String; 2],
    /// One-way latency between the two regions, in milliseconds.
    pub ms: f64,
}

part! {
    /// The broker's location, queue limits and fault rates.
    BrokerPart {
        /// The broker's region. Defaults to the region of the first entry in `places`.
        region: Option<String> = None;
        /// The broker's zone. Defaults to the zone of the first entry in `places`.
        zone: Option<String> = None;
        /// Capacity of each replica's queue on the broker, in KiB. A full queue drops its oldest
        /// message.
        inbox_kib: u64 = 16 << 10, 1.0..=16_777_216.0;
        /// Capacity of the shared queue for requests that any one replica may serve, in KiB.
        /// Publishing to a full queue fails.
        anyone_kib: u64 = 4 << 10, 1.0..=16_777_216.0;
        /// Capacity of the `combiner` queue, in KiB. Publishing to a full queue fails.
        combiner_kib: u64 = 64 << 10, 1.0..=16_777_216.0;
        /// Maximum number of unacknowledged messages per consumer.
        prefetch: u32 = 4_096, 1.0..=65_535.0;
        /// Maximum number of unacknowledged messages per consumer of the shared `anyone` queue,
        /// whose requests any one replica may serve.
        anyone_prefetch: u32 = 16, 1.0..=65_535.0;
        /// The probability that a message is lost, drawn separately for each destination queue.
        loss: f64 = 0.0, 0.0..=1.0;
        /// The probability that a message is duplicated, drawn separately for each destination
        /// queue.
        duplication: f64 = 0.0, 0.0..=1.0;
        /// The probability that a publish is reported as failed. Half of those messages are still
        /// delivered.
        failure: f64 = 0.0, 0.0..=1.0;
        /// Time to establish a connection, in addition to one round trip, in milliseconds.
        connect_ms: f64 = 2.0, 0.0..=60_000.0;
        /// The broker's processing time per message, in microseconds. It processes one message at a
        /// time.
        message_us: f64 = 2.0, 0.0..=1_000_000.0;
    }
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum PlatformKind {
    /// Long-running replicas that stay awake until they are killed. Each client uses one fixed
    /// replica.
    #[default]
    Standing,
    /// Serverless functions, which are woken by invocations, frozen between them and reclaimed when
    /// idle. A request can go to any replica in the client's region.
    Functions,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
pub enum CpuArchitecture {
    #[default]
    #[serde(rename = "arm64")]
    Arm64,
    #[serde(rename = "x86-64")]
    X86,
}

part! {
    Platform {
        kind: PlatformKind = PlatformKind::Standing;
        /// Cold start time of a serverless replica: the delay from the invocation until it starts,
        /// in milliseconds.
        cold_start_ms: f64 = 60.0, 0.0..=600_000.0;
        /// Delay between an invocation and the resumption of a frozen environment, in milliseconds.
        thaw_ms: f64 = 2.0, 0.0..=600_000.0;
        /// How long an invocation keeps a replica awake, in seconds.
        awake_s: f64 = 30.0, 0.1..=3_600.0;
        /// Idle time after which a replica is frozen early, in milliseconds. If unset, it stays
        /// awake for all of `awake_s`.
        quiet_ms: Option<f64> = None, 0.0..=3_600_000.0;
        /// Whether an awake replica accepts further requests, as on `dayfly up` and Spin. If false,
        /// a replica accepts its next request only after it has been frozen, as on Lambda.
        shares: bool = false;
        /// How long a serverless execution environment may stay frozen before the platform destroys
        /// it, in seconds.
        idle_s: f64 = 420.0, 0.1..=604_800.0;
        /// Mean lifetime of a replica, in seconds. Lifetimes are exponentially distributed and
        /// capped at three times this value.
        mean_life_s: Option<f64> = None, 0.1..=2_678_400.0;
        /// Fixed lifetime of every replica, in seconds.
        life_s: Option<f64> = None, 0.1..=2_678_400.0;
        /// How long a replica stays frozen before the simulated `dayfly keep` wakes it, in seconds.
        /// If unset, only client requests wake frozen replicas.
        wake_every_s: Option<f64> = None, 0.1..=604_800.0;
        /// Whether stopped replicas are replaced with new ones.
        replaces: bool = true;
        /// Maximum number of concurrent serverless execution environments, each of which runs one
        /// replica.
        environments: u32 = 1_000;
        /// Maximum number of serverless environments started for client requests per ten seconds.
        /// Those started to maintain the configured replica count are exempt.
        ramp: u32 = 1_000, 0.0..=1_000_000.0;
        /// Billed memory per serverless execution environment, in MiB.
        memory_mib: u32 = 128, 128.0..=10_240.0;
        processor: CpuArchitecture = CpuArchitecture::Arm64;
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum OutageKind {
    /// The region's replicas lose their broker connections and cannot reconnect. Local clients can
    /// still reach them.
    Network,
    /// The region's replicas are killed, and no new ones start.
    Power,
}

#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct ScenarioOutage {
    pub region: String,
    pub kind: OutageKind,
    /// Start of the outage, in seconds after the warm-up.
    pub from_s: f64,
    pub to_s: f64,
}

part! {
    /// Settings for measurements that slow down the simulation.
    Measure {
        /// Minimum interval between writes whose staleness and convergence are measured, in
        /// milliseconds. 0 tracks every write, and `None` disables tracking.
        follow_every_ms: Option<f64> = Some(1_000.0), 0.0..=86_400_000.0;
        /// Whether to count the CRDT entries in each frame, which requires decoding the frame in a
        /// separate component instance.
        elements: bool = true;
        /// Length of each interval in the report's time series, in seconds.
        series_s: f64 = 10.0, 0.001..=86_400.0;
    }
}

fn one() -> u64 {
    1
}

fn zone_a() -> String {
    "a".to_owned()
}

impl ExperimentScenario {
    /// Parses and validates a scenario. The error names the invalid field.
    pub fn read(text: &str) -> Result<Self, InvalidExperimentInput> {
        let scenario: Self = toml::from_str(text).map_err(|error| InvalidExperimentInput(error.to_string()))?;
        scenario.checked()
    }

    /// Returns the scenario if it is valid, or an error that names the invalid field.
    pub fn checked(self) -> Result<Self, InvalidExperimentInput> {
        self.check().map_err(InvalidExperimentInput)?;
        Ok(self)
    }

    pub fn replicas(&self) -> u32 {
        self.places.iter().map(|place| place.replicas).sum()
    }

    /// Scales the scenario to `replicas` replicas. Locations keep their proportions up to rounding,
    /// with at least one replica each.
    pub fn with_replicas(mut self, replicas: u32) -> Self {
        let before = f64::from(self.replicas());
        let mut left = replicas;
        let places = self.places.len() as u32;
        for (index, place) in self.places.iter_mut().enumerate() {
            let others = places - 1 - index as u32;
            let share = (f64::from(place.replicas) / before * f64::from(replicas)).round() as u32;
            place.replicas = if others == 0 { left } else { share.clamp(1, left.saturating_sub(others).max(1)) };
            left = left.saturating_sub(place.replicas);
        }
        self
    }

    /// Selects the overlay `name`, and uses its title and published results in place of the
    /// scenario's.
    pub fn with_overlay(mut self, name: &str) -> Result<Self, InvalidExperimentInput> {
        let Some(overlay) = self.overlays.get(name) else {
            let names: Vec<&str> = self.overlays.keys().map(String::as_str).collect();
            let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            return Err(InvalidExperimentInput(format!("the scenario has no overlay {name:?}; it has {known}")));
        };
        self.title = overlay.title.clone();
        self.published_from = overlay.published_from.clone();
        self.overlay = Some(name.to_owned());
        Ok(self)
    }

    pub fn active_overlay(&self) -> Option<&ScenarioOverlay> {
        self.overlays.get(self.overlay.as_deref()?)
    }

    pub fn impression_limit(&self, shown_per_replica: f64) -> u64 {
        (shown_per_replica * f64::from(self.replicas())).round() as u64
    }

    /// Returns all published results to compare with: first those from `published_from`, then those
    /// from `published`.
    pub fn all_published(&self) -> Result<Vec<PublishedResult>, String> {
        let mut all = Vec::new();
        for reference in &self.published_from {
            all.append(&mut published::named(reference)?);
        }
        all.extend_from_slice(&self.published);
        Ok(all)
    }

    pub fn total_s(&self) -> f64 {
        self.warmup_s + self.seconds + self.settle_s
    }
}
