//! The routes that the host serves itself: health checks, `/v1/wake` and `/v1/save`.

use std::ops::RangeInclusive;

use dayfly_common::http::wake::{self, WakeStatus};
use dayfly_driver::Grant;

use crate::clock::{millis, now, wall_ms};
use crate::message::{self, PlainResponse};
use crate::replica::api::Request;
use crate::runtime::HostRuntime;
use crate::state::lifecycle::RuntimePhase;

const SAVE_PATH: &str = "/v1/save";
const WAKE_SECONDS: RangeInclusive<f64> = 1.0..=840.0;

pub fn is_host_route(path: &str) -> bool {
    !path.starts_with("/v1/") || matches!(path, wake::PATH | SAVE_PATH)
}

/// Returns whether requests for this path are served without waiting for the bootstrap.
pub fn is_monitoring(path: &str) -> bool {
    matches!(path, "/v1/status" | "/v1/openapi.json")
}

impl HostRuntime {
    /// Returns the response to a request that needs neither an access token nor the replica.
    pub(crate) fn route(&self, request: &Request) -> Option<PlainResponse> {
        let has_stopped = self.lifecycle.is_leaving || self.lifecycle.phase > RuntimePhase::Running;
        let only = |methods| {
            let text = format!("this path only accepts {methods}");
            PlainResponse::error(405, "bad_method", &text).with([("allow", methods)])
        };
        Some(match &*request.path {
            "/healthz" | "/readyz" if !matches!(&*request.method, "GET" | "HEAD") => only("GET, HEAD"),
            "/healthz" if has_stopped => PlainResponse::new(503, "no replica\n"),
            "/healthz" => PlainResponse::new(200, "ok\n"),
            "/readyz" if has_stopped => PlainResponse::retryable("ended", &self.stop_message()),
            "/readyz" => self.readiness(),
            wake::PATH | SAVE_PATH if request.method != "POST" => only("POST"),
            path if !path.starts_with("/v1/") => {
                let text = "no such path; the available paths are /v1/…, /healthz and /readyz";
                PlainResponse::error(404, "no_such_path", text)
            }
            _ if has_stopped || self.is_retrying_start() => PlainResponse::no_replica(&self.stop_message()),
            _ => return None,
        })
    }

    pub(crate) fn stop_message(&self) -> String {
        if self.is_retrying_start() {
            return with_reason("the replica is still trying to connect to the broker", self.link_error.as_deref());
        }
        with_reason("the replica has stopped", self.lifecycle.error.as_deref())
    }

    fn readiness(&self) -> PlainResponse {
        let (code, text, reason) = if !self.driver.is_linked() {
            ("not_connected", "not connected to the broker", self.link_error.as_deref())
        } else if let Some(reason) = self.link.blocked().or(self.driver.stall()) {
            ("blocked", "the broker is not accepting messages", Some(reason))
        } else if !self.driver.is_complete() {
            ("not_complete", "the replica is still bootstrapping", None)
        } else if let Some(reason) = self.storage.error.as_deref() {
            ("not_stored", "the last save failed", Some(reason))
        } else {
            return PlainResponse::new(200, "ready\n");
        };
        PlainResponse::retryable(code, &with_reason(text, reason))
    }

    /// Serves an authorized request for `/v1/wake` or `/v1/save`.
    pub(crate) fn serve_host_route(&mut self, id: u32, request: &Request) {
        let response = if request.path == wake::PATH { Some(self.wake(request)) } else { self.reject_save(request) };
        match response {
            Some(response) => self.respond(id, response),
            None => self.storage.force_save(id),
        }
    }

    fn wake(&mut self, request: &Request) -> PlainResponse {
        let Some(period) = wake::period(&serde_json::from_slice(&request.body).unwrap_or_default(), WAKE_SECONDS)
        else {
            let text = r#"a wake request needs a body such as {"seconds":30}, with a number from 1 to 840"#;
            return PlainResponse::error(400, "bad_request", text);
        };
        let mut until_ms = wall_ms() + millis(period);
        if self.driver.is_short() {
            // The replica cannot run beyond the invocation's deadline.
            until_ms = until_ms.min(self.driver.awake_until_ms().unwrap_or_default());
            self.driver.grant(Grant { until_ms, quiet_ms: None }, now());
        }
        let status = self.status();
        let status = WakeStatus {
            replica: &self.name,
            complete: self.driver.is_complete(),
            awake_until: Some(until_ms),
            filled_ms: None,
            root: status["root"].as_str(),
        };
        PlainResponse::json(200, &status.to_json()).with([("dayfly-replica", &self.name)])
    }

    fn reject_save(&mut self, request: &Request) -> Option<PlainResponse> {
        if !self.storage.is_enabled() {
            let text = "this replica cannot save, because data is not set: back it up with `dayfly export`";
            return Some(PlainResponse::error(409, "no_storage", text));
        }
        if !self.driver.is_complete() {
            return Some(PlainResponse::retryable("not_yet", "the replica is still bootstrapping: try again"));
        }
        // A status request shows whether the replica has the session's writes.
        let mut status = message::request("GET".to_owned(), "/v1/status".to_owned(), Vec::new());
        status.headers.extend(request.headers.iter().filter(|(name, _)| name == "dayfly-after").cloned());
        Some(self.invoke(&status).0).filter(|response| response.status != 200)
    }
}

fn with_reason(text: &str, reason: Option<&str>) -> String {
    reason.map_or_else(|| text.to_owned(), |reason| format!("{text}: {reason}"))
}
