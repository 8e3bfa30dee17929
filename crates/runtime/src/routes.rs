//! The routes that the host serves itself: health checks, metrics, `/v1/wake` and `/v1/save`.

use dayfly_common::http::HostError;
use dayfly_common::http::wake::{self, WakeStatus};
use dayfly_common::metrics;
use serde_json::Value;

use crate::link::ClusterLink;
use crate::message::PlainResponse;
use crate::replica::api::Request;
use crate::runtime::HostRuntime;
use crate::state::lifecycle::RuntimePhase;
use crate::state::saves::SaveRequest;

const SAVE_PATH: &str = "/v1/save";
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

impl HostRuntime {
    /// Returns the response to a request that needs neither an access token nor the replica.
    pub(crate) fn route(&self, request: &Request) -> Option<PlainResponse> {
        let has_stopped = self.lifecycle.is_leaving || self.lifecycle.phase > RuntimePhase::Running;
        let error = match &*request.path {
            "/healthz" | "/readyz" | metrics::PATH if !matches!(&*request.method, "GET" | "HEAD") => {
                HostError::bad_method("GET, HEAD")
            }
            "/healthz" if has_stopped => return Some(PlainResponse::new(503, "no replica\n")),
            "/healthz" => return Some(PlainResponse::new(200, "ok\n")),
            "/readyz" if has_stopped => HostError::retryable("ended", self.stop_message()),
            "/readyz" => {
                return Some(self.readiness().map_or_else(Into::into, |()| PlainResponse::new(200, "ready\n")));
            }
            wake::PATH | SAVE_PATH if request.method != "POST" => HostError::bad_method("POST"),
            path if !path.starts_with("/v1/") && path != metrics::PATH && !self.access.needs_token => {
                HostError::no_such_path(PATHS)
            }
            _ if has_stopped || self.is_retrying_start() => HostError::no_replica(&self.stop_message()),
            _ => return None,
        };
        Some(error.into())
    }

    pub(crate) fn stop_message(&self) -> String {
        if self.is_retrying_start() {
            return with_reason("the replica is still trying to connect to the broker", self.link_error.as_deref());
        }
        with_reason("the replica has stopped", self.lifecycle.error.as_deref())
    }

    fn readiness(&self) -> Result<(), HostError> {
        if self.is_awaiting_demand() {
            return Ok(());
        }
        let is_resting = self.is_resting();
        let (code, text, reason) = if !self.driver.is_linked() && !is_resting {
            ("not_connected", "not connected to the broker", self.link_error.as_deref())
        } else if let Some(reason) = self.link.blocked().or(self.driver.stall()) {
            ("blocked", "the broker is not accepting messages", Some(reason))
        } else if !self.driver.is_complete() && !is_resting {
            ("not_complete", "the replica is still bootstrapping", None)
        } else if let Some(reason) = self.storage.error() {
            ("not_stored", "the last save failed", Some(reason))
        } else {
            return Ok(());
        };
        Err(HostError::retryable(code, with_reason(text, reason)))
    }

    /// Returns whether a replica that has the database is between invocations, or just waking. It
    /// needs no connection then.
    fn is_resting(&self) -> bool {
        // Connecting to a bucket loads the database.
        let has_loaded = self.lifecycle.bootstrap_time.is_some()
            || matches!(self.link, ClusterLink::Bucket(_)) && self.lifecycle.phase == RuntimePhase::Running;
        let is_serving = self.driver.is_awake() && !self.driver.is_waking() && self.driver.is_linked();
        self.driver.is_short() && has_loaded && !is_serving && self.link_error.is_none()
    }

    /// Serves an authorized request for `/metrics`, `/v1/wake`, `/v1/save` or a path outside the API.
    pub(crate) fn serve_host_route(&mut self, id: u32, request: &Request) {
        if is_wake(&request.path) {
            return self.serve_wake(id, request);
        }
        if request.path == metrics::PATH {
            let response = self.metrics();
            return self.respond(id, response);
        }
        if request.path != SAVE_PATH {
            return self.respond(id, HostError::no_such_path(PATHS));
        }
        match self.reject_save(request) {
            Some(response) => self.respond(id, response),
            None => self.storage.request_save(SaveRequest::Forced(id)),
        }
    }

    pub(crate) fn wake_status(&mut self, awake_until: Option<u64>, filled_ms: Option<u64>) -> Value {
        let (status, complete) = (self.status(), self.driver.is_complete());
        WakeStatus { replica: &self.name, complete, awake_until, filled_ms, root: status["root"].as_str() }.to_json()
    }

    fn reject_save(&mut self, request: &Request) -> Option<PlainResponse> {
        if !self.storage.is_enabled() {
            return Some(HostError::no_storage("the setting data").into());
        }
        if !self.driver.is_complete() {
            return Some(HostError::retryable("not_yet", "the replica is still bootstrapping: try again").into());
        }
        self.check_session(request)
    }
}

fn with_reason(text: &str, reason: Option<&str>) -> String {
    reason.map_or_else(|| text.to_owned(), |reason| format!("{text}: {reason}"))
}
