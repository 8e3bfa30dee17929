//! `POST /v1/wake` and its alias `GET /v1/linger?seconds=N`. The response streams a status line
//! every second, which keeps the instance alive.

use std::rc::Rc;

use dayfly_host::http::wake::{self, WakeStatus};
use serde_json::Value;
use spin_sdk::http::{IntoResponse, Response, StatusCode, body};
use spin_sdk::wasip3::http::types;
use spin_sdk::wit_bindgen::spawn;

use super::answer::{Answer, refusal};
use super::bindings::dayfly::replica::api;
use super::clock::{now, now_ms, pause};
use super::host::{Busy, Host};
use super::policy::LEASE_MS;

/// The longest period that a wake request may specify, in seconds.
const SECONDS_MAX: f64 = 3_600.0;
/// Interval between status lines, in milliseconds.
const LINE_MS: u64 = 1_000;

/// The response to a wake request: an error, or a stream of status lines.
pub enum Lingering {
    Refused(Answer),
    Begun(Result<types::Response, types::ErrorCode>),
}

impl IntoResponse for Lingering {
    fn into_response(self) -> Result<types::Response, types::ErrorCode> {
        match self {
            Self::Refused(answer) => answer.into_response(),
            Self::Begun(response) => response,
        }
    }
}

/// Validates a wake or linger request and returns the requested period in milliseconds.
fn period_ms(request: &api::Request) -> Result<u64, Answer> {
    let (method, body) = if request.path == wake::PATH {
        ("POST", serde_json::from_slice(&request.body).unwrap_or_default())
    } else {
        let seconds = request.query.split('&').find_map(|pair| pair.strip_prefix("seconds="));
        ("GET", serde_json::json!({ "seconds": seconds.and_then(|it| it.parse::<u64>().ok()) }))
    };
    if request.method != method {
        return Err(refusal(405, "method_not_allowed", &format!("{} only accepts {method}", request.path))
            .with("allow", method));
    }
    let accepts_stream =
        request.headers.iter().any(|(name, value)| name == "accept" && value.contains(wake::STREAM_TYPE));
    if request.path == wake::PATH && !accepts_stream {
        // Keepers from earlier releases cannot read a stream from this route. A 404 makes them fall
        // back to `/v1/linger`.
        let text = format!("on Spin this route responds with a stream: send `accept: {}`", wake::STREAM_TYPE);
        return Err(refusal(404, "no_such_path", &text));
    }
    let invalid = || refusal(400, "bad_request", &format!("`seconds` must be a number from 1 to {SECONDS_MAX}"));
    wake::period(&body, 1.0..=SECONDS_MAX).map(|period| period.as_millis() as u64).ok_or_else(invalid)
}

/// Keeps the replica awake for the requested period and streams its status until then.
pub async fn answer(host: &Rc<Host>, request: &api::Request) -> Lingering {
    let period_ms = match period_ms(request) {
        Ok(period_ms) => period_ms,
        Err(error) => return Lingering::Refused(error),
    };
    let busy = Busy::new(host);
    let until_ms = now_ms() + period_ms;
    if let Err(refused) = host.begin().await {
        return Lingering::Refused(refused);
    }
    // Announce the whole period once, instead of renewing it every few seconds.
    if host.state.borrow().driver.awake_until_ms().is_none_or(|awake_until_ms| awake_until_ms < until_ms) {
        host.state.borrow_mut().driver.wake(Some(until_ms + LEASE_MS / 2), now());
        host.carry_out();
    }
    let (mut lines, body) = body::stream::<Vec<u8>>();
    let lingering = Rc::clone(host);
    spawn(async move {
        let _busy = busy;
        // Sending fails once the client has disconnected, which ends the loop.
        while lines.try_send(line(&lingering)).is_ok() {
            let left_ms = until_ms.saturating_sub(now_ms());
            if left_ms == 0 {
                break;
            }
            pause(left_ms.min(LINE_MS)).await;
        }
    });
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::OK;
    let (name, complete) = (host.replica().name.clone(), host.state.borrow().driver.is_complete());
    let headers = [
        ("content-type", wake::STREAM_TYPE),
        ("dayfly-replica", name.as_str()),
        ("dayfly-complete", if complete { "true" } else { "false" }),
    ];
    for (name, value) in headers {
        let value = value.parse().expect("replica names are valid header values");
        response.headers_mut().insert(name, value);
    }
    Lingering::Begun(response.into_response())
}

impl Host {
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
        self.take(response.effects);
        serde_json::from_slice(&response.body).unwrap_or_default()
    }

    /// Returns the number of writes that the broker has not confirmed yet.
    pub fn unsent_writes(&self) -> u64 {
        self.status()["unsettled"].as_u64().unwrap_or(0)
    }
}

/// Returns the replica's wake status as one line of JSON.
fn line(host: &Host) -> Vec<u8> {
    let status = host.status();
    let state = host.state.borrow();
    let mut line = WakeStatus {
        replica: &host.replica().name,
        complete: state.driver.is_complete(),
        awake_until: state.driver.awake_until_ms(),
        filled_ms: state.filled_ms,
        root: status["root"].as_str(),
    }
    .to_json();
    line["connected"] = state.link.as_ref().is_some_and(|link| link.is_ready).into();
    let mut line = line.to_string().into_bytes();
    line.push(b'\n');
    line
}
