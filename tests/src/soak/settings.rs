//! How large a cluster is, and how long it is troubled.

use std::time::Duration;

use super::faults::Kind;
use crate::chance::Chance;

/// What a run goes by.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Decides all that is drawn.
    pub seed: u64,
    /// How long there is load.
    pub lasts: Duration,
    /// How long there is load between two checkpoints.
    pub checkpoint_every: Duration,
    /// The time from one sample of memory and queues to the next.
    pub sample_every: Duration,
    /// How many native replicas there are, at least 2: the first is never killed.
    pub natives: usize,
    /// How many functions there are at a time.
    pub functions: usize,
    /// How many applications there are, each with instances of its own.
    pub applications: usize,
    /// How many clients write.
    pub clients: usize,
    /// How many clients run cases with TTLs.
    pub ttl_clients: u32,
    /// How many clients run cases with retries.
    pub retry_clients: u32,
    /// How many others follow a value as it changes.
    pub watchers: usize,
    /// How long a client waits between two requests, on average.
    pub pause: Duration,
    /// Which kinds of faults there are.
    pub kinds: Vec<&'static Kind>,
    /// The time between two faults of replicas, on average.
    pub fault_every: Duration,
    /// That between the end of one of the broker's and the next.
    pub broker_every: Duration,
    /// That between two restarts of the replicas that only folders bring back.
    pub folders_every: Duration,
    /// From how many awake replicas on one joins the writes of all.
    pub combine_above: u64,
}

impl Settings {
    /// How long the absent are remembered: short, so that a run sees the queues of the dead go.
    pub const RETENTION_S: u64 = 60;

    /// Those of a soak.
    pub fn soak(seed: u64, lasts: Duration) -> Self {
        Self {
            seed,
            lasts,
            checkpoint_every: Duration::from_secs(180).min(lasts),
            sample_every: Duration::from_secs(60),
            natives: 4,
            functions: 4,
            applications: 4,
            clients: 8,
            ttl_clients: 10,
            retry_clients: 6,
            watchers: 6,
            pause: Duration::from_millis(60),
            kinds: Kind::all(),
            fault_every: Duration::from_secs(4),
            broker_every: Duration::from_secs(45),
            folders_every: Duration::from_secs(60),
            combine_above: [0, 32][Chance::new(seed, "combining").below(2) as usize],
        }
    }

    /// Those of a test: half a minute of load, with the kinds of faults that fit into it.
    pub fn short(seed: u64) -> Self {
        let lasts = Duration::from_secs(40);
        let kinds = Kind::all().into_iter().filter(|kind| !kind.is_long).collect();
        Self {
            // None but the last.
            checkpoint_every: Duration::from_secs(3_600),
            clients: 6,
            pause: Duration::from_millis(50),
            kinds,
            fault_every: Duration::from_millis(600),
            broker_every: Duration::from_secs(2),
            folders_every: Duration::from_secs(20),
            combine_above: 0,
            ..Self::soak(seed, lasts)
        }
    }
}
