//! Classifies the paths of requests.

use dayfly_common::http::wake;
use dayfly_common::metrics;

pub const SAVE_PATH: &str = "/v1/save";
/// An alias of the route for wake requests.
pub const LINGER_PATH: &str = "/v1/linger";
pub const PATHS: &str = "/v1/…, /healthz, /readyz and /metrics";

pub fn is_host_route(path: &str) -> bool {
    !path.starts_with("/v1/") || is_wake(path) || path == SAVE_PATH
}

/// Returns whether `path` is a health check, which anyone may make.
pub fn is_probe(path: &str) -> bool {
    matches!(path, "/healthz" | "/readyz")
}

pub fn is_wake(path: &str) -> bool {
    matches!(path, wake::PATH | LINGER_PATH)
}

/// Returns whether responses for this path show no data.
pub fn is_monitoring(path: &str) -> bool {
    matches!(path, "/v1/status" | "/v1/openapi.json" | metrics::PATH)
}
