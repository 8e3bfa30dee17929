//! The configuration of a soak run: cluster size, load, fault rates and duration.

use std::time::Duration;

use super::faults::SoakFaultKind;
use crate::rng::SimRng;

/// The configuration of a soak run.
#[derive(Clone, Debug)]
pub struct SoakSettings {
    /// The seed for all random choices.
    pub seed: u64,
    /// The total duration of the load.
    pub duration: Duration,
    /// How long the load runs before it is paused to verify the data.
    pub checkpoint_every: Duration,
    /// The interval between samples of resource use.
    pub sample_every: Duration,
    /// The number of native replicas. At least 2, since the first is never killed.
    pub natives: usize,
    /// The number of concurrent Lambda environments.
    pub functions: usize,
    /// The number of Node.js processes with an embedded replica.
    pub embedded: usize,
    /// The number of concurrent environments of the function that uses the Lambda layer.
    pub layers: usize,
    /// The number of Spin applications, each of which runs several instances.
    pub applications: usize,
    /// The number of clients that generate the main load.
    pub clients: usize,
    /// The number of clients that follow a counter through an event stream.
    pub watchers: usize,
    /// The mean delay between two requests of a client.
    pub pause: Duration,
    /// The kinds of faults to inject.
    pub kinds: Vec<&'static SoakFaultKind>,
    /// The names of faults that must occur. A busy machine injects faults more slowly, so the load
    /// continues until they have occurred, for up to three times `duration`.
    pub awaited_faults: &'static [&'static str],
    /// The mean interval between replica faults.
    pub fault_every: Duration,
    /// The mean interval from the end of one broker fault to the next.
    pub broker_every: Duration,
    /// The mean interval between restarts of the separate cluster that tests recovery from data
    /// directories.
    pub recovery_every: Duration,
    /// The number of awake replicas above which one of them (the combiner) merges all deltas into
    /// one broadcast.
    pub combine_above: u64,
}

impl SoakSettings {
    /// How long the cluster waits for a silent replica, in seconds. It is short, so that queues of
    /// dead replicas expire during a run.
    pub const RETENTION_S: u64 = 60;

    /// Returns the settings for a full soak run.
    pub fn soak(seed: u64, duration: Duration) -> Self {
        Self {
            seed,
            duration,
            checkpoint_every: Duration::from_secs(180).min(duration),
            sample_every: Duration::from_secs(60),
            natives: 4,
            functions: 4,
            embedded: 2,
            layers: 2,
            applications: 4,
            clients: 8,
            watchers: 6,
            pause: Duration::from_millis(60),
            kinds: SoakFaultKind::all(),
            awaited_faults: &[],
            fault_every: Duration::from_secs(4),
            broker_every: Duration::from_secs(45),
            recovery_every: Duration::from_secs(60),
            combine_above: [0, 32][SimRng::new(seed, "combining").below(2) as usize],
        }
    }

    /// Returns the settings for the short integration test: 40 s of load, without the long faults.
    pub fn short(seed: u64) -> Self {
        let duration = Duration::from_secs(40);
        let kinds = SoakFaultKind::all().into_iter().filter(|kind| !kind.is_long).collect();
        Self {
            // The interval is longer than the run, so the data is verified only once, at the end.
            checkpoint_every: Duration::from_secs(3_600),
            clients: 6,
            pause: Duration::from_millis(50),
            kinds,
            fault_every: Duration::from_millis(600),
            broker_every: Duration::from_secs(2),
            recovery_every: Duration::from_secs(20),
            combine_above: 0,
            ..Self::soak(seed, duration)
        }
    }
}
