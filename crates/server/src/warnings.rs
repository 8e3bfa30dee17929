//! Polls the replicas' status, and logs warnings about clock skew and nearly full memory limits.

use dayfly_common::warnings::{CHECK_EVERY, StatusFindings, StatusWarnings};
use tokio::time::sleep;
use tracing::warn;

use crate::metrics::StatusMetrics;

/// Runs forever. `query` returns the status of this process's awake replicas.
pub async fn follow(query: impl AsyncFn() -> Vec<StatusMetrics>) {
    let mut warnings = StatusWarnings::default();
    loop {
        sleep(CHECK_EVERY).await;
        let findings = |StatusMetrics { usage, clocks_off, .. }| StatusFindings { usage, clocks_off };
        let statuses = Vec::from_iter(query().await.into_iter().map(findings));
        warnings.note(&statuses).iter().for_each(|warning| warn!("{warning}"));
    }
}
