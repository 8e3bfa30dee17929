//! Statistics of the local cluster: replica counts, client traffic and a snapshot of each replica.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dayfly_engine::contract::{Request, Response};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ClusterStats {
    pub awake: usize,
    pub dormant: usize,
    pub started: u64,
    /// Replicas that were killed at the end of their random lifetime.
    pub killed: u64,
    pub reclaimed: u64,
    /// Replicas that stopped because of an error.
    pub lost: u64,
    /// Live replicas that had finished bootstrapping when they were last awake.
    pub complete: usize,
    /// How often the last replica with the whole database stopped. Data that no other replica had
    /// received was then lost, unless it was in a checkpoint or the broker log.
    pub complete_losses: u64,
    pub extinctions: u64,
}

impl ClusterStats {
    pub fn alive(&self) -> usize {
        self.awake + self.dormant
    }

    pub fn gone(&self) -> u64 {
        self.killed + self.reclaimed + self.lost
    }
}

/// Counters of client traffic. An operation is one read or write of a key, and a batch counts as
/// the number of operations that it applied.
#[derive(Debug, Default)]
pub struct ClientTrafficCounters {
    operations: AtomicU64,
    requests: AtomicU64,
}

#[derive(Deserialize)]
struct BatchAppliedCount {
    applied: u64,
}

impl ClientTrafficCounters {
    pub fn count(&self, request: &Request, response: &Response) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        if response.status >= 300 {
            return;
        }
        let operations = if request.path == "/v1/batch" {
            serde_json::from_slice::<BatchAppliedCount>(&response.body).map_or(0, |batch| batch.applied)
        } else {
            u64::from(request.path.starts_with("/v1/data/"))
        };
        self.operations.fetch_add(operations, Ordering::Relaxed);
    }

    pub fn operations(&self) -> u64 {
        self.operations.load(Ordering::Relaxed)
    }

    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }
}

/// A snapshot of one live replica, from which `LocalKeeper` decides which replicas to wake or
/// replace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RosterEntry {
    pub name: String,
    /// The index of the replica's region in the platform's settings.
    pub region: usize,
    pub age: Duration,
    /// How long the replica has been frozen, or `None` if it is awake.
    pub frozen_for: Option<Duration>,
    /// Whether the replica is due to be killed, but is spared until another replica has copied the
    /// database from it.
    pub is_overdue: bool,
}
