//! Metrics collected during a run: latencies, request outcomes, staleness and convergence times.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize, Serializer};

use super::broker::Flow;
use super::message::ModelNodeId;
use super::virtual_time::VirtualMicros;

#[derive(Clone, Debug, Default)]
pub struct DurationSamples(Vec<u64>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct DurationSummary {
    pub count: u64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
    pub mean_ms: f64,
}

impl DurationSamples {
    pub fn add(&mut self, time: VirtualMicros) {
        self.0.push(time.0);
    }

    /// Returns summary statistics with nearest-rank percentiles. All fields are 0 if there are no
    /// samples.
    pub fn summary(&self) -> DurationSummary {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        let Some(max) = sorted.last() else { return DurationSummary::default() };
        let rank = |share: f64| {
            let at = (sorted.len() as f64 * share).ceil() as usize;
            VirtualMicros(sorted[at.clamp(1, sorted.len()) - 1]).as_ms()
        };
        let sum: u128 = sorted.iter().map(|time| u128::from(*time)).sum();
        DurationSummary {
            count: sorted.len() as u64,
            p50_ms: rank(0.5),
            p99_ms: rank(0.99),
            max_ms: VirtualMicros(*max).as_ms(),
            mean_ms: (sum as f64 / sorted.len() as f64).round() / 1_000.0,
        }
    }

    /// Returns the nearest-rank percentiles 0 to 100 in milliseconds, or an empty list if there are
    /// no samples.
    pub fn percentiles_ms(&self) -> Vec<f64> {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        if sorted.is_empty() {
            return Vec::new();
        }
        let at = |percentile: usize| (percentile * sorted.len()).div_ceil(100).max(1) - 1;
        (0..=100).map(|percentile| VirtualMicros(sorted[at(percentile)]).as_ms()).collect()
    }
}

/// Serializes the summary statistics instead of the individual samples.
impl Serialize for DurationSamples {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.summary().serialize(serializer)
    }
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Requests {
    pub asked: u64,
    /// Requests with a status below 400, or with status 404 (key not found).
    pub succeeded: u64,
    /// Requests that the replica rejected, by HTTP status (400 or above, except 404).
    pub refused: BTreeMap<u16, u64>,
    /// Requests that the platform rejected because no replica existed or all were busy.
    pub turned_away: u64,
    /// Requests whose replica stopped before responding.
    pub lost: u64,
    /// Latencies of the successful requests.
    pub times: DurationSamples,
}

#[derive(Debug)]
struct WatchedWrite {
    applied: VirtualMicros,
    /// Replicas that have not reported seeing the write yet.
    pending: BTreeSet<ModelNodeId>,
    seen: u64,
    last: VirtualMicros,
}

#[derive(Debug, Default)]
pub struct VisibilityTracker {
    writes: BTreeMap<u64, WatchedWrite>,
    next: u64,
    /// One sample per tracked write: the time until all replicas that stayed awake had seen it.
    pub convergence: DurationSamples,
    /// One sample per tracked write and replica: the time until that replica had seen the write.
    pub staleness: DurationSamples,
    /// Number of times that a replica was frozen or stopped before it saw a tracked write.
    pub gone: u64,
    /// The `staleness` samples, grouped by the time-series interval in which the write was applied.
    by_interval: BTreeMap<u64, DurationSamples>,
    interval: VirtualMicros,
    begun: VirtualMicros,
}

impl VisibilityTracker {
    pub fn new(begun: VirtualMicros, interval: VirtualMicros) -> Self {
        Self { begun, interval, ..Self::default() }
    }

    /// Starts tracking when the replicas in `at` see a write that was applied at `applied`. Returns
    /// the write's id.
    pub fn track(&mut self, applied: VirtualMicros, at: impl Iterator<Item = ModelNodeId>) -> u64 {
        self.next += 1;
        let tracked = WatchedWrite { applied, pending: at.collect(), seen: 0, last: applied };
        self.writes.insert(self.next, tracked);
        self.close(self.next);
        self.next
    }

    pub fn seen(&mut self, write: u64, id: ModelNodeId, at: VirtualMicros) {
        if let Some(tracked) = self.writes.get_mut(&write)
            && tracked.pending.remove(&id)
        {
            tracked.seen += 1;
            tracked.last = tracked.last.max(at);
            let time = at - tracked.applied;
            self.staleness.add(time);
            let interval = (tracked.applied - self.begun).0 / self.interval.0.max(1);
            self.by_interval.entry(interval).or_default().add(time);
            self.close(write);
        }
    }

    /// Stops waiting for replica `id` to see `write`, because the replica was frozen or stopped.
    pub fn gone(&mut self, write: u64, id: ModelNodeId) {
        if let Some(tracked) = self.writes.get_mut(&write)
            && tracked.pending.remove(&id)
        {
            self.gone += 1;
            self.close(write);
        }
    }

    pub fn ended(&mut self, id: ModelNodeId) {
        let concerned: Vec<u64> = self.writes.keys().copied().collect();
        concerned.into_iter().for_each(|write| self.gone(write, id));
    }

    fn close(&mut self, write: u64) {
        if self.writes.get(&write).is_some_and(|tracked| tracked.pending.is_empty())
            && let Some(tracked) = self.writes.remove(&write)
            && tracked.seen > 0
        {
            self.convergence.add(tracked.last - tracked.applied);
        }
    }

    /// Returns the number of writes whose propagation time is being measured and that some replica
    /// has not seen yet.
    pub fn open(&self) -> u64 {
        self.writes.len() as u64
    }

    /// Returns the staleness statistics of the writes applied in `interval`.
    pub fn staleness_in(&self, interval: u64) -> Option<DurationSummary> {
        self.by_interval.get(&interval).map(DurationSamples::summary)
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Interval {
    /// End of the interval, in seconds since the warm-up ended.
    pub to_s: f64,
    pub replicas: u64,
    #[serde(default)]
    pub awake: u64,
    pub succeeded: u64,
    pub published: Flow,
    pub delivered: Flow,
    /// The part of `delivered` that was not broadcast but sent to a single replica, named or
    /// arbitrary. This is repair and bootstrap traffic.
    pub repair: Flow,
    #[serde(default)]
    pub delivered_bytes: BTreeMap<String, u64>,
    /// Statistics of how long the measured writes of this interval took to reach other replicas, or
    /// `None` if there are no samples.
    pub staleness: Option<DurationSummary>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_nearest_rank() {
        let mut times = DurationSamples::default();
        assert_eq!(times.summary(), DurationSummary::default());
        (1..=200).rev().for_each(|ms| times.add(VirtualMicros(ms * 1_000)));
        let summary = times.summary();
        assert_eq!((summary.count, summary.p50_ms, summary.p99_ms), (200, 100.0, 198.0));
        assert_eq!((summary.max_ms, summary.mean_ms), (200.0, 100.5));
        let percentiles = times.percentiles_ms();
        assert_eq!((percentiles.len(), percentiles[0], percentiles[1]), (101, 1.0, 2.0));
        assert_eq!((percentiles[50], percentiles[99], percentiles[100]), (100.0, 198.0, 200.0));
        let mut single = DurationSamples::default();
        assert!(single.percentiles_ms().is_empty());
        single.add(VirtualMicros(500));
        assert_eq!(single.percentiles_ms(), [0.5; 101]);
    }

    #[test]
    fn write_converges_once_awake_replicas_see_it() {
        let ids = [ModelNodeId(1), ModelNodeId(2), ModelNodeId(3)];
        let mut visibility = VisibilityTracker::new(VirtualMicros(1_000), VirtualMicros(10_000));
        let write = visibility.track(VirtualMicros(12_000), ids.into_iter());
        visibility.seen(write, ModelNodeId(1), VirtualMicros(15_000));
        visibility.seen(write, ModelNodeId(1), VirtualMicros(99_000));
        visibility.seen(write, ModelNodeId(3), VirtualMicros(14_000));
        assert_eq!((visibility.open(), visibility.convergence.summary().count), (1, 0));
        visibility.ended(ModelNodeId(2));
        visibility.gone(write, ModelNodeId(3));
        assert_eq!((visibility.open(), visibility.gone), (0, 1));
        let summary = visibility.convergence.summary();
        assert_eq!((summary.count, summary.max_ms), (1, 3.0));
        assert_eq!(visibility.staleness.summary().count, 2);
        assert_eq!(visibility.staleness_in(1).map(|summary| summary.max_ms), Some(3.0));
        assert_eq!(visibility.staleness_in(0), None);
        // A write with no other replicas to wait for completes at once and adds no sample.
        visibility.track(VirtualMicros(0), std::iter::empty());
        assert_eq!((visibility.open(), visibility.convergence.summary().count), (0, 1));
    }
}
