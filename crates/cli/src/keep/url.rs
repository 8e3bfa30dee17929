//! Wakes a replica over HTTP with `POST /v1/wake`.

use std::io::{BufRead, BufReader, Read};
use std::time::{Duration, Instant};

use dayfly_common::http::wake::STREAM_TYPE;
use serde_json::json;
use ureq::http::{Request, Response};
use ureq::{Agent, Body};

use super::response::{WakeEvent, WakeFailure, WakeFailureKind, WakeResult, header, read_body, retry_after};
use crate::client::access::Access;
use crate::client::error_response::HttpErrorResponse;

const LINE_BYTES_MAX: u64 = 64 * 1_024;

/// Wakes a replica for `seconds`. Reports the response to `on_event` and, if the response is
/// streamed, also reports when it ends.
pub fn wake(
    agent: &Agent,
    base: &str,
    access: &Access,
    seconds: u64,
    on_event: &mut impl FnMut(WakeEvent),
) -> Result<(), WakeFailure> {
    let body = json!({ "seconds": seconds }).to_string();
    let request = Request::post(format!("{base}/v1/wake")).header("content-type", "application/json");
    let request = request.header("accept", format!("application/json, {STREAM_TYPE}"));
    let begun = Instant::now();
    let request =
        access.authorize(request, body.as_bytes()).map_err(|why| WakeFailure::new(WakeFailureKind::Rejected, why))?;
    let sent = request.body(body).map_err(ureq::Error::from).and_then(|request| agent.run(request));
    let mut response = sent.map_err(|error| WakeFailure::from_transport(&error))?;
    if response.status() == 200 && header(&response, "content-type").is_some_and(|it| it == STREAM_TYPE) {
        return follow(response, base, begun + Duration::from_secs(seconds) / 2, on_event);
    }
    let body = read_body(&mut response)?;
    if response.status() != 200 {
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
    Ok(())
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
    let mut lines = BufReader::new(response.body_mut().as_reader());
    let mut responded = false;
    loop {
        let mut line = Vec::new();
        // Treat a read error or a line that is cut off like the end of the stream: either way, the
        // replica is no longer kept awake.
        let read = lines.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        let Some(status) = read.ok().and_then(|_| serde_json::from_slice::<WakeResult>(&line).ok()) else { break };
        if !responded && (status.complete || Instant::now() >= deadline) {
            responded = true;
            on_event(WakeEvent::Responded(WakeResult { is_streamed: true, ..status }));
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
        404 | 405 => "; check that the URL serves POST /v1/wake",
        _ => "",
    };
    WakeFailure { kind, message: format!("{base} returned an error: {reason}{hint}"), retry_after }
}
