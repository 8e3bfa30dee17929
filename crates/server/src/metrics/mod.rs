//! The Prometheus metrics served at `/metrics`.
//!
//! `exposition` writes the text format, and `observed` defines the per-replica metrics. Component
//! metrics come from `GET /v1/status`, and host metrics from the replica's report and traffic
//! counters.

mod exposition;
mod observed;
mod outcome;
mod process;

use std::time::Duration;

use dayfly_engine::Replica;
use dayfly_engine::contract::Request;
use tokio::time::timeout;

pub use exposition::{Exposition, Type};
pub use observed::{ObservedReplica, StatusMetrics, write as write_replicas};
pub use process::{ResponseCounts, ResponseSample, write as write_process};

/// Builds a GET request for `Replica::peek`, which queries a replica without waking it.
pub fn peek_request(path: &str, query: &str) -> Request {
    let (method, path, query) = ("GET".to_owned(), path.to_owned(), query.to_owned());
    Request { method, path, query, headers: Vec::new(), body: Vec::new() }
}

/// Queries a replica's `/v1/status`. Returns `None` if it is frozen or does not respond within
/// `limit`.
pub async fn status_within(replica: &Replica, limit: Duration) -> Option<StatusMetrics> {
    let response = timeout(limit, replica.peek(peek_request("/v1/status", ""))).await.ok()??;
    serde_json::from_slice(&response.body).ok()
}
