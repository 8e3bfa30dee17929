//! What an experiment is: a file in TOML, read and checked. `check` knows the bounds.

mod check;
mod clients;
mod overlay;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

pub use self::check::within;
pub use self::clients::{Ask, At, Campaign, Clients, Does, Offer, Retwis, Rhythm};
pub use self::overlay::{Overlay, Topology};
use super::published::{self, Published};
use crate::Wrong;

/// Defines a part of a scenario: its fields, each with its default and, if it is a number, its bounds.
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

/// A run goes forward in steps of the least latency: a very small one would make it very slow.
const LATENCY_MS: RangeInclusive<f64> = 0.05..=10_000.0;

/// An experiment. Every part but `title`, `seconds` and `places` has defaults; what a file says beyond is refused.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// What it is, in a line.
    pub title: String,
    /// What it is for, and what in it is a choice of ours.
    #[serde(default)]
    pub about: String,
    /// What all chance is drawn from.
    #[serde(default = "one")]
    pub seed: u64,
    /// How long replicas have to find together before anything is counted, in seconds.
    #[serde(default)]
    pub warmup_s: f64,
    /// How long clients are active, in seconds. Figures count from here.
    pub seconds: f64,
    /// How long the cluster is left to itself at the end, in seconds. It counts too.
    #[serde(default)]
    pub settle_s: f64,
    pub places: Vec<Place>,
    #[serde(default)]
    pub replica: ReplicaPart,
    /// The overlay of `overlays` in which replicas speak to their neighbours; none: they speak to everyone.
    pub overlay: Option<String>,
    /// The overlays that there are to choose from, by name.
    #[serde(default)]
    pub overlays: BTreeMap<String, Overlay>,
    #[serde(default)]
    pub network: Network,
    #[serde(default)]
    pub broker: BrokerPart,
    /// Who starts replicas, freezes and ends them.
    #[serde(default)]
    pub platform: Platform,
    #[serde(default)]
    pub clients: Vec<Clients>,
    #[serde(default)]
    pub outages: Vec<Outage>,
    #[serde(default)]
    pub measure: Measure,
    /// Figures that others published and that come with the program, to stand beside: `TABLE: WORKLOAD`,
    /// `TABLE: WORKLOAD OVERLAY` or `TABLE: WORKLOAD OVERLAY ALGORITHM`, of `crates/experiments/published`.
    #[serde(default)]
    pub published_from: Vec<String>,
    /// Further ones, of whichever source.
    #[serde(default)]
    pub published: Vec<Published>,
}

#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct Place {
    /// The region, 1 to 32 characters of `a-z`, `0-9`, `-`.
    pub region: String,
    /// The zone in it; likewise.
    #[serde(default = "zone_a")]
    pub zone: String,
    pub replicas: u32,
    /// The line of each replica here, each way, in megabits a second; none: `network.replica_mbit`.
    pub mbit: Option<f64>,
    /// When they are started, in seconds since the beginning of the run.
    #[serde(default)]
    pub start_s: f64,
    /// Over how many seconds their starts are spread evenly.
    #[serde(default)]
    pub spread_s: f64,
}

part! {
    /// How each replica is configured (`wit/lifecycle.wit`), and how fast its processor is.
    ReplicaPart {
        /// Up to which size a frame is filled, in KiB.
        frame_kib: u32 = 64, 4.0..=1_024.0;
        /// How long a sleeper is kept, in seconds; inboxes too.
        retention_s: f64 = 7_200.0, 1.0..=604_800.0;
        /// By how much clocks may disagree, in milliseconds. (They agree.)
        skew_ms: u64 = 2_000, 0.0..=60_000.0;
        /// Writes within this time share a frame, in milliseconds.
        burst_ms: u32 = 5, 0.0..=1_000.0;
        /// How much a repair brings, in KiB.
        repair_kib: u32 = 256;
        /// How long a newcomer waits for an answer, in milliseconds. The first replica of all does not ask.
        bootstrap_ms: u32 = 1_000, 1.0..=60_000.0;
        /// The bound of the store, in MiB.
        store_mib: u64 = 64, 1.0..=1_024.0;
        /// How many may be awake before there is a combiner.
        combine_above: u32 = 32, 0.0..=100_000.0;
        /// How long the combiner gathers, in milliseconds.
        combine_ms: u32 = 100, 1.0..=60_000.0;
        /// How much the broker keeps of the log, in MiB; 0: nothing.
        log_mib: u64 = 0;
        /// For how long a standing replica announces to be awake, in seconds; it renews at half.
        lease_s: f64 = 60.0, 1.0..=3_600.0;
        /// The most memory an instance may have, in MiB; none: four times the store's bound.
        memory_mib: Option<u64> = None;
        /// What a call costs of virtual time, in microseconds.
        call_us: u64 = 5, 0.0..=1_000_000.0;
        /// What a KiB of frames, in or out, costs besides, in microseconds. By default what it took on the machine where
        /// this was written, with counters of a thousand writers; fewer, larger entries take less.
        kib_us: u64 = 70, 0.0..=1_000_000.0;
    }
}

part! {
    /// How far things are from each other. A message takes its latency, its jitter, and its turn on the lines between.
    Network {
        /// One way within a zone, in milliseconds.
        same_zone_ms: f64 = 0.25, LATENCY_MS;
        /// One way between zones of a region, in milliseconds.
        same_region_ms: f64 = 0.75, LATENCY_MS;
        /// One way between regions that `pairs` does not name, in milliseconds.
        other_region_ms: f64 = 40.0, LATENCY_MS;
        /// Between regions that are named.
        pairs: Vec<Pair> = Vec::new();
        /// What chance adds to a latency at most, as a share of it. Messages of one link keep their order.
        jitter: f64 = 0.1, 0.0..=10.0;
        /// The line of each replica, each way, in megabits a second.
        replica_mbit: f64 = 600.0, 0.001..=1_000_000.0;
        /// The line of the broker, each way, in megabits a second.
        broker_mbit: f64 = 10_000.0, 0.001..=1_000_000.0;
    }
}

#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct Pair {
    pub between: [String; 2],
    /// One way, in milliseconds.
    pub ms: f64,
}

part! {
    /// The broker: where it is, its bounds, and what it does wrong.
    BrokerPart {
        /// Its region; none: that of the first place.
        region: Option<String> = None;
        /// Its zone; none: that of the first place.
        zone: Option<String> = None;
        /// What an inbox holds, in KiB; at it, the oldest is dropped.
        inbox_kib: u64 = 16 << 10, 1.0..=16_777_216.0;
        /// What the queue `anyone` holds, in KiB; at it, publishing fails.
        anyone_kib: u64 = 4 << 10, 1.0..=16_777_216.0;
        /// What the queue `combiner` holds, in KiB; at it, publishing fails.
        combiner_kib: u64 = 64 << 10, 1.0..=16_777_216.0;
        /// How many messages a consumer holds unacknowledged.
        prefetch: u32 = 4_096, 1.0..=65_535.0;
        /// How many of the queue `anyone`.
        anyone_prefetch: u32 = 16, 1.0..=65_535.0;
        /// The share of copies, one for each queue that a message goes to, that are lost.
        loss: f64 = 0.0, 0.0..=1.0;
        /// The share of copies that come twice.
        duplication: f64 = 0.0, 0.0..=1.0;
        /// The share of publishes that fail: half of them arrive all the same.
        failure: f64 = 0.0, 0.0..=1.0;
        /// How long a connection takes to come about beyond its two ways, in milliseconds.
        connect_ms: f64 = 2.0, 0.0..=60_000.0;
        /// What a message costs it, in microseconds; it handles them one by one.
        message_us: f64 = 2.0, 0.0..=1_000_000.0;
    }
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum PlatformKind {
    /// Replicas run until they are killed, awake throughout; each client has one of its own.
    #[default]
    Standing,
    /// Functions: woken by invocations, frozen between them, reclaimed when idle. Requests go to any of the region.
    Functions,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
pub enum Processor {
    #[default]
    #[serde(rename = "arm64")]
    Arm64,
    #[serde(rename = "x86-64")]
    X86,
}

part! {
    Platform {
        kind: PlatformKind = PlatformKind::Standing;
        /// From its invocation until a new environment's replica is called, in milliseconds.
        cold_start_ms: f64 = 60.0, 0.0..=600_000.0;
        /// From its invocation until a frozen environment goes on, in milliseconds.
        thaw_ms: f64 = 2.0, 0.0..=600_000.0;
        /// For how long an invocation keeps a replica awake, in seconds.
        awake_s: f64 = 30.0, 0.1..=3_600.0;
        /// After how long of quiet it is frozen before that, in milliseconds; none: it stays awake.
        quiet_ms: Option<f64> = None, 0.0..=3_600_000.0;
        /// Whether one that is awake takes further requests (`dayfly up` and Spin), or only once it is frozen (Lambda).
        shares: bool = false;
        /// After how long of being frozen an environment is reclaimed, in seconds.
        idle_s: f64 = 420.0, 0.1..=604_800.0;
        /// How long a replica lives on average, in seconds: it is killed at a random time, after three times that at most.
        mean_life_s: Option<f64> = None, 0.1..=2_678_400.0;
        /// How long each lives, in seconds.
        life_s: Option<f64> = None, 0.1..=2_678_400.0;
        /// The keeper wakes each that has been frozen for so long, in seconds; none: nobody does.
        wake_every_s: Option<f64> = None, 0.1..=604_800.0;
        /// Whether the keeper starts new ones for those that are gone.
        replaces: bool = true;
        /// The most environments at once.
        environments: u32 = 1_000;
        /// By how many they may grow in ten seconds, beyond those that are kept.
        ramp: u32 = 1_000, 0.0..=1_000_000.0;
        /// The memory that is paid for, in MiB.
        memory_mib: u32 = 128, 128.0..=10_240.0;
        processor: Processor = Processor::Arm64;
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum OutageKind {
    /// Its links to the broker break, and none comes about. Its clients reach its replicas.
    Network,
    /// Its replicas are killed, and none is started.
    Power,
}

#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct Outage {
    pub region: String,
    pub kind: OutageKind,
    /// From when on, in seconds after the warm-up.
    pub from_s: f64,
    pub to_s: f64,
}

part! {
    /// What is measured beyond what costs nothing.
    Measure {
        /// Of which writes it is followed when each replica sees them: at most one in so many milliseconds; 0: of all.
        /// None: of none.
        follow_every_ms: Option<f64> = Some(1_000.0), 0.0..=86_400_000.0;
        /// Whether the elements in frames are counted. Each frame is given to a fresh instance, which tells how many it
        /// had.
        elements: bool = true;
        /// How long an interval of the series is, in seconds.
        series_s: f64 = 10.0, 0.001..=86_400.0;
    }
}

fn one() -> u64 {
    1
}

fn zone_a() -> String {
    "a".to_owned()
}

impl Scenario {
    /// Reads and checks a file's text. An error tells what is wrong, and where.
    pub fn read(text: &str) -> Result<Self, Wrong> {
        let scenario: Self = toml::from_str(text).map_err(|error| Wrong(error.to_string()))?;
        scenario.checked()
    }

    /// The same, if all that it says is within its bounds; else an error that tells what is not.
    pub fn checked(self) -> Result<Self, Wrong> {
        self.check().map_err(Wrong)?;
        Ok(self)
    }

    pub fn replicas(&self) -> u32 {
        self.places.iter().map(|place| place.replicas).sum()
    }

    /// The same with so many replicas: places keep their shares, as far as numbers are whole. Each keeps one at least.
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

    /// The same in one of its overlays, beside what was published of that.
    pub fn in_overlay(mut self, name: &str) -> Result<Self, Wrong> {
        let Some(overlay) = self.overlays.get(name) else {
            let names: Vec<&str> = self.overlays.keys().map(String::as_str).collect();
            let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            return Err(Wrong(format!("the scenario has no overlay {name:?}; it has {known}")));
        };
        self.title = overlay.title.clone();
        self.published_from = overlay.published_from.clone();
        self.overlay = Some(name.to_owned());
        Ok(self)
    }

    pub fn active_overlay(&self) -> Option<&Overlay> {
        self.overlays.get(self.overlay.as_deref()?)
    }

    pub fn shown(&self, shown_per_replica: f64) -> u64 {
        (shown_per_replica * f64::from(self.replicas())).round() as u64
    }

    /// All figures to stand beside, those of tables first.
    pub fn all_published(&self) -> Result<Vec<Published>, String> {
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
