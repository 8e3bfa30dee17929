//! What the host of a polling replica reports about its object store.

use std::time::Duration;

use crate::host::FrameId;

/// How a store has responded lately. Times are on the monotonic clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreCondition {
    /// Since when requests have been without a response.
    pub silent_since: Option<Duration>,
    /// Set while the store limits the rate of writes, although no replica is committing.
    pub throttling: Option<Throttling>,
    /// Why the store rejects this replica's writes, if it does.
    pub write_rejection: Option<String>,
    /// A write that arrives at or after this time first waits for a test of the store.
    pub check_after: Option<Duration>,
    /// The frames whose outcome waits for a snapshot that they have requested.
    pub snapshot_requests: Vec<FrameId>,
}

/// A rate limit of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Throttling {
    /// When the store began to reject writes.
    pub since: Duration,
    /// Its latest response.
    pub reason: String,
}
