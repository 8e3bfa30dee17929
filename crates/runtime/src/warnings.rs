//! Decides when to check the replica's status for warnings. It sets no timer, since an idle process
//! may be frozen or billed, and a limit fills only while the replica works.

use std::time::Duration;

use dayfly_common::warnings::{CHECK_EVERY, StatusWarnings};
use serde_json::Value;

/// The first check is due at once, because an instance may live only for one request.
#[derive(Default)]
pub struct WarningCheck {
    next_at: Duration,
    warnings: StatusWarnings,
}

impl WarningCheck {
    pub fn is_due(&self, now: Duration) -> bool {
        self.next_at <= now
    }

    /// Returns the messages to log.
    pub fn run(&mut self, status: Value, now: Duration) -> Vec<String> {
        self.next_at = now + CHECK_EVERY;
        self.warnings.note(serde_json::from_value(status).ok().as_slice())
    }
}
