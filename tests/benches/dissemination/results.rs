//! The results of one benchmark case, as printed in the table and by `--json`.

use std::time::Duration;

use serde::Serialize;

use crate::cluster::TrafficTotals;
use crate::percentiles::DurationPercentiles;

/// Latencies of sequential writes.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct LatencyResults {
    /// Time from the request to the response, which waits for the broker's confirmation.
    pub to_confirmed: Option<DurationPercentiles>,
    /// Time from the response until all replicas have the write; zero if they had it earlier.
    pub confirmed_to_all: Option<DurationPercentiles>,
    /// Time from the request until the write is both acknowledged and on all replicas.
    pub to_all: Option<DurationPercentiles>,
}

/// Average broker traffic per write.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct TrafficPerWrite {
    /// Messages that replicas published.
    pub published: f64,
    /// Messages that the broker delivered.
    pub delivered: f64,
    /// Total body size of the published messages.
    pub published_bytes: f64,
    /// Total body size of the delivered messages.
    pub delivered_bytes: f64,
    /// The part of `delivered_bytes` that was in repair responses.
    pub repair_bytes: f64,
}

impl TrafficPerWrite {
    /// Divides `totals` by the number of writes.
    pub fn of(totals: TrafficTotals, writes: u64) -> Self {
        let per_write = |total: u64| total as f64 / writes.max(1) as f64;
        Self {
            published: per_write(totals.published),
            delivered: per_write(totals.delivered),
            published_bytes: per_write(totals.published_bytes),
            delivered_bytes: per_write(totals.delivered_bytes),
            repair_bytes: per_write(totals.repair_bytes),
        }
    }
}

/// The results of the load phase.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct LoadResults {
    /// Number of clients, each with one write in flight.
    pub clients: usize,
    /// Acknowledged writes per second, excluding the warm-up.
    pub confirmed_a_second: f64,
    /// Time from request to response, excluding the warm-up.
    pub to_confirmed: Option<DurationPercentiles>,
    /// Seconds from the last response until convergence, or `None` on timeout.
    pub catch_up_s: Option<f64>,
    /// Seconds from convergence until all replicas are idle, or `None` on timeout.
    pub rest_s: Option<f64>,
    /// Throughput in writes per second: all acknowledged writes, including the warm-up, divided by
    /// the time from the first request until convergence.
    pub everywhere_a_second: Option<f64>,
    /// Broker traffic per acknowledged write, counted until the cluster was idle or the wait timed
    /// out.
    pub cost: TrafficPerWrite,
    /// Writes that received a status other than 200.
    pub refused: u64,
    /// Messages still undelivered when the last write was acknowledged.
    pub waiting: u64,
    /// Longest gap between broadcasts in milliseconds. If one replica merges and broadcasts all
    /// deltas, this is that replica's longest stall.
    pub longest_pause_ms: f64,
    /// Repair requests sent.
    pub repairs_asked: u64,
}

/// Counts of anomalies, which should stay at zero throughout a benchmark case.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct AnomalyCounts {
    /// Frames that the broker rejected, returned or never confirmed.
    pub unsent: u64,
    /// Messages that may have been delivered twice.
    pub redelivered: u64,
    /// Messages still undelivered at the end, because an inbox was full, they expired, or the
    /// cluster was not idle yet.
    pub undelivered: u64,
    /// Broker connections that failed and were reopened.
    pub reconnections: u64,
    /// Number of times that a replica detected a process pause of more than 2 s.
    pub freeze_gaps: u64,
    /// Repair requests sent before the load phase.
    pub repairs_at_leisure: u64,
}

/// All results of one case.
#[derive(Clone, Debug, Serialize)]
pub struct CaseResults {
    /// The name of the case.
    pub name: String,
    /// The number of replicas.
    pub replicas: usize,
    /// The label of the broadcast mode.
    pub way: String,
    /// Seconds until all replicas were started and ready.
    pub start_s: f64,
    /// The results of the latency phase.
    pub latency: LatencyResults,
    /// Broker traffic per write when writes are far apart, counted until the cluster is idle again.
    /// `None` if it did not become idle.
    pub spaced: Option<TrafficPerWrite>,
    /// The results of the load phase.
    pub load: LoadResults,
    /// Counts of anomalies, such as reconnections and lost messages, which should all be zero.
    pub trouble: AnomalyCounts,
    /// Total duration of the case in seconds.
    pub took_s: f64,
}

/// Returns the rate of `count` events in `time`, per second.
pub fn per_second(count: u64, time: Duration) -> f64 {
    count as f64 / time.as_secs_f64()
}
