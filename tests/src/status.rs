//! The fields of `/v1/status` that tests use, mainly to detect that a cluster has converged.

use serde::Deserialize;

/// A replica's response to `GET /v1/status`.
#[derive(Clone, Debug, Deserialize)]
pub struct StatusResponse {
    /// The replica's name.
    pub name: String,
    /// The replica's state digest.
    pub root: String,
    /// Whether the replica has finished bootstrapping.
    pub complete: bool,
    /// The number of writes that the broker has not confirmed.
    pub unsettled: u64,
    /// The progress of anti-entropy repair.
    pub repair: RepairStatusFields,
    /// The number of live entries in the replica's store.
    pub entries: u64,
    /// The replica's incarnation, which increases with each restart.
    pub incarnation: u64,
    /// The replica's activity as combiner.
    pub combining: CombiningStatusFields,
    /// The replica's view of the broker log.
    pub log: LogStatusFields,
    /// Statistics on folding. Older versions omit this field.
    #[serde(default)]
    pub folding: FoldingStatusFields,
}

/// Statistics on folding.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct FoldingStatusFields {
    /// The number of internal store entries that hold metadata for garbage collection and tokens.
    pub entries: u64,
}

/// Statistics on a replica's work as combiner.
#[derive(Clone, Debug, Deserialize)]
pub struct CombiningStatusFields {
    /// The number of deltas that other replicas have sent to this one, to be merged and broadcast
    /// together.
    pub shares: u64,
}

/// A replica's view of the broker log.
#[derive(Clone, Debug, Deserialize)]
pub struct LogStatusFields {
    /// The time at which the latest full copy of the state began to be written to the broker log,
    /// or 0 if the replica knows of none.
    pub snapshot: u64,
    /// Whether the log may lack data that the replica holds. Older versions omit this field.
    #[serde(default)]
    pub checking: bool,
    /// The number of full copies of its state that the replica has written to the broker log.
    pub written: u64,
}

/// The progress of a replica's anti-entropy repair.
#[derive(Clone, Debug, Deserialize)]
pub struct RepairStatusFields {
    /// The number of repair sessions in progress.
    pub sessions: u64,
    /// The number of ranges of missing entries that the replica has yet to request from a peer.
    pub pending_ranges: u64,
    /// The total size of the repair responses received, in bytes.
    pub received_bytes: u64,
    /// The number of entries held by the peers from which the replica bootstraps.
    pub expected_entries: u64,
}

impl StatusResponse {
    /// Returns whether the replica has bootstrapped and has no unconfirmed writes or pending
    /// repairs.
    pub fn is_done(&self) -> bool {
        self.complete && self.unsettled == 0 && self.repair.sessions == 0 && self.repair.pending_ranges == 0
    }
}
