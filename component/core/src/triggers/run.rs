//! How far a trigger has got that has reached its bound.

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// A call that nobody has reported on for so long is made again: its replica may be dead.
const RUNNING_MS: u64 = 15_000;
/// The pause after a failure: doubled each time, up to the maximum.
const PAUSE_MS: u64 = 1_000;
const PAUSE_MAX_MS: u64 = 300_000;

/// Stored as JSON. Of concurrent runs the greatest counts, so the order of the fields matters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Run {
    pub is_done: bool,
    pub attempts: u32,
    /// Why the last attempt failed.
    pub error: Option<String>,
    /// When this was written, in milliseconds since 1970.
    pub at: u64,
    /// Of the trigger.
    pub id: u64,
}

impl Run {
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("texts and numbers can be JSON")
    }

    pub fn state(&self) -> &'static str {
        match (self.is_done, &self.error) {
            (true, _) => "done",
            (false, Some(_)) => "retrying",
            (false, None) => "running",
        }
    }

    /// A clock that was ahead when it wrote the run does not put that off.
    pub fn next_attempt(&self, now: Timestamp) -> Timestamp {
        let pause_ms = (PAUSE_MS << self.attempts.saturating_sub(1).min(16)).min(PAUSE_MAX_MS);
        now.min(Timestamp(self.at)).plus_ms(if self.error.is_some() { pause_ms } else { RUNNING_MS })
    }
}
