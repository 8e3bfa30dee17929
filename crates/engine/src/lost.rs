//! Errors from calls into a component instance.

use std::fmt;

/// A fatal error that made an instance unusable. The host and the other replicas are unaffected, so
/// the caller can start a new replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The kind of failure.
    pub cause: Cause,
    /// A human-readable description of the failure.
    pub detail: String,
}

/// The kind of failure that made an instance unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The guest trapped, because of a bug or a call in the wrong order.
    Trapped,
    /// The guest did not return within [`crate::Limits::call_ms`].
    Overran,
    /// The guest aborted after requesting more memory than [`crate::Limits::memory_bytes`].
    OutOfMemory,
    /// The instance limit was reached, or the component could not be initialized.
    NotStarted,
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self.cause {
            Cause::Trapped => "the replica trapped",
            Cause::Overran => "the replica exceeded its time limit and was stopped",
            Cause::OutOfMemory => "the replica exceeded its memory limit",
            Cause::NotStarted => "the replica cannot run",
        };
        write!(f, "{cause}: {}", self.detail)
    }
}

impl std::error::Error for Lost {}

/// The error of a call whose input the component may reject.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The component rejected the input, and its state is unchanged.
    #[error("{0}")]
    Refused(String),
    /// The instance failed and can no longer be used.
    #[error("{0}")]
    Lost(Lost),
}

impl From<Lost> for CallError {
    fn from(lost: Lost) -> Self {
        Self::Lost(lost)
    }
}
