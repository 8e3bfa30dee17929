//! Scenario steps that control the replicas, the network and the broker. `scenarios/README.md`
//! documents their syntax.

use anyhow::{Result, ensure};
use serde::Deserialize;

use crate::text::Text;

/// A scenario step that changes the test environment, as opposed to checking a result.
#[derive(Clone, Debug)]
pub enum ControlStep {
    /// Starts a replica.
    StartReplica(Box<StartReplica>),
    /// Freezes a replica, pausing it with its memory intact.
    Freeze(Freeze),
    /// Resumes a frozen replica.
    Thaw(Thaw),
    /// Kills a replica without notice.
    Kill(Kill),
    /// Shuts a replica down gracefully, so that it leaves the cluster.
    Leave(Leave),
    /// Advances time by a given duration.
    AdvanceTime(AdvanceTime),
    /// Advances time until a replica has received a given number of frames.
    Deliver(Deliver),
    /// Partitions the cluster into groups that cannot reach each other.
    Partition(Partition),
    /// Removes all network partitions and delivery faults.
    Heal(Heal),
    /// Drops, duplicates or delays the next frame deliveries.
    DeliveryFault(DeliveryFault),
    /// Reverses the order of the frames in flight to a replica.
    Reorder(Reorder),
    /// Changes whether the broker accepts and confirms published frames.
    SetBrokerMode(SetBrokerMode),
    /// Delivers raw bytes or an earlier frame directly to a replica.
    Inject(Inject),
    /// Delivers every truncation and every single-bit corruption of a frame to a replica.
    Mangle(Mangle),
    /// Saves a replica's changes since its last save to a named checkpoint store.
    Save(Save),
    /// Corrupts one part of a saved checkpoint.
    CorruptCheckpoint(CorruptCheckpoint),
    /// Sets a replica's clock forward or back.
    ShiftClock(ShiftClock),
    /// Deletes a replica's inbox at the broker.
    Unbind(Unbind),
    /// Resets the frame and byte counters that `traffic` steps check.
    ResetTraffic(ResetTraffic),
}

/// Parameters of a `start` step, which starts a replica.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartReplica {
    /// The label by which later steps refer to the replica. It is also the default replica name.
    #[serde(rename = "start")]
    pub label: String,
    /// The replica's name, if it differs from the label.
    pub name: Option<Text>,
    /// Whether the replica generates its name instead of being given one.
    #[serde(default)]
    pub unnamed: bool,
    /// The cluster to join, or `None` for the default cluster.
    pub cluster: Option<String>,
    /// The region that the replica runs in.
    #[serde(default)]
    pub region: String,
    /// The availability zone that the replica runs in.
    #[serde(default)]
    pub zone: String,
    /// Whether the replica founds the cluster instead of bootstrapping from peers. By default, the
    /// first replica of each cluster does.
    pub founder: Option<bool>,
    /// Offset of the replica's clock from the true time, in milliseconds. Positive means ahead.
    #[serde(default)]
    pub clock_ms: i64,
    /// How long the replica stays awake, in milliseconds. By default, it stays awake until a step
    /// freezes it, by renewing for one hour at a time.
    pub lease_ms: Option<u64>,
    /// Name of a checkpoint store to load before the replica wakes.
    pub load: Option<String>,
    /// Expected number of checkpoint parts that fail to load.
    #[serde(default)]
    pub load_errors: usize,
    /// Overrides of the scenario's replica settings.
    #[serde(default)]
    pub config: ScenarioSettings,
    /// If set, the start must fail because this configuration field is invalid.
    pub refused: Option<String>,
}

impl StartReplica {
    /// Returns whether the step sets only a label and leaves all options at their defaults.
    pub fn has_only_defaults(&self) -> bool {
        self.name.is_none()
            && !self.unnamed
            && self.cluster.is_none()
            && self.region.is_empty()
            && self.zone.is_empty()
            && self.founder.is_none()
            && self.clock_ms == 0
            && self.lease_ms.is_none()
            && self.load.is_none()
            && self.refused.is_none()
            && self.config == ScenarioSettings::default()
    }
}

/// Replica settings in a scenario. Unset fields take the defaults from `wit/lifecycle.wit`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs, reason = "each is a field of `config` in wit/lifecycle.wit, except the last, which is explained")]
pub struct ScenarioSettings {
    pub host: Option<String>,
    pub component_hash: Option<String>,
    pub frame_bytes: Option<u32>,
    pub retention_ms: Option<u64>,
    pub skew_ms: Option<u64>,
    pub burst_ms: Option<u32>,
    pub repair_bytes: Option<u32>,
    pub bootstrap_ms: Option<u32>,
    pub store_bytes: Option<u64>,
    /// Number of awake replicas above which deltas are sent to the combiner.
    pub combine_above: Option<u32>,
    /// How long the combiner collects shares before broadcasting the result, in milliseconds.
    pub combine_ms: Option<u32>,
    /// Size limit of the broker log, in bytes.
    pub log_bytes: Option<u64>,
    /// Capacity of the inbox in bytes, beyond which the broker drops the oldest frames. Defaults to
    /// 16 MiB.
    pub inbox_bytes: Option<usize>,
}

/// Parameters of a `freeze` step, which pauses a replica with its memory intact.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Freeze {
    /// Label of the replica to freeze.
    #[serde(rename = "freeze")]
    pub label: String,
    /// Whether to freeze without calling `suspend` or delivering pending publish confirms.
    #[serde(default)]
    pub abruptly: bool,
}

/// Parameters of a `thaw` step, which wakes a frozen replica.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Thaw {
    /// Label of the replica to thaw.
    #[serde(rename = "thaw")]
    pub label: String,
    /// How long the replica stays awake, in milliseconds. Defaults to the value from its `start`
    /// step.
    pub lease_ms: Option<u64>,
    /// Whether the replica is expected to discard its state and bootstrap again.
    #[serde(default)]
    pub anew: bool,
    /// Name of a checkpoint store to load if the replica bootstraps again.
    pub load: Option<String>,
}

/// Parameters of a `kill` step, which stops a replica without a graceful shutdown.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Kill {
    /// Label of the replica to kill.
    #[serde(rename = "kill")]
    pub label: String,
}

/// Parameters of a `leave` step, which shuts a replica down gracefully.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Leave {
    /// Label of the replica that leaves the cluster.
    #[serde(rename = "leave")]
    pub label: String,
}

/// Parameters of an `advance` step, which lets time pass.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AdvanceTime {
    /// The duration to advance by, in milliseconds.
    #[serde(rename = "advance")]
    pub ms: u64,
}

/// Parameters of a `deliver` step, which advances time until frames reach a replica.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deliver {
    /// Number of frames to wait for.
    #[serde(rename = "deliver")]
    pub frames: u64,
    /// Label of the receiving replica.
    pub to: String,
    /// If set, only frames from the replica with this label count.
    pub from: Option<String>,
    /// Timeout in milliseconds. Defaults to one minute.
    #[serde(default = "minute")]
    pub within_ms: u64,
}

/// Parameters of a `partition` step, which splits the network.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Partition {
    /// The replica labels in each partition. A replica that is not listed is isolated.
    #[serde(rename = "partition")]
    pub groups: Vec<Vec<String>>,
    /// Whether frames between partitions are dropped. Otherwise they are delivered after healing.
    #[serde(default)]
    pub lose: bool,
}

/// A `heal` step, which removes all partitions and delivery faults.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Heal {
    /// Must be `true`. The field only identifies the step in TOML.
    pub heal: bool,
}

/// Parameters of a `drop`, `duplicate` or `delay` step. Exactly one of these three fields is set.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeliveryFault {
    /// Number of deliveries to drop.
    pub drop: Option<u64>,
    /// Number of deliveries to duplicate. Each copy arrives 50 ms after the original.
    pub duplicate: Option<u64>,
    /// Number of deliveries to delay by `by_ms`.
    pub delay: Option<u64>,
    /// Length of the delay, in milliseconds.
    #[serde(default)]
    pub by_ms: u64,
    /// If set, the fault affects only frames from the replica with this label.
    pub from: Option<String>,
    /// If set, the fault affects only frames to the replica with this label.
    pub to: Option<String>,
    /// If set, the fault affects only frames on this route.
    pub route: Option<RouteKind>,
}

/// The kinds of destination that a frame can be published to, as defined in `wit/types.wit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "explained in wit/types.wit")]
pub enum RouteKind {
    Everyone,
    One,
    Anyone,
    Combiner,
    Log,
}

/// Parameters of a `reorder` step, which reverses the frames in flight to a replica.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reorder {
    /// Label of the receiving replica.
    #[serde(rename = "reorder")]
    pub label: String,
}

/// Parameters of a `broker` step, which simulates a broker fault or ends one.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetBrokerMode {
    /// The broker's behavior from this step on.
    #[serde(rename = "broker")]
    pub mood: ScenarioBrokerMode,
}

/// How the simulated broker handles published frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ScenarioBrokerMode {
    /// Accepts and confirms frames.
    Fine,
    /// Rejects every frame with a negative confirm.
    Refusing,
    /// Accepts frames but never confirms them.
    Silent,
    /// Neither accepts nor rejects frames, so publishes stay pending.
    Hanging,
}

/// Parameters of an `inject` step, which delivers raw bytes or an earlier frame to a replica.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inject {
    /// Label of the receiving replica.
    #[serde(rename = "inject")]
    pub to: String,
    /// Raw bytes to deliver as a frame. Mutually exclusive with `from`.
    pub bytes: Option<Text>,
    /// Label of a replica whose previously published frame is delivered.
    pub from: Option<String>,
    /// If set, only frames published on this route are considered.
    pub route: Option<RouteKind>,
    /// Number of frames to skip, counting back from the newest, or forward if `first` is set.
    #[serde(default)]
    pub skip: usize,
    /// Whether `skip` counts from the sender's oldest frame instead of its newest.
    #[serde(default)]
    pub first: bool,
    /// Whether to deliver all of the sender's frames, newest first, instead of one.
    #[serde(default)]
    pub all: bool,
    /// Truncates the frame to this many bytes.
    pub cut: Option<usize>,
    /// Offset of a byte to corrupt with `xor`. A negative offset counts from the end.
    pub at: Option<isize>,
    /// Mask that is XORed into the byte at offset `at`.
    #[serde(default)]
    pub xor: u8,
    /// Number of times to deliver the frame.
    #[serde(default = "one")]
    pub times: usize,
}

/// Parameters of a `mangle` step, which delivers corrupted variants of a frame.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mangle {
    /// Label of the receiving replica.
    #[serde(rename = "mangle")]
    pub to: String,
    /// Label of the replica whose latest frame is corrupted.
    pub from: String,
    /// If set, only frames published on this route are considered.
    pub route: Option<RouteKind>,
}

/// Parameters of a `save` step, which writes an incremental checkpoint.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Save {
    /// Label of the replica whose state is saved.
    #[serde(rename = "save")]
    pub label: String,
    /// Name of the checkpoint store to write to.
    #[serde(rename = "as")]
    pub store: String,
    /// The step fails if more than this many checkpoint parts have changed.
    pub parts_at_most: Option<usize>,
    /// The step fails if fewer than this many checkpoint parts have changed.
    pub parts_at_least: Option<usize>,
}

/// Parameters of a `spoil` step, which corrupts a saved checkpoint.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CorruptCheckpoint {
    /// Name of the checkpoint store to corrupt. A checkpoint is stored as several parts, and the
    /// part with the lowest key is truncated to half its length.
    #[serde(rename = "spoil")]
    pub store: String,
}

/// Parameters of a `clock` step, which shifts a replica's clock.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShiftClock {
    /// Label of the replica whose clock is shifted.
    #[serde(rename = "clock")]
    pub label: String,
    /// The shift in milliseconds. A negative value sets the clock back.
    pub by_ms: i64,
}

/// Parameters of an `unbind` step, which deletes a replica's inbox.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Unbind {
    /// Label of the replica whose inbox is deleted.
    #[serde(rename = "unbind")]
    pub label: String,
}

/// A `mark` step, which resets the frame and byte counts that `traffic` steps check.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResetTraffic {
    /// Must be `true`. The field only identifies the step in TOML.
    pub mark: bool,
}

fn minute() -> u64 {
    60_000
}

fn one() -> usize {
    1
}

impl ControlStep {
    /// Validates constraints between fields, which deserialization cannot enforce.
    pub fn check(&self) -> Result<()> {
        match self {
            Self::DeliveryFault(fault) => {
                let given = [fault.drop, fault.duplicate, fault.delay].iter().flatten().count();
                ensure!(given == 1, "a step must have exactly one of `drop`, `duplicate` and `delay`");
                ensure!(fault.delay.is_some() == (fault.by_ms > 0), "`delay` and `by_ms` must be used together");
            }
            Self::Inject(inject) => {
                ensure!(inject.bytes.is_some() != inject.from.is_some(), "set exactly one of `bytes` and `from`");
                ensure!(
                    !inject.all || (inject.from.is_some() && inject.skip == 0 && !inject.first),
                    "`all` requires `from` and cannot be combined with `skip` or `first`"
                );
                ensure!(inject.at.is_some() == (inject.xor != 0), "`at` and `xor` must be used together");
            }
            Self::Heal(Heal { heal }) => ensure!(*heal, "`heal` must be true"),
            Self::ResetTraffic(ResetTraffic { mark }) => ensure!(*mark, "`mark` must be true"),
            Self::StartReplica(start) => {
                ensure!(!(start.unnamed && start.name.is_some()), "`name` and `unnamed` cannot be combined");
                ensure!(start.load_errors == 0 || start.load.is_some(), "`load_errors` requires `load`");
            }
            Self::Freeze(_)
            | Self::Thaw(_)
            | Self::Kill(_)
            | Self::Leave(_)
            | Self::AdvanceTime(_)
            | Self::Deliver(_)
            | Self::Partition(_)
            | Self::Reorder(_)
            | Self::SetBrokerMode(_)
            | Self::Mangle(_)
            | Self::Save(_)
            | Self::CorruptCheckpoint(_)
            | Self::ShiftClock(_)
            | Self::Unbind(_) => {}
        }
        Ok(())
    }
}
