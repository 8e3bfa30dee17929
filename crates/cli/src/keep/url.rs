//! Wakes a replica over HTTP with `POST /v1/wake`. Falls back to the streaming `GET /v1/linger` on
//! hosts without that route.

use std::io::{BufRead, BufReader, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dayfly_common::http::wake::STREAM_TYPE;
use serde_json::{Value, json};
use ureq::http::request::Builder;
use ureq::http::{self, Request, Response};
use ureq::{Agent, AsSendBody, Body};

use super::response::{WakeEvent, WakeFailure, WakeFailureKind, WakeResult, header, read_body, retry_after};
use crate::client::access::Access;
use crate::client::error_response::HttpErrorResponse;

const LINE_BYTES_MAX: u64 = 64 * 1_024;

/// Wakes a replica for `seconds`. Reports the response to `on_event` and, if the response is
/// streamed, also reports when it ends.
///
/// If the host has no `/v1/wake`, a streaming `/v1/linger` request keeps the replica awake instead.
/// `uses_linger` records this, so that later calls skip `/v1/wake`.
pub fn wake(
    agent: &Agent,
    base: &str,
    access: &Access,
    seconds: u64,
    uses_linger: &AtomicBool,
    on_event: &mut impl FnMut(WakeEvent),
) -> Result<(), WakeFailure> {
    if !uses_linger.load(Ordering::Relaxed) {
        let body = json!({ "seconds": seconds }).to_string();
        let request = Request::post(format!("{base}/v1/wake")).header("content-type", "application/json");
        let request = request.header("accept", format!("application/json, {STREAM_TYPE}"));
        let begun = Instant::now();
        let mut response = send(agent, authorized(request, body.as_bytes(), access)?.body(body))?;
        if response.status() == 200 && header(&response, "content-type").is_some_and(|it| it == STREAM_TYPE) {
            return follow(response, base, begun + Duration::from_secs(seconds) / 2, on_event);
        }
        if !matches!(response.status().as_u16(), 404 | 405) {
            let body = read_body(&mut response)?;
            if response.status().as_u16() != 200 {
                return Err(classify_error(base, &response, &body));
            }
            let response: WakeResult = serde_json::from_str(&body).map_err(|_| {
                let status = HttpErrorResponse::read(200, &body, false).reason();
                WakeFailure::new(
                    WakeFailureKind::InvalidResponse,
                    format!("{base}/v1/wake did not return a valid Dayfly response: {status}"),
                )
            })?;
            on_event(WakeEvent::Responded(response));
            return Ok(());
        }
    }
    linger(agent, base, access, seconds, uses_linger, on_event)
}

fn authorized(request: Builder, body: &[u8], access: &Access) -> Result<Builder, WakeFailure> {
    access.authorize(request, body).map_err(|why| WakeFailure::new(WakeFailureKind::Rejected, why))
}

fn send(agent: &Agent, request: http::Result<Request<impl AsSendBody>>) -> Result<Response<Body>, WakeFailure> {
    let sent = request.map_err(ureq::Error::from).and_then(|request| agent.run(request));
    sent.map_err(|error| WakeFailure::from_transport(&error))
}

/// Keeps a replica awake by holding a streaming `GET /v1/linger` request open. Older Spin
/// applications have no `/v1/wake` and support only this route.
fn linger(
    agent: &Agent,
    base: &str,
    access: &Access,
    seconds: u64,
    uses_linger: &AtomicBool,
    on_event: &mut impl FnMut(WakeEvent),
) -> Result<(), WakeFailure> {
    let begun = Instant::now();
    let request = Request::get(format!("{base}/v1/linger?seconds={seconds}"));
    let mut response = send(agent, authorized(request, &[], access)?.body(()))?;
    match response.status().as_u16() {
        200 => uses_linger.store(true, Ordering::Relaxed),
        404 | 405 => {
            let message = format!("{base} serves neither POST /v1/wake nor GET /v1/linger");
            return Err(WakeFailure::new(WakeFailureKind::Rejected, message));
        }
        _ => {
            let body = read_body(&mut response)?;
            return Err(classify_error(base, &response, &body));
        }
    }
    follow(response, base, begun + Duration::from_secs(seconds) / 2, on_event)
}

/// Reads a streamed response, in which each line is a replica status, until it ends. Reports the
/// replica as awake once, at the first line that shows a finished bootstrap or arrives after
/// `deadline`.
fn follow(
    mut response: Response<Body>,
    base: &str,
    deadline: Instant,
    on_event: &mut impl FnMut(WakeEvent),
) -> Result<(), WakeFailure> {
    let complete_in_header = header(&response, "dayfly-complete").is_none_or(|value| value != "false");
    let name = header(&response, "dayfly-replica").unwrap_or_default();
    let mut lines = BufReader::new(response.body_mut().as_reader());
    let mut responded = false;
    loop {
        let mut line = Vec::new();
        // Treat a read error like the end of the stream: either way, the replica is no longer kept
        // awake.
        let read = lines.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).unwrap_or(0);
        if read == 0 {
            break;
        }
        let late = Instant::now() >= deadline;
        let response = status(&line, &name, complete_in_header);
        if !responded && (response.complete || late) {
            responded = true;
            on_event(WakeEvent::Responded(response));
        }
    }
    if !responded {
        return Err(WakeFailure::new(
            WakeFailureKind::NoResponse,
            format!("the stream from {base} ended before the replica finished bootstrapping"),
        ));
    }
    on_event(WakeEvent::Ended);
    Ok(())
}

/// Parses a streamed status line as a wake response. `name` and `complete` come from the response
/// headers and are the defaults for missing fields.
fn status(line: &[u8], name: &str, complete: bool) -> WakeResult {
    let status: Value = serde_json::from_slice(line).unwrap_or_default();
    let text = |field: &str| status[field].as_str().map(str::to_owned);
    WakeResult {
        replica: text("replica").or_else(|| text("name")).unwrap_or_else(|| name.to_owned()),
        complete: status["complete"].as_bool().unwrap_or(complete),
        awake_until: status["awake_until"].as_u64(),
        filled_ms: status["filled_ms"].as_u64(),
        root: text("root"),
    }
}

fn classify_error(base: &str, response: &Response<Body>, body: &str) -> WakeFailure {
    let status = response.status().as_u16();
    let retry_after = retry_after(response);
    let kind = match status {
        429 => WakeFailureKind::Throttled,
        500..=599 => WakeFailureKind::Unreachable,
        _ => WakeFailureKind::Rejected,
    };
    let reason = HttpErrorResponse::read(status, body, retry_after.is_some()).reason();
    let hint = match status {
        401 | 403 if reason.contains("token") => "; pass --token with an access token that has the `admin` right",
        401 | 403 => {
            "; for a function URL with the auth type AWS_IAM, pass --aws-iam or use the target lambda:FUNCTION@REGION"
        }
        _ => "",
    };
    WakeFailure { kind, message: format!("{base} returned an error: {reason}{hint}"), retry_after }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_line_falls_back_to_headers() {
        let status = |line: &str, complete| status(line.as_bytes(), "header", complete);
        let parsed = status(r#"{"name":"r1","complete":false,"root":"00ff"}"#, true);
        assert_eq!((parsed.replica.as_str(), parsed.complete, parsed.root.as_deref()), ("r1", false, Some("00ff")));
        let parsed = status("awake\n", true);
        assert_eq!((parsed.replica.as_str(), parsed.complete, parsed.root), ("header", true, None));
        assert!(!status("awake\n", false).complete);
    }
}
