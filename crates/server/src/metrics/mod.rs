//! The Prometheus metrics served at `/metrics`.
//!
//! `exposition` writes the text format, and `observed` defines the per-replica metrics. Component
//! metrics come from `GET /v1/status`, and host metrics from the replica's report and traffic
//! counters.

mod exposition;
mod observed;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dayfly_engine::Replica;
use dayfly_engine::contract::Request;
use tokio::time::timeout;

pub use exposition::{Exposition, Type};
pub use observed::{ObservedReplica, SkewedPeer, StatusMetrics, UsageMetrics, write as write_replicas};

const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// Counts of HTTP responses by status class.
#[derive(Debug, Default)]
pub struct ResponseCounts([AtomicU64; CLASSES.len()]);

impl ResponseCounts {
    /// Counts a response with this HTTP status.
    pub fn count(&self, status: u16) {
        let class = usize::from(status / 100).clamp(1, CLASSES.len()) - 1;
        self.0[class].fetch_add(1, Ordering::Relaxed);
    }
}

/// Writes the metrics of the whole process.
pub fn write_process(page: &mut Exposition, counts: &ResponseCounts) {
    page.family("dayfly_requests_total", Type::Counter, "HTTP responses, by status class.");
    for (class, count) in CLASSES.iter().zip(&counts.0) {
        page.sample("dayfly_requests_total", &[("status", class)], count.load(Ordering::Relaxed) as f64);
    }
    if let Some(bytes) = resident_bytes() {
        let name = "dayfly_process_resident_memory_bytes";
        page.family(name, Type::Gauge, "Resident memory of the process, including all of its replicas.");
        page.sample(name, &[], bytes as f64);
    }
}

fn resident_bytes() -> Option<u64> {
    // Unlike `statm`, `status` reports kB and so does not depend on the page size.
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
}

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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    #[test]
    fn resident_memory_is_available_on_linux() {
        assert!(super::resident_bytes().expect("Linux reports VmRSS") > 100_000);
    }
}
