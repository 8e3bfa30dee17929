//! The replicated run record, which tracks the attempts to fire a trigger after it has reached its
//! threshold.

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// An attempt that reports no outcome within this time is retried, since its replica may have died.
const ATTEMPT_TIMEOUT_MS: u64 = 15_000;
/// Initial backoff after a failed attempt. Doubles on every failure, up to `BACKOFF_MAX_MS`.
const BACKOFF_MS: u64 = 1_000;
const BACKOFF_MAX_MS: u64 = 300_000;

/// The progress of a trigger's action, stored as JSON. Among concurrent records the greatest wins,
/// so the field order matters for the derived `Ord`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TriggerRun {
    pub is_done: bool,
    pub attempts: u32,
    /// The error from the last attempt, if it failed.
    pub error: Option<String>,
    /// Time at which this record was written, in Unix milliseconds.
    pub at: u64,
    /// Id of the trigger that this record belongs to.
    pub id: u64,
}

impl TriggerRun {
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("a run record is serializable")
    }

    pub fn state(&self) -> &'static str {
        match (self.is_done, &self.error) {
            (true, _) => "done",
            (false, Some(_)) => "retrying",
            (false, None) => "running",
        }
    }

    /// Returns the earliest time for the next attempt. The record's time is capped at `now`, so
    /// that a writer with a fast clock cannot delay the retry.
    pub fn next_attempt(&self, now: Timestamp) -> Timestamp {
        let backoff_ms = (BACKOFF_MS << self.attempts.saturating_sub(1).min(16)).min(BACKOFF_MAX_MS);
        now.min(Timestamp(self.at)).plus_ms(if self.error.is_some() { backoff_ms } else { ATTEMPT_TIMEOUT_MS })
    }
}
