//! The Prometheus metrics of a replica, which every host serves at `/metrics`.
//!
//! Component metrics come from `GET /v1/status`, and host metrics from the driver and from the
//! traffic counters.

mod exposition;
mod observed;
mod traffic;

pub use self::exposition::{Exposition, Type};
pub use self::observed::{HostMetrics, ObservedReplica, StatusMetrics, write as write_replicas};
pub use self::traffic::{Latency, Received, Sent, Traffic, Volume};

/// The path of the metrics.
pub const PATH: &str = "/metrics";
/// Version 0.0.4 of the Prometheus text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
