//! `POST /v1/wake` and its alias `GET /v1/linger?seconds=N`. The response streams a status line
//! every second, which keeps the instance alive.

use std::rc::Rc;

use dayfly_common::http::wake::{self, WakeStatus};
use serde_json::Value;
use spin_sdk::http::{IntoResponse, Response, StatusCode, body};
use spin_sdk::wasip3::http::types;
use spin_sdk::wit_bindgen::spawn;

use super::bindings::dayfly::replica::api;
use super::clock::{now, now_ms, sleep_ms};
use super::host::{RequestGuard, SpinHost};
use super::policy::AWAKE_PERIOD_MS;
use super::response::{SpinResponse, error_response};

/// The longest time for which a `/v1/wake` request may keep the replica awake, in seconds.
const SECONDS_MAX: f64 = 3_600.0;
/// Interval between status lines, in milliseconds.
const LINE_MS: u64 = 1_000;

/// The response to `/v1/wake`: an error, or a stream of status lines.
pub enum WakeResponse {
    Rejected(SpinResponse),
    Streaming(Result<types::Response, types::ErrorCode>),
}

impl IntoResponse for WakeResponse {
    fn into_response(self) -> Result<types::Response, types::ErrorCode> {
        match self {
            Self::Rejected(reply) => reply.into_response(),
            Self::Streaming(response) => response,
        }
    }
}

/// Validates a `/v1/wake` or `/v1/linger` request, and returns how many milliseconds the replica
/// should stay awake.
fn period_ms(request: &api::Request) -> Result<u64, SpinResponse> {
    let (method, body) = if request.path == wake::PATH {
        ("POST", serde_json::from_slice(&request.body).unwrap_or_default())
    } else {
        let seconds = request.query.split('&').find_map(|pair| pair.strip_prefix("seconds="));
        ("GET", serde_json::json!({ "seconds": seconds.and_then(|it| it.parse::<u64>().ok()) }))
    };
    if request.method != method {
        return Err(error_response(405, "method_not_allowed", &format!("{} only accepts {method}", request.path))
            .with_header("allow", method));
    }
    let accepts_stream =
        request.headers.iter().any(|(name, value)| name == "accept" && value.contains(wake::STREAM_TYPE));
    if request.path == wake::PATH && !accepts_stream {
        // Older versions of `dayfly keep` cannot read a streamed response from `/v1/wake`, and are
        // recognised by the missing `accept` header. A 404 makes them fall back to `/v1/linger`.
        let text = format!("on Spin this route responds with a stream: send `accept: {}`", wake::STREAM_TYPE);
        return Err(error_response(404, "no_such_path", &text));
    }
    let invalid = || error_response(400, "bad_request", &format!("`seconds` must be a number from 1 to {SECONDS_MAX}"));
    wake::period(&body, 1.0..=SECONDS_MAX).map(|period| period.as_millis() as u64).ok_or_else(invalid)
}

/// Keeps the replica awake for the requested period, and streams its status throughout that period.
pub async fn handle_wake(host: &Rc<SpinHost>, request: &api::Request) -> WakeResponse {
    let period_ms = match period_ms(request) {
        Ok(period_ms) => period_ms,
        Err(error) => return WakeResponse::Rejected(error),
    };
    let busy = RequestGuard::new(host);
    let until_ms = now_ms() + period_ms;
    if let Err(rejection) = host.ensure_awake().await {
        return WakeResponse::Rejected(rejection);
    }
    // A replica normally promises its peers to stay awake for a few seconds, and keeps renewing
    // that promise. Send a single promise that covers the whole requested period instead.
    if host.state.borrow().driver.awake_until_ms().is_none_or(|awake_until_ms| awake_until_ms < until_ms) {
        host.state.borrow_mut().driver.wake(Some(until_ms + AWAKE_PERIOD_MS / 2), now());
        host.run_tasks();
    }
    let (mut lines, body) = body::stream::<Vec<u8>>();
    let task_host = Rc::clone(host);
    spawn(async move {
        let _busy = busy;
        // Sending fails once the client has disconnected, which ends the loop.
        while lines.try_send(status_line(&task_host)).is_ok() {
            let left_ms = until_ms.saturating_sub(now_ms());
            if left_ms == 0 {
                break;
            }
            sleep_ms(left_ms.min(LINE_MS)).await;
        }
    });
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::OK;
    let (name, complete) = (host.replica().name.clone(), host.state.borrow().driver.is_complete());
    let headers = [
        dayfly_common::http::wait::UNBUFFERED,
        ("content-type", wake::STREAM_TYPE),
        ("dayfly-replica", name.as_str()),
        ("dayfly-complete", if complete { "true" } else { "false" }),
    ];
    for (name, value) in headers {
        let value = value.parse().expect("replica names are valid header values");
        response.headers_mut().insert(name, value);
    }
    WakeResponse::Streaming(response.into_response())
}

impl SpinHost {
    /// Returns the replica's `/v1/status` document.
    pub fn status(&self) -> Value {
        let request = api::Request {
            method: "GET".to_owned(),
            path: "/v1/status".to_owned(),
            query: String::new(),
            headers: Vec::new(),
            body: Vec::new(),
        };
        let response = api::invoke(&request);
        self.apply_effects(response.effects);
        serde_json::from_slice(&response.body).unwrap_or_default()
    }

    /// Returns the number of writes that the broker has not confirmed yet.
    pub fn unsent_writes(&self) -> u64 {
        self.status()["unsettled"].as_u64().unwrap_or(0)
    }
}

/// Returns the replica's wake status as one line of JSON.
fn status_line(host: &SpinHost) -> Vec<u8> {
    let status = host.status();
    let state = host.state.borrow();
    let mut status_line = WakeStatus {
        replica: &host.replica().name,
        complete: state.driver.is_complete(),
        awake_until: state.driver.awake_until_ms(),
        filled_ms: state.bootstrap_ms,
        root: status["root"].as_str(),
    }
    .to_json();
    status_line["connected"] = state.connection.as_ref().is_some_and(|link| link.is_ready).into();
    let mut status_line = status_line.to_string().into_bytes();
    status_line.push(b'\n');
    status_line
}
