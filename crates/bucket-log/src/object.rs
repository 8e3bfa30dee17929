//! The requests that the protocol makes to an object store, and their outcomes.

use std::time::Duration;

/// The key of the only object that changes.
pub const HEAD_KEY: &str = "head";
/// The object that holds the database's id, so that the loss of the head is noticed.
pub(crate) const DATABASE_KEY: &str = "database";
/// The object on which conditional writes are tested.
pub(crate) const CHECK_KEY: &str = "check";

/// The object that lists the uploads of the next snapshot.
pub(crate) const ATTEMPTS_KEY: &str = "attempts";

/// The precondition of a PUT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// None.
    Always,
    /// The object does not exist.
    Absent,
    /// The object has this ETag.
    Matches(String),
}

/// A request for an object. Keys are relative to the cluster's prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObjectRequest {
    /// Reads an object.
    Get {
        /// The object's key.
        key: String,
        /// The ETag of a version that need not be returned.
        known: Option<String>,
        /// The object's size, or 0 if it is unknown.
        bytes: u64,
    },
    /// Stores a body under a key.
    Put(String, Vec<u8>, Condition),
    /// Deletes the object with this key.
    Delete(String),
    /// Lists the first page of keys.
    List,
}

impl ObjectRequest {
    pub(crate) fn get(key: &str) -> Self {
        Self::Get { key: key.to_owned(), known: None, bytes: 0 }
    }
}

/// The result of an [`ObjectRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObjectOutcome {
    /// The request succeeded. Holds the object's ETag and, for a GET, its body.
    Done(String, Vec<u8>),
    /// The listed keys.
    Listed(Vec<String>),
    /// The object still has the known ETag.
    Unchanged,
    /// The object does not exist.
    Missing,
    /// The precondition does not hold.
    Mismatch,
    /// The same at a home, which returns the current head with its ETag, and lets this writer go next.
    Overtaken(String, Vec<u8>),
    /// The store did nothing, because of a concurrent request.
    Busy,
    /// The store did nothing, because of a rate limit.
    Throttled(String),
    /// The request failed for a reason that may pass. A PUT may yet take effect.
    Failed(String),
    /// The store rejects the request until the configuration is changed.
    Rejected(String),
}

impl ObjectOutcome {
    /// Describes an outcome that its request did not expect.
    pub(crate) fn into_error(self) -> String {
        match self {
            Self::Failed(reason) | Self::Rejected(reason) => reason,
            Self::Throttled(reason) => format!("the store is limiting the rate of requests ({reason})"),
            Self::Busy => "the store keeps reporting a concurrent request".to_owned(),
            _ => "the store sent an unexpected response".to_owned(),
        }
    }
}

/// The outcome of a request, and the store's time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectReply {
    /// The result.
    pub outcome: ObjectOutcome,
    /// The time of the response on the store's clock, in Unix milliseconds.
    pub date_ms: Option<u64>,
    /// How long the store wants the next attempt to wait.
    pub retry_after: Duration,
}

impl From<ObjectOutcome> for ObjectReply {
    fn from(outcome: ObjectOutcome) -> Self {
        Self { outcome, date_ms: None, retry_after: Duration::ZERO }
    }
}
