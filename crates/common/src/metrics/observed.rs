//! Defines the per-replica Prometheus metrics and the status data from which they are computed.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::exposition::{Exposition, Label, Type};
use super::traffic::{Latency, Traffic, Volume};
use crate::warnings::{MemoryUsage, SkewedPeer};

/// Above this number of replicas in a process, their metrics are aggregated to bound the number of
/// series.
const SERIES_REPLICAS_MAX: usize = 64;

/// The fields of `GET /v1/status` that the host uses. Frozen replicas are not queried.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[allow(missing_docs, reason = "docs/reference/http-api.md describes these fields of `/v1/status`")]
pub struct StatusMetrics {
    /// The state digest. Equal digests mean equal states.
    pub root: String,
    /// Whether the replica has finished bootstrapping.
    pub complete: bool,
    pub entries: u64,
    pub keys: u64,
    pub writers: u64,
    pub store_bytes: u64,
    pub full: bool,
    pub usage: MemoryUsage,
    pub unsettled: u64,
    pub repair: RepairMetrics,
    pub dropped: BTreeMap<String, u64>,
    /// The peers whose clock skew from this replica exceeds the tolerance.
    pub clocks_off: Vec<SkewedPeer>,
    pub folding: FoldingMetrics,
    pub views: ViewMetrics,
    pub triggers: TriggerMetrics,
    pub leases: LeaseMetrics,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct ViewMetrics {
    count: u64,
    bytes: u64,
    filling: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct TriggerMetrics {
    waiting: u64,
    due: u64,
    fired: u64,
    failed: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct LeaseMetrics {
    open: u64,
    granted: u64,
    refused: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct FoldingMetrics {
    folded: u64,
    until: u64,
    waits_for: Option<String>,
    rescued: u64,
    inherited: u64,
}

/// The reasons for which folding can be blocked. Every reason is always exported, as 0 or 1, so
/// that an alert can check how long it has applied.
const FOLDING_WAITS: [&str; 6] = ["member", "clock", "repair", "broker", "agreement", "stored_state"];

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct RepairMetrics {
    sessions: u64,
    pending_ranges: u64,
    received_bytes: u64,
    asked: u64,
    answered: u64,
}

/// What the host knows about a replica.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs, reason = "`FAMILIES` describes each")]
pub struct HostMetrics {
    pub is_complete: bool,
    pub is_connected: bool,
    pub is_blocked: bool,
    pub is_unstored: bool,
    pub confirm_wait_s: u64,
    pub unsettled_frames: usize,
    pub freeze_gaps: u64,
    pub freeze_gap_ms_max: u64,
    pub store_errors: u64,
    pub wakes: u64,
}

/// A snapshot of one replica, as input for its metrics.
#[derive(Clone, Debug)]
pub struct ObservedReplica {
    /// The replica's name.
    pub name: String,
    /// The replica's lifecycle status, as tracked by the host.
    pub host: HostMetrics,
    /// The replica's broker traffic counters.
    pub traffic: Traffic,
    /// The component's status, or `None` if the replica is frozen or did not respond in time.
    pub status: Option<StatusMetrics>,
}

impl ObservedReplica {
    fn folding(&self) -> Option<&FoldingMetrics> {
        Some(&self.status.as_ref()?.folding)
    }
}

#[derive(Clone, Copy)]
enum MetricAggregation {
    Sum,
    Greatest,
}

/// A per-replica metric: its name, aggregation, help text, and a getter that returns `None` if the
/// value is unknown. Names ending in `_total` are counters.
type Family = (&'static str, MetricAggregation, &'static str, fn(&ObservedReplica) -> Option<f64>);

macro_rules! families {
    ($($name:literal $aggregation:ident, $seen:ident => $value:expr; $help:literal;)*) => {
        &[$(($name, MetricAggregation::$aggregation, $help, |$seen| Some($value))),*]
    };
}

const FAMILIES: &[Family] = families! {
    "dayfly_complete" Sum, seen => f64::from(seen.host.is_complete);
        "Whether the replica holds the whole database (1) or is still bootstrapping (0).";
    "dayfly_connected" Sum, seen => f64::from(seen.host.is_connected);
        "Whether the replica is connected to its broker (1) or not (0). A frozen replica is not connected.";
    "dayfly_blocked" Sum, seen => f64::from(seen.host.is_blocked);
        "Whether the broker is blocking the replica's messages (1), because it is low on memory or disk, a queue \
         rejects them, or it has confirmed none for 10 s.";
    "dayfly_confirm_wait_seconds" Greatest, seen => seen.host.confirm_wait_s as f64;
        "How long published frames have waited without the broker confirming any.";
    "dayfly_entries" Greatest, seen => seen.status.as_ref()?.entries as f64;
        "Live entries in the store.";
    "dayfly_keys" Greatest, seen => seen.status.as_ref()?.keys as f64;
        "Keys in the store.";
    "dayfly_writers" Greatest, seen => seen.status.as_ref()?.writers as f64;
        "Writer ids in the causal context (the record of all writes that the replica has seen).";
    "dayfly_folded_writers" Greatest, seen => seen.folding()?.folded as f64;
        "Dead writers that the cluster has folded (garbage collected) so far.";
    "dayfly_folded_until_seconds" Greatest, seen => seen.folding()?.until as f64 / 1_000.0;
        "Unix time before which writers have been folded (garbage collected), or 0 if none have.";
    "dayfly_rescued_entries_total" Sum, seen => seen.folding()?.rescued as f64;
        "Entries that the replica rewrote because their writers were garbage collected while it was disconnected.";
    "dayfly_inherited_writers_total" Sum, seen => seen.folding()?.inherited as f64;
        "Writer ids that the replica took over from replicas that left.";
    "dayfly_store_bytes" Sum, seen => seen.status.as_ref()?.store_bytes as f64;
        "Estimated memory used by the state.";
    "dayfly_store_limit_bytes" Sum, seen => seen.status.as_ref()?.usage.limit as f64;
        "The combined size of data, automatic idempotency keys and writer metadata at which new items are rejected.";
    "dayfly_store_full" Greatest, seen => f64::from(seen.status.as_ref()?.full);
        "1 if the store is within 1 % of its limit or beyond it, and otherwise 0.";
    "dayfly_data_bytes" Sum, seen => seen.status.as_ref()?.usage.data as f64;
        "Memory used by keys, including their values and TTLs.";
    "dayfly_writer_bytes" Sum, seen => seen.status.as_ref()?.usage.writers as f64;
        "Memory used by writer metadata.";
    "dayfly_sequenced_key_bytes" Sum, seen => seen.status.as_ref()?.usage.sequenced_keys as f64;
        "Memory used by the automatic idempotency keys of client libraries.";
    "dayfly_caller_key_bytes" Sum, seen => seen.status.as_ref()?.usage.caller_keys as f64;
        "Memory used by caller-chosen idempotency keys.";
    "dayfly_caller_key_limit_bytes" Sum, seen => seen.status.as_ref()?.usage.caller_keys_limit as f64;
        "The memory budget for caller-chosen idempotency keys.";
    "dayfly_views" Greatest, seen => seen.status.as_ref()?.views.count as f64;
        "Views that are defined.";
    "dayfly_view_bytes" Sum, seen => seen.status.as_ref()?.views.bytes as f64;
        "Estimated memory used by view results.";
    "dayfly_views_filling" Greatest, seen => seen.status.as_ref()?.views.filling as f64;
        "Views that have not caught up with their sources yet.";
    "dayfly_triggers_waiting" Greatest, seen => seen.status.as_ref()?.triggers.waiting as f64;
        "Triggers whose threshold has not been reached.";
    "dayfly_triggers_due" Greatest, seen => seen.status.as_ref()?.triggers.due as f64;
        "Triggers that have reached their threshold but have not completed.";
    "dayfly_triggers_fired_total" Sum, seen => seen.status.as_ref()?.triggers.fired as f64;
        "Triggers that the replica has executed.";
    "dayfly_triggers_failed_total" Sum, seen => seen.status.as_ref()?.triggers.failed as f64;
        "Failed attempts by the replica to execute a trigger.";
    "dayfly_leases_open" Sum, seen => seen.status.as_ref()?.leases.open as f64;
        "Bounded counter decrements that are waiting for a counter lease.";
    "dayfly_leases_granted_total" Sum, seen => seen.status.as_ref()?.leases.granted as f64;
        "Leases (exclusive claims) on bounded counters that resulted in a decrement.";
    "dayfly_leases_refused_total" Sum, seen => seen.status.as_ref()?.leases.refused as f64;
        "Decrements rejected because the counter was too low or no counter lease was available.";
    "dayfly_unsettled_frames" Sum, seen => seen.host.unsettled_frames as f64;
        "Frames that the broker has neither confirmed nor rejected yet.";
    "dayfly_unsettled_writes" Sum, seen => seen.status.as_ref()?.unsettled as f64;
        "Writes that the broker has not confirmed yet.";
    "dayfly_inbox_backlog" Sum, seen => seen.traffic.backlog as f64;
        "Messages waiting in the inbox when the replica last connected to it.";
    "dayfly_repair_sessions" Sum, seen => seen.status.as_ref()?.repair.sessions as f64;
        "Repair (anti-entropy) sessions in progress that this replica started.";
    "dayfly_repair_pending_ranges" Sum, seen => seen.status.as_ref()?.repair.pending_ranges as f64;
        "Ranges of the state that the replica has yet to request from its peers.";
    "dayfly_repair_received_bytes_total" Sum, seen => seen.status.as_ref()?.repair.received_bytes as f64;
        "Bytes received in repair responses since the replica started.";
    "dayfly_repair_requests_asked_total" Sum, seen => seen.status.as_ref()?.repair.asked as f64;
        "Repair requests that the replica has sent since it started.";
    "dayfly_repair_requests_answered_total" Sum, seen => seen.status.as_ref()?.repair.answered as f64;
        "Repair requests that the replica has served since it started.";
    "dayfly_returned_publishes_total" Sum, seen => seen.traffic.unroutable as f64;
        "Frames that the broker returned as unroutable.";
    "dayfly_failed_publishes_total" Sum, seen => seen.traffic.failed as f64;
        "Frames that the broker rejected, or whose delivery is unknown because the connection was lost.";
    "dayfly_redelivered_total" Sum, seen => seen.traffic.received.redelivered as f64;
        "Received messages that may be redeliveries of earlier ones.";
    "dayfly_reconnections_total" Sum, seen => seen.traffic.reconnections as f64;
        "Reconnections to the broker after a lost connection.";
    "dayfly_freeze_gaps_total" Sum, seen => seen.host.freeze_gaps as f64;
        "Process pauses detected while the replica was awake.";
    "dayfly_freeze_gap_longest_seconds" Greatest, seen => seen.host.freeze_gap_ms_max as f64 / 1_000.0;
        "The longest process pause detected while the replica was awake.";
    "dayfly_vault_errors_total" Sum, seen => seen.host.store_errors as f64;
        "Failed reads and writes of stored state, including corrupt checkpoint parts.";
    "dayfly_unstored" Sum, seen => f64::from(seen.host.is_unstored);
        "Whether the last attempt to save the replica's state failed (1) or not (0). Always 0 without --data.";
    "dayfly_clocks_off" Greatest, seen => seen.status.as_ref()?.clocks_off.len() as f64;
        "Other replicas whose observed clock skew from this replica exceeds the tolerance.";
    "dayfly_wakes_total" Sum, seen => seen.host.wakes as f64;
        "Awake periods (announced intervals of activity) that the replica has begun.";
};

/// Returns a replica's broker traffic counters, each labeled with its direction and route.
fn volumes(traffic: &Traffic) -> [(&'static str, &'static str, Volume); 9] {
    let Traffic { sent, received, replayed, .. } = traffic;
    [
        ("sent", "everyone", sent.everyone),
        ("sent", "one", sent.one),
        ("sent", "anyone", sent.anyone),
        ("sent", "combiner", sent.combiner),
        ("sent", "log", sent.log),
        // Broadcasts and direct messages arrive in the same broker queue (the inbox), so the host
        // cannot count them separately.
        ("received", "inbox", received.inbox),
        ("received", "anyone", received.anyone),
        ("received", "combiner", received.combiner),
        ("received", "log", *replayed),
    ]
}

/// Writes the metrics of each replica.
pub fn write(page: &mut Exposition, replicas: &[ObservedReplica]) {
    // Each group yields one series: a single replica, or all replicas if there are too many.
    let groups: Vec<(Vec<Label<'_>>, &[ObservedReplica])> = if replicas.len() <= SERIES_REPLICAS_MAX {
        replicas.iter().map(|seen| (vec![("replica", seen.name.as_str())], std::slice::from_ref(seen))).collect()
    } else {
        vec![(Vec::new(), replicas)]
    };
    for (name, aggregation, help, value) in FAMILIES {
        page.family(name, if name.ends_with("_total") { Type::Counter } else { Type::Gauge }, help);
        for (labels, group) in &groups {
            let values = group.iter().filter_map(value);
            let value = match aggregation {
                MetricAggregation::Sum => values.reduce(|sum, value| sum + value),
                MetricAggregation::Greatest => values.reduce(f64::max),
            };
            if let Some(value) = value {
                page.sample(name, labels, value);
            }
        }
    }
    let help = "Whether folding (garbage collection of dead writers) is blocked (1) or not (0), by reason: member, clock, repair, broker, agreement, \
         stored_state.";
    page.family("dayfly_folding_waits", Type::Gauge, help);
    for (labels, group) in groups.iter().filter(|(_, group)| group.iter().any(|seen| seen.folding().is_some())) {
        for reason in FOLDING_WAITS {
            let waiting =
                group.iter().filter_map(ObservedReplica::folding).filter(|it| it.waits_for.as_deref() == Some(reason));
            page.sample("dayfly_folding_waits", &[&labels[..], &[("reason", reason)]].concat(), waiting.count() as f64);
        }
    }
    type Amount = fn(&Volume) -> u64;
    let amounts: [(&str, &str, Amount); 2] = [
        ("dayfly_frames_total", "Frames sent to and received from the broker.", |volume| volume.frames),
        ("dayfly_frame_bytes_total", "Body bytes of the frames sent to and received from the broker.", |volume| {
            volume.bytes
        }),
    ];
    for (name, help, amount) in amounts {
        page.family(name, Type::Counter, help);
        for (labels, group) in &groups {
            let mut sums: BTreeMap<(&str, &str), u64> = BTreeMap::new();
            for (direction, route, volume) in group.iter().flat_map(|seen| volumes(&seen.traffic)) {
                *sums.entry((direction, route)).or_default() += amount(&volume);
            }
            for ((direction, route), sum) in sums {
                let labels = [&labels[..], &[("direction", direction), ("route", route)]].concat();
                page.sample(name, &labels, sum as f64);
            }
        }
    }
    page.family("dayfly_dropped_frames_total", Type::Counter, "Frames dropped on receipt, by reason.");
    for (labels, group) in &groups {
        let mut sums: BTreeMap<&str, u64> = BTreeMap::new();
        for (reason, number) in group.iter().filter_map(|seen| seen.status.as_ref()).flat_map(|seen| &seen.dropped) {
            *sums.entry(reason).or_default() += number;
        }
        for (reason, sum) in sums {
            page.sample("dayfly_dropped_frames_total", &[&labels[..], &[("reason", reason)]].concat(), sum as f64);
        }
    }
    let name = "dayfly_confirm_seconds";
    page.family(name, Type::Histogram, "Time from publishing a frame until the broker confirms it.");
    for (labels, group) in &groups {
        let mut counts = [0; Latency::BOUNDS_MS.len() + 1];
        for seen in *group {
            counts.iter_mut().zip(seen.traffic.confirmed.counts).for_each(|(sum, count)| *sum += count);
        }
        let bounds = Latency::BOUNDS_MS.map(|bound_ms| bound_ms as f64 / 1_000.0);
        let buckets: Vec<(f64, u64)> = bounds.into_iter().zip(counts).collect();
        let sum_us: u64 = group.iter().map(|seen| seen.traffic.confirmed.sum_us).sum();
        page.histogram(name, labels, &buckets, counts[Latency::BOUNDS_MS.len()], sum_us as f64 / 1e6);
    }
}
