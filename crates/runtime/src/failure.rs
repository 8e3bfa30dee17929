//! The reasons why a replica stops.

use std::fmt;

/// What has gone wrong, which determines the exit code of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// A setting is invalid.
    Config,
    /// The first connection to the broker or the bucket could not be established.
    Unreachable,
    /// The broker or the bucket has rejected the first connection.
    Rejected,
    /// A newer replica has the same name.
    TakenOver,
    /// The bucket of a bucket-only cluster can no longer be used.
    Bucket,
    /// The stored state or the broker log cannot be loaded.
    Data,
    /// The replica has left, but some of its data has not reached the broker, the store or a peer.
    Shutdown,
}

/// Why a replica has not stopped gracefully.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The kind of failure.
    pub kind: FailureKind,
    /// The explanation for users.
    pub reason: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if matches!(self.kind, FailureKind::Unreachable | FailureKind::Rejected) {
            f.write_str("cannot connect to the broker: ")?;
        }
        f.write_str(&self.reason)
    }
}
