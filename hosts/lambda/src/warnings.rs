//! Logs warnings about nearly full memory limits and skewed clocks. A frozen process has no timers,
//! so the status is checked at the end of an invocation.

use dayfly_common::warnings::{CHECK_EVERY, StatusWarnings};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::warn;

use crate::lifecycle::RunningReplica;

#[derive(Default)]
pub struct WarningLog(Mutex<Checks>);

#[derive(Default)]
struct Checks {
    last_at: Option<Instant>,
    warnings: StatusWarnings,
}

impl WarningLog {
    /// Checks a replica that is awake and has the database, unless the last check is recent.
    pub async fn check(&self, running: &RunningReplica) {
        let mut checks = self.0.lock().await;
        if !running.replica.report().complete || checks.last_at.is_some_and(|at| at.elapsed() < CHECK_EVERY) {
            return;
        }
        let Ok(status) = serde_json::from_value(running.status().await) else { return };
        checks.last_at = Some(Instant::now());
        checks.warnings.note(&[status]).iter().for_each(|warning| warn!("{warning}"));
    }
}
