//! Detects leaks by sampling memory, queues and members during a run, and comparing late samples
//! with early ones.

use std::time::Instant;

use anyhow::{Context, Result};
use serde::Serialize;

use super::fleet::{Fleet, RequestTarget};
use super::settings::SoakSettings;
use super::write::SoakHost;
use crate::control::control;
use crate::platform::Pid;
use crate::rng::SimRng;
use crate::simulation::client::get_request;

/// The resource use of the cluster at one point in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ResourceSample {
    /// The time of the sample in seconds since the run began.
    pub second: u64,
    /// Resident memory of the native replica that is never killed, in KiB.
    pub first_native_kib: u64,
    /// Resident memory of the largest native replica, in KiB.
    pub native_kib: u64,
    /// Resident memory of the largest Lambda environment, in KiB.
    pub lambda_kib: u64,
    /// Resident memory of the largest Node.js process, in KiB.
    pub embedded_kib: u64,
    /// Resident memory of the largest extension process of the Lambda layer, in KiB.
    pub layer_kib: u64,
    /// Resident memory of the largest Spin runtime process, including all its instances, in KiB.
    pub spin_kib: u64,
    /// Memory allocated by the broker's Erlang VM, in KiB.
    pub broker_kib: u64,
    /// The number of the cluster's queues on the broker.
    pub queues: u64,
    /// The number of replicas started since the run began.
    pub lives: u64,
    /// The total number of messages in the replicas' inboxes.
    pub inbox_messages: u64,
    /// The number of members that one replica knows, including those that may be frozen or have
    /// left.
    pub members: u64,
    /// The number of live entries in one replica's store.
    pub entries: u64,
    /// The number of writer ids that one replica tracks.
    pub writers: u64,
    /// The number of writers that the cluster has folded.
    pub folded: u64,
}

impl ResourceSample {
    /// Measures the cluster's current resource use.
    ///
    /// # Errors
    /// Fails if the broker or a replica cannot be queried.
    pub fn take(fleet: &Fleet, begun: Instant) -> Result<Self> {
        let resident =
            |id: Option<u32>| id.and_then(|id| Pid::new(id).memory().ok()).map_or(0, |memory| memory.resident_kib);
        let node = |slot| resident(fleet.slot(slot).node.as_ref().map(|node| node.id()));
        let spin = |slot| resident(fleet.spin(slot).application.as_ref().map(|application| application.id()));
        let mut sample = Self {
            second: begun.elapsed().as_secs(),
            first_native_kib: node(0),
            native_kib: fleet.slots(SoakHost::Native).map(node).max().unwrap_or(0),
            lambda_kib: fleet.function(SoakHost::Lambda).largest_kib(),
            embedded_kib: fleet.slots(SoakHost::Embedded).map(node).max().unwrap_or(0),
            layer_kib: fleet.function(SoakHost::Layer).largest_kib(),
            spin_kib: fleet.slots(SoakHost::Spin).map(spin).max().unwrap_or(0),
            lives: fleet.replicas_started().into_values().sum(),
            ..Self::default()
        };
        sample.query_broker(&fleet.cluster)?;
        sample.query_replica(fleet)?;
        Ok(sample)
    }

    fn query_broker(&mut self, cluster: &str) -> Result<()> {
        let output = control(&["-q", "list_queues", "name", "messages", "--no-table-headers"])?;
        let (prefix, inboxes) = (format!("dayfly.{cluster}."), format!("dayfly.{cluster}.node."));
        for line in output.lines().filter(|line| line.starts_with(&prefix)) {
            self.queues += 1;
            let messages = line.split('\t').nth(1).and_then(|number| number.trim().parse::<u64>().ok());
            if line.starts_with(&inboxes) {
                self.inbox_messages += messages.unwrap_or(0);
            }
        }
        let total = control(&["-q", "eval", "erlang:memory(total)."])?;
        self.broker_kib = total.trim().parse::<u64>().with_context(|| format!("no number: {total}"))? / 1_024;
        Ok(())
    }

    fn query_replica(&mut self, fleet: &Fleet) -> Result<()> {
        let target: RequestTarget =
            fleet.pick(SoakHost::Native, &mut SimRng::new(self.second, "sample")).context("no node is awake")?;
        let status = fleet.request(&target, &get_request("/v1/status"))?.json()?;
        let number = |name: &str| status[name].as_u64().with_context(|| format!("no {name}: {status}"));
        (self.members, self.entries, self.writers) = (number("members")?, number("entries")?, number("writers")?);
        self.folded = status["folding"]["folded"].as_u64().context("the status has no folding count")?;
        Ok(())
    }
}

/// The minimum number of samples after the warm-up that is needed to distinguish growth from noise.
const SAMPLES_MIN: usize = 6;
/// The number of initial samples that are ignored, since processes are still starting and warming
/// up.
const WARM_UP: usize = 2;

/// The result of the leak check for one metric.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Growth {
    /// The name of the metric, with its unit.
    pub what: &'static str,
    /// The value in the first sample.
    pub first: u64,
    /// The median of the samples after the warm-up.
    pub median: u64,
    /// The value in the last sample.
    pub last: u64,
    /// The median of the first third of the samples after the warm-up.
    pub early: u64,
    /// The median of the last third of the samples.
    pub late: u64,
    /// The highest allowed median for the last third of the samples, or `None` if the metric is
    /// reported but not checked.
    pub bound: Option<u64>,
    /// An explanation of the limit.
    pub reason: &'static str,
}

impl Growth {
    /// Returns whether the metric grew beyond its limit.
    pub fn is_growth(&self) -> bool {
        self.bound.is_some_and(|bound| self.late > bound)
    }
}

/// A sampled metric and the rule that limits its growth.
struct SampledMetric {
    what: &'static str,
    of: fn(&ResourceSample) -> u64,
    bound: GrowthLimit,
    reason: &'static str,
}

/// The rule for the highest value that a metric may reach late in a run. The limit is derived from
/// the metric's median or peak in the first third of the samples.
enum GrowthLimit {
    None,
    ByMedian(fn(u64) -> u64),
    ByPeak(fn(u64) -> u64),
}

/// Returns the memory limit for a process with one replica: 9/8 of its memory use early in the run,
/// plus 6 MiB.
fn replica_memory_limit(early_kib: u64) -> u64 {
    early_kib + early_kib / 8 + (6 << 10)
}

const REPLICA_MEMORY_REASON: &str = "an eighth and 6 MiB above the first third: the state size is constant, but pages are touched gradually and each writer id takes about 100 bytes";

const METRICS: [SampledMetric; 13] = [
    SampledMetric {
        what: "memory of the native replica that is never killed, KiB",
        of: |sample| sample.first_native_kib,
        bound: GrowthLimit::ByMedian(replica_memory_limit),
        reason: REPLICA_MEMORY_REASON,
    },
    SampledMetric {
        what: "memory of the largest native replica, KiB",
        of: |sample| sample.native_kib,
        bound: GrowthLimit::ByMedian(replica_memory_limit),
        reason: REPLICA_MEMORY_REASON,
    },
    SampledMetric {
        what: "memory of the largest function, KiB",
        of: |sample| sample.lambda_kib,
        bound: GrowthLimit::ByMedian(replica_memory_limit),
        reason: REPLICA_MEMORY_REASON,
    },
    SampledMetric {
        what: "memory of the largest layer extension, KiB",
        of: |sample| sample.layer_kib,
        bound: GrowthLimit::ByMedian(replica_memory_limit),
        reason: REPLICA_MEMORY_REASON,
    },
    SampledMetric {
        what: "memory of the largest Node.js process, KiB",
        of: |sample| sample.embedded_kib,
        bound: GrowthLimit::ByPeak(|early| early + early / 4 + (16 << 10)),
        reason: "a quarter and 16 MiB above the peak of the first third: it varies with garbage collection",
    },
    SampledMetric {
        what: "memory of the largest Spin runtime, KiB",
        of: |sample| sample.spin_kib,
        bound: GrowthLimit::ByMedian(|early| early + early / 4 + (16 << 10)),
        reason: "a quarter and 16 MiB above the first third: the number of concurrent instances varies",
    },
    SampledMetric {
        what: "memory of the broker, KiB",
        of: |sample| sample.broker_kib,
        bound: GrowthLimit::ByPeak(|early| early + early / 4 + (48 << 10)),
        reason: "a quarter and 48 MiB above the peak of the first third: it fluctuates between 60 and 400 MB",
    },
    SampledMetric {
        what: "queues, excluding those of recent replicas",
        of: |sample| sample.queues,
        bound: GrowthLimit::ByMedian(|early| early + early / 4 + 16),
        reason: "a quarter and 16 above the first third: queues of dead replicas expire after the retention",
    },
    SampledMetric {
        what: "messages in inboxes",
        of: |sample| sample.inbox_messages,
        bound: GrowthLimit::ByMedian(|early| early + early / 4 + 20_000),
        reason: "a quarter and 20,000 above the first third: inboxes of frozen and dead replicas fill until they expire",
    },
    SampledMetric {
        what: "members",
        of: |sample| sample.members,
        bound: GrowthLimit::ByMedian(|early| early + early / 4 + 32),
        reason: "a quarter and 32 above the first third: dead members are dropped after the retention",
    },
    SampledMetric {
        what: "live entries",
        of: |sample| sample.entries,
        bound: GrowthLimit::ByMedian(|early| early + early / 4 + 10_000),
        reason: "a quarter and 10,000 above the first third: all keys are deleted at each checkpoint",
    },
    SampledMetric {
        what: "writers",
        of: |sample| sample.writers,
        bound: GrowthLimit::None,
        reason: "not checked: writers that wrote during an outage are kept for a week",
    },
    SampledMetric {
        what: "folded writers",
        of: |sample| sample.folded,
        bound: GrowthLimit::None,
        reason: "they take no memory",
    },
];

/// How long the queue of a stopped replica may still appear in samples, in seconds: the time until
/// the broker expires it, plus one sampling interval.
const RECENT_S: u64 = 2 * SoakSettings::RETENTION_S;

/// Subtracts one queue from each sample for every replica started in the preceding `RECENT_S`. A
/// stopped replica's queue remains until the broker expires it, so a rise in the rate of replica
/// starts would otherwise look like a queue leak.
fn without_recent(samples: &[ResourceSample]) -> Vec<ResourceSample> {
    let lives_at = |second: u64| {
        let before = samples.iter().rev().find(|sample| sample.second <= second);
        before.map_or(0, |sample| sample.lives)
    };
    let rest = |sample: &ResourceSample| {
        let recent = sample.second.checked_sub(RECENT_S).map_or(sample.lives, |then| sample.lives - lives_at(then));
        ResourceSample { queues: sample.queues.saturating_sub(recent), ..*sample }
    };
    samples.iter().map(rest).collect()
}

/// Runs the leak check on every metric. Returns an empty list if there are too few samples.
pub fn check_growth(samples: &[ResourceSample]) -> Vec<Growth> {
    let samples = &without_recent(samples)[..];
    let warm = samples.get(WARM_UP..).unwrap_or_default();
    if warm.len() < SAMPLES_MIN {
        return Vec::new();
    }
    let third = warm.len() / 3;
    let growth = |measure: &SampledMetric| {
        let median = |samples: &[ResourceSample]| {
            let mut values: Vec<u64> = samples.iter().map(measure.of).collect();
            values.sort_unstable();
            values[values.len() / 2]
        };
        let early = median(&warm[..third]);
        let bound = match measure.bound {
            GrowthLimit::None => None,
            GrowthLimit::ByMedian(bound) => Some(bound(early)),
            GrowthLimit::ByPeak(bound) => warm[..third].iter().map(measure.of).max().map(bound),
        };
        Growth {
            what: measure.what,
            first: (measure.of)(&samples[0]),
            median: median(warm),
            last: (measure.of)(&samples[samples.len() - 1]),
            early,
            late: median(&warm[warm.len() - third..]),
            bound,
            reason: measure.reason,
        }
    };
    METRICS.iter().map(growth).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(count: u64, kib: impl Fn(u64) -> u64) -> Vec<ResourceSample> {
        (0..count)
            .map(|at| ResourceSample { second: 60 * at, first_native_kib: kib(at), ..ResourceSample::default() })
            .collect()
    }

    #[test]
    fn growth_is_distinguished_from_noise() {
        let grows = |samples: &[ResourceSample]| check_growth(samples).iter().any(Growth::is_growth);
        assert!(grows(&samples(60, |at| 40_000 + at * 1_000)));
        assert!(!grows(&samples(60, |at| 40_000 + (at % 7) * 1_000)));
        // Growth during the warm-up is not a leak.
        assert!(!grows(&samples(60, |at| if at < 2 { 1_000 } else { 60_000 })));
    }

    #[test]
    fn fluctuating_broker_memory_is_not_growth() {
        let grows = |kib: fn(u64) -> u64| {
            let samples: Vec<_> =
                (0..20).map(|at| ResourceSample { broker_kib: kib(at), ..ResourceSample::default() }).collect();
            check_growth(&samples).iter().any(Growth::is_growth)
        };
        assert!(!grows(|at| if at < 10 && at % 3 > 0 { 63_000 } else { 250_000 }));
        assert!(grows(|at| 100_000 + at * 20_000));
    }

    #[test]
    fn queues_of_recent_replicas_are_not_growth() {
        let queues = |queues: fn(u64) -> u64, lives: fn(u64) -> u64| -> Vec<ResourceSample> {
            let sample = |at| ResourceSample {
                second: 60 * at,
                queues: queues(at),
                lives: lives(at),
                ..ResourceSample::default()
            };
            (0..60).map(sample).collect()
        };
        let grows = |samples: &[ResourceSample]| check_growth(samples).iter().any(Growth::is_growth);
        // In the second half, replicas start five times as often.
        let faster = |at: u64| if at < 30 { 10 * at } else { 300 + 50 * (at - 30) };
        assert!(!grows(&queues(|at| if at < 30 { 20 } else { 100 }, faster)));
        assert!(grows(&queues(|at| 20 + 2 * at, |at| 10 * at)));
    }

    #[test]
    fn too_few_samples_skip_the_check() {
        assert!(check_growth(&samples(7, |at| at << 30)).is_empty());
        assert!(!check_growth(&samples(8, |at| at)).is_empty());
    }
}
