//! Findings: the violations of Dayfly's guarantees that the soak test detects.

use std::collections::BTreeMap;
use std::fmt;

use dayfly_core::cell::DataType;
use serde::Serialize;
use serde_json::Value;

/// A key's name and data type.
pub type Key = (String, DataType);

/// The values read from a replica, by key. Keys that do not exist are omitted.
pub type Reading = BTreeMap<Key, Value>;

/// The kind of violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum FindingKind {
    /// A write that must be visible is missing.
    Lost,
    /// A counter exceeds the sum of its increments.
    CountedTwice,
    /// An atomic write is only partly visible.
    Torn,
    /// Deleted data has reappeared.
    Resurrected,
    /// Data is present that was never written, or whose write was rejected.
    Surplus,
    /// The decrements of a bounded counter add up to more than its initial value.
    Oversold,
    /// A bounded counter rejects a decrement although enough of its value is not reserved by any
    /// replica.
    Unsold,
    /// A value is not one that the recorded writes could have produced.
    Wrong,
    /// A read with `dayfly-after` did not reflect the writes that the token covers.
    UnseenOwnWrite,
    /// A replica reported an existing key as missing.
    Denied,
    /// The replicas did not converge.
    Disagreement,
    /// A valid request received an unexpected response.
    Response,
    /// A process exited unexpectedly or could not be started.
    Process,
}

/// A violation that the soak test detected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The kind of violation.
    pub kind: FindingKind,
    /// The affected key with its type, or the affected replica.
    pub about: String,
    /// A description: the expected and actual values, and the host and time of the relevant write.
    pub message: String,
    /// The replicas at which the violation was seen. Empty if it is not specific to a replica.
    pub at: String,
    /// The time of detection in seconds since the run began.
    pub second: u64,
}

impl Finding {
    /// Creates a finding without a location or time, which the caller can add later.
    pub fn of(kind: FindingKind, about: String, message: String) -> Self {
        Self { kind, about, message, at: String::new(), second: 0 }
    }

    /// Creates a finding about a key.
    pub fn of_key(kind: FindingKind, (name, data_type): &Key, message: String) -> Self {
        Self::of(kind, format!("{} {name}", data_type.name()), message)
    }

    /// Sets the location and time at which the violation was seen.
    pub fn located(self, at: &str, second: u64) -> Self {
        Self { at: at.to_owned(), second, ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {} s: {}: {}", self.kind, self.second, self.about, self.message)?;
        if !self.at.is_empty() {
            write!(f, " (read at {})", self.at)?;
        }
        Ok(())
    }
}
