//! Serves `POST /v1/wake`.
//!
//! An instance that runs on demand lives only while a response is open, so it streams a status line
//! every second. `GET /v1/linger?seconds=N` is an alias.

use std::ops::RangeInclusive;
use std::time::Duration;

use dayfly_common::http::HostError;
use dayfly_common::http::wait::UNBUFFERED;
use dayfly_common::http::wake::{self, STREAM_TYPE};
use serde_json::json;

use crate::clock::{millis, now, steady, wall_ms};
use crate::message::PlainResponse;
use crate::replica::api::Request;
use crate::routes::LINGER_PATH;
use crate::runtime::HostRuntime;
use crate::state::requests::RequestProgress;
use crate::wit::Command;

const STREAM_SECONDS: RangeInclusive<f64> = 1.0..=3_600.0;
const LINE_EVERY: Duration = Duration::from_secs(1);
/// How far beyond the end of a stream the replica announces that it stays awake.
const ANNOUNCED_MARGIN_MS: u64 = 5_000;

/// Returns how long a stream lasts.
fn stream_period(request: &Request) -> Result<Duration, HostError> {
    if request.path == LINGER_PATH {
        if request.method != "GET" {
            let mut error = HostError::bad_method("GET");
            error.code = "method_not_allowed";
            return Err(error);
        }
        let seconds = request.query.split('&').find_map(|pair| pair.strip_prefix("seconds=")?.parse::<u64>().ok());
        return wake::period(json!({ "seconds": seconds }).to_string().as_bytes(), STREAM_SECONDS);
    }
    wake::period(&request.body, STREAM_SECONDS)
}

impl HostRuntime {
    pub(crate) fn serve_wake_stream(&mut self, id: u32, request: &Request) {
        let period = match stream_period(request) {
            Ok(period) => period,
            Err(error) => return self.respond(id, error),
        };
        self.driver.keep_polling(period, now());
        let until_ms = wall_ms() + millis(period);
        if self.driver.awake_until_ms() < Some(until_ms) {
            self.driver.wake(Some(until_ms + ANNOUNCED_MARGIN_MS), now());
        }
        self.open_wake_stream(id, steady() + period);
    }

    fn open_wake_stream(&mut self, id: u32, until: Duration) {
        let Some(open) = self.requests.open.get_mut(&id) else { return };
        open.progress = RequestProgress::Waking { until };
        let complete = if self.driver.is_complete() { "true" } else { "false" };
        let headers = [("content-type", STREAM_TYPE), ("dayfly-replica", &self.name), ("dayfly-complete", complete)];
        let head = PlainResponse::new(200, "").with([UNBUFFERED]).with(headers);
        self.commands.push(Command::OpenStream(open.with_cors(head).into_wit(id)));
        // The first line follows the announcement.
        self.requests.set_timer(id, Some(steady() + Duration::from_millis(1)));
    }

    /// Sends a status line, and ends the stream at `until`.
    pub(crate) fn continue_wake_stream(&mut self, id: u32, until: Duration) {
        let mut status = self.wake_status(self.driver.awake_until_ms(), self.lifecycle.bootstrap_time.map(millis));
        status["connected"] = self.driver.is_linked().into();
        self.commands.push(Command::WriteStream((id, format!("{status}\n"))));
        match until.checked_sub(steady()) {
            Some(left) => self.requests.set_timer(id, Some(steady() + left.min(LINE_EVERY))),
            None => self.close_stream(id),
        }
    }
}
