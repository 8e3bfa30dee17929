//! What can go wrong with an instance.

use std::fmt;

/// Why an instance is lost. The host goes on, and so does the database: start another replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    /// What happened.
    pub cause: Cause,
    /// The details, for people.
    pub detail: String,
}

/// What can happen to an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The guest trapped: a bug in it, or a call out of order.
    Trapped,
    /// The guest did not return within [`crate::Limits::call_ms`].
    Overran,
    /// The guest asked for more than [`crate::Limits::memory_bytes`] and gave up.
    OutOfMemory,
    /// There was no room for another instance, or the component could not be set up.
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

/// Why a call that may refuse did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The replica refused, and is as it was.
    #[error("{0}")]
    Refused(String),
    /// The instance is lost.
    #[error("{0}")]
    Lost(Lost),
}

impl From<Lost> for CallError {
    fn from(lost: Lost) -> Self {
        Self::Lost(lost)
    }
}
