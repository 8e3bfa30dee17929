//! Metrics collected during a run: latencies, request outcomes, staleness and convergence times.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize, Serializer};

use super::broker::Flow;
use super::message::NodeId;
use super::moment::Moment;

#[derive(Clone, Debug, Default)]
pub struct Times(Vec<u64>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Spread {
    pub count: u64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
    pub mean_ms: f64,
}

impl Times {
    pub fn add(&mut self, time: Moment) {
        self.0.push(time.0);
    }

    /// Returns summary statistics with nearest-rank percentiles. All fields are 0 if there are no
    /// samples.
    pub fn spread(&self) -> Spread {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        let Some(max) = sorted.last() else { return Spread::default() };
        let rank = |share: f64| {
            let at = (sorted.len() as f64 * share).ceil() as usize;
            Moment(sorted[at.clamp(1, sorted.len()) - 1]).as_ms()
        };
        let sum: u128 = sorted.iter().map(|time| u128::from(*time)).sum();
        Spread {
            count: sorted.len() as u64,
            p50_ms: rank(0.5),
            p99_ms: rank(0.99),
            max_ms: Moment(*max).as_ms(),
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
        let at = |hundredth: usize| (hundredth * sorted.len()).div_ceil(100).max(1) - 1;
        (0..=100).map(|hundredth| Moment(sorted[at(hundredth)]).as_ms()).collect()
    }
}

/// Serializes the summary statistics instead of the individual samples.
impl Serialize for Times {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.spread().serialize(serializer)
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
    pub times: Times,
}

#[derive(Debug)]
struct Followed {
    applied: Moment,
    /// Replicas that have not reported seeing the write yet.
    pending: BTreeSet<NodeId>,
    seen: u64,
    last: Moment,
}

#[derive(Debug, Default)]
pub struct Sight {
    writes: BTreeMap<u64, Followed>,
    next: u64,
    /// One sample per tracked write: the time until all replicas that stayed awake had seen it.
    pub convergence: Times,
    /// One sample per tracked write and replica: the time until that replica had seen the write.
    pub staleness: Times,
    /// Number of times that a replica was frozen or stopped before it saw a tracked write.
    pub gone: u64,
    /// The `staleness` samples, grouped by the interval in which the write was applied.
    by_interval: BTreeMap<u64, Times>,
    interval: Moment,
    begun: Moment,
}

impl Sight {
    pub fn new(begun: Moment, interval: Moment) -> Self {
        Self { begun, interval, ..Self::default() }
    }

    /// Starts tracking when the replicas in `at` see a write that was applied at `applied`. Returns
    /// the write's id.
    pub fn follow(&mut self, applied: Moment, at: impl Iterator<Item = NodeId>) -> u64 {
        self.next += 1;
        let followed = Followed { applied, pending: at.collect(), seen: 0, last: applied };
        self.writes.insert(self.next, followed);
        self.close(self.next);
        self.next
    }

    pub fn seen(&mut self, write: u64, id: NodeId, at: Moment) {
        if let Some(followed) = self.writes.get_mut(&write)
            && followed.pending.remove(&id)
        {
            followed.seen += 1;
            followed.last = followed.last.max(at);
            let time = at - followed.applied;
            self.staleness.add(time);
            let interval = (followed.applied - self.begun).0 / self.interval.0.max(1);
            self.by_interval.entry(interval).or_default().add(time);
            self.close(write);
        }
    }

    /// Stops waiting for replica `id` to see `write`, because the replica was frozen or stopped.
    pub fn gone(&mut self, write: u64, id: NodeId) {
        if let Some(followed) = self.writes.get_mut(&write)
            && followed.pending.remove(&id)
        {
            self.gone += 1;
            self.close(write);
        }
    }

    pub fn ended(&mut self, id: NodeId) {
        let concerned: Vec<u64> = self.writes.keys().copied().collect();
        concerned.into_iter().for_each(|write| self.gone(write, id));
    }

    fn close(&mut self, write: u64) {
        if self.writes.get(&write).is_some_and(|followed| followed.pending.is_empty())
            && let Some(followed) = self.writes.remove(&write)
            && followed.seen > 0
        {
            self.convergence.add(followed.last - followed.applied);
        }
    }

    /// Returns the number of tracked writes that some replica has not seen yet.
    pub fn open(&self) -> u64 {
        self.writes.len() as u64
    }

    /// Returns the staleness statistics of the writes applied in `interval`.
    pub fn spread_of(&self, interval: u64) -> Option<Spread> {
        self.by_interval.get(&interval).map(Times::spread)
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
    /// The part of `delivered` that was addressed to one replica or to the `anyone` queue, which is
    /// repair and bootstrap traffic.
    pub repair: Flow,
    #[serde(default)]
    pub delivered_bytes: BTreeMap<String, u64>,
    /// Staleness of the tracked writes applied in this interval, or `None` if there are no samples.
    pub staleness: Option<Spread>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_times_that_occurred() {
        let mut times = Times::default();
        assert_eq!(times.spread(), Spread::default());
        (1..=200).rev().for_each(|ms| times.add(Moment(ms * 1_000)));
        let spread = times.spread();
        assert_eq!((spread.count, spread.p50_ms, spread.p99_ms), (200, 100.0, 198.0));
        assert_eq!((spread.max_ms, spread.mean_ms), (200.0, 100.5));
        let percentiles = times.percentiles_ms();
        assert_eq!((percentiles.len(), percentiles[0], percentiles[1]), (101, 1.0, 2.0));
        assert_eq!((percentiles[50], percentiles[99], percentiles[100]), (100.0, 198.0, 200.0));
        let mut single = Times::default();
        assert!(single.percentiles_ms().is_empty());
        single.add(Moment(500));
        assert_eq!(single.percentiles_ms(), [0.5; 101]);
    }

    #[test]
    fn a_write_has_converged_when_all_who_stay_awake_have_seen_it() {
        let ids = [NodeId(1), NodeId(2), NodeId(3)];
        let mut sight = Sight::new(Moment(1_000), Moment(10_000));
        let write = sight.follow(Moment(12_000), ids.into_iter());
        sight.seen(write, NodeId(1), Moment(15_000));
        sight.seen(write, NodeId(1), Moment(99_000));
        sight.seen(write, NodeId(3), Moment(14_000));
        assert_eq!((sight.open(), sight.convergence.spread().count), (1, 0));
        sight.ended(NodeId(2));
        sight.gone(write, NodeId(3));
        assert_eq!((sight.open(), sight.gone), (0, 1));
        let spread = sight.convergence.spread();
        assert_eq!((spread.count, spread.max_ms), (1, 3.0));
        assert_eq!(sight.staleness.spread().count, 2);
        assert_eq!(sight.spread_of(1).map(|spread| spread.max_ms), Some(3.0));
        assert_eq!(sight.spread_of(0), None);
        // A write with no other replicas to wait for completes at once and adds no sample.
        sight.follow(Moment(0), std::iter::empty());
        assert_eq!((sight.open(), sight.convergence.spread().count), (0, 1));
    }
}
