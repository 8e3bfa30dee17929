//! What the platform counts.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dayfly_engine::contract::{Request, Response};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Census {
    pub awake: usize,
    pub dormant: usize,
    pub started: u64,
    /// Killed at random.
    pub killed: u64,
    pub reclaimed: u64,
    /// Lost by a fault of their own.
    pub lost: u64,
    /// How many of the living had the whole database when they were last awake.
    pub complete: usize,
    /// How often the last of these ended: what the others had not been handed was lost, unless it was stored or logged.
    pub complete_losses: u64,
    pub extinctions: u64,
}

impl Census {
    pub fn alive(&self) -> usize {
        self.awake + self.dormant
    }

    pub fn gone(&self) -> u64 {
        self.killed + self.reclaimed + self.lost
    }
}

/// Counts what clients do. An operation is one write or read of a key; a batch counts what it holds.
#[derive(Debug, Default)]
pub struct Traffic {
    operations: AtomicU64,
    requests: AtomicU64,
}

#[derive(Deserialize)]
struct Applied {
    applied: u64,
}

impl Traffic {
    pub fn count(&self, request: &Request, response: &Response) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        if response.status >= 300 {
            return;
        }
        let operations = if request.path == "/v1/batch" {
            serde_json::from_slice::<Applied>(&response.body).map_or(0, |batch| batch.applied)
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub name: String,
    /// Its region's place in the list of regions.
    pub region: usize,
    pub age: Duration,
    /// How long it has been frozen; none: it is awake.
    pub frozen_for: Option<Duration>,
    /// Whether its life is over, and it goes on only until another has the whole database.
    pub is_overdue: bool,
}
