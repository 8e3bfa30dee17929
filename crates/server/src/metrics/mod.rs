//! The Prometheus metrics served at `/metrics`.

mod outcome;
mod process;

use std::time::Duration;

use dayfly_common::metrics::HostMetrics;
use dayfly_engine::Replica;
use dayfly_engine::contract::Request;
use tokio::time::timeout;

pub use dayfly_common::metrics::{Exposition, ObservedReplica, StatusMetrics, Type, write_replicas};
pub use process::{ResponseCounts, ResponseSample, write as write_process};

/// Builds a GET request for `Replica::peek`, which queries a replica without waking it.
pub fn peek_request(path: &str, query: &str) -> Request {
    let (method, path, query) = ("GET".to_owned(), path.to_owned(), query.to_owned());
    Request { method, path, query, headers: Vec::new(), body: Vec::new() }
}

/// Combines a replica's `status` with what its host knows.
pub fn observe(replica: &Replica, status: Option<StatusMetrics>) -> ObservedReplica {
    let report = replica.report();
    let host = HostMetrics {
        is_complete: report.complete,
        is_connected: report.connected,
        is_blocked: report.blocked.is_some(),
        is_unstored: matches!(report.stored, Some(Err(_))),
        confirm_wait_s: report.confirm_wait_s,
        unsettled_frames: report.unsettled,
        freeze_gaps: report.freeze_gaps,
        freeze_gap_ms_max: report.freeze_gap_ms_max,
        store_errors: report.vault_errors,
        wakes: report.wakes,
    };
    ObservedReplica { name: replica.name().to_owned(), host, traffic: replica.traffic(), status }
}

/// Queries a replica's `/v1/status`. Returns `None` if it is frozen or does not respond within
/// `limit`.
pub async fn status_within(replica: &Replica, limit: Duration) -> Option<StatusMetrics> {
    let response = timeout(limit, replica.peek(peek_request("/v1/status", ""))).await.ok()??;
    serde_json::from_slice(&response.body).ok()
}
