//! Serves `POST /v1/wake`.
//!
//! A resident process outlives the response. An instance that runs on demand lives only while a
//! response is open, so it streams a status line every second. There, `GET /v1/linger?seconds=N` is
//! an alias.

use std::ops::RangeInclusive;
use std::time::Duration;

use dayfly_common::http::HostError;
use dayfly_common::http::wait::UNBUFFERED;
pub use dayfly_common::http::wake::PATH;
use dayfly_common::http::wake::{self, STREAM_TYPE, WakeStatus};
use dayfly_driver::Grant;
use serde_json::{Value, json};

use crate::clock::millis;
use crate::context::Context;
use crate::host::Host;
use crate::message::PlainResponse;
use crate::open_requests::RequestProgress;
use crate::paths::{LINGER_PATH, PATHS};
use crate::replica::Request;
use crate::wit::Command;

const STREAM_SECONDS: RangeInclusive<f64> = 1.0..=3_600.0;
const LINE_EVERY: Duration = Duration::from_secs(1);
/// How far beyond the end of a stream the replica announces that it stays awake.
const ANNOUNCED_MARGIN_MS: u64 = 5_000;

pub fn serve(host: &mut Host, id: u32, request: &Request) {
    let is_stream = host.cx.settings.is_on_demand();
    let period = match period_of(request, is_stream) {
        Ok(period) => period,
        Err(error) => return host.respond(id, error),
    };
    host.cx.driver.keep_polling(period, host.cx.clock.now());
    if is_stream { open_stream(host, id, period) } else { respond_once(host, id, period) }
}

fn period_of(request: &Request, is_stream: bool) -> Result<Duration, HostError> {
    if request.path != LINGER_PATH {
        return wake::period(&request.body, if is_stream { STREAM_SECONDS } else { wake::SECONDS });
    }
    if !is_stream {
        return Err(HostError::no_such_path(PATHS));
    }
    if request.method != "GET" {
        let mut error = HostError::bad_method("GET");
        error.code = "method_not_allowed";
        return Err(error);
    }
    let seconds = request.query.split('&').find_map(|pair| pair.strip_prefix("seconds=")?.parse::<u64>().ok());
    wake::period(json!({ "seconds": seconds }).to_string().as_bytes(), STREAM_SECONDS)
}

fn respond_once(host: &mut Host, id: u32, period: Duration) {
    let cx = &mut host.cx;
    let mut until_ms = cx.clock.wall_ms() + millis(period);
    if cx.driver.is_short() {
        // The replica cannot run beyond the invocation's deadline.
        until_ms = until_ms.min(cx.driver.awake_until_ms().unwrap_or_default());
        cx.driver.grant(Grant { until_ms, quiet_ms: None }, cx.clock.now());
    }
    let response = PlainResponse::json(200, &status(cx, Some(until_ms), None)).with([("dayfly-replica", &cx.name)]);
    host.respond(id, response);
}

fn open_stream(Host { cx, open: all, .. }: &mut Host, id: u32, period: Duration) {
    let until_ms = cx.clock.wall_ms() + millis(period);
    if cx.driver.awake_until_ms() < Some(until_ms) {
        cx.driver.wake(Some(until_ms + ANNOUNCED_MARGIN_MS), cx.clock.now());
    }
    let Some(open) = all.get_mut(id) else { return };
    open.progress = RequestProgress::Waking { until: cx.clock.steady() + period };
    let complete = if cx.driver.is_complete() { "true" } else { "false" };
    let headers = [("content-type", STREAM_TYPE), ("dayfly-replica", &cx.name), ("dayfly-complete", complete)];
    let head = PlainResponse::new(200, "").with([UNBUFFERED]).with(headers);
    cx.commands.push(Command::OpenStream(open.with_cors(head).into_wit(id)));
    // The first line follows the announcement.
    all.set_timer(id, Some(cx.clock.steady() + Duration::from_millis(1)));
}

/// Sends a status line, and ends the stream at `until`.
pub fn continue_stream(Host { cx, open, .. }: &mut Host, id: u32, until: Duration) {
    let mut status = status(cx, cx.driver.awake_until_ms(), cx.state.bootstrap_time.map(millis));
    status["connected"] = cx.driver.is_linked().into();
    cx.commands.push(Command::WriteStream((id, format!("{status}\n"))));
    match until.checked_sub(cx.clock.steady()) {
        Some(left) => open.set_timer(id, Some(cx.clock.steady() + left.min(LINE_EVERY))),
        None => open.close_stream(cx, id),
    }
}

fn status(cx: &mut Context, awake_until: Option<u64>, filled_ms: Option<u64>) -> Value {
    let (status, complete) = (cx.status(), cx.driver.is_complete());
    WakeStatus { replica: &cx.name, complete, awake_until, filled_ms, root: status["root"].as_str() }.to_json()
}
