//! The keep-awake route: `POST /v1/wake` with `{"seconds":30}`.

use std::ops::RangeBounds;
use std::time::Duration;

use serde_json::{Value, json};

/// The path of the route that keeps a replica awake.
pub const PATH: &str = "/v1/wake";
/// The content type of a wake response that streams one [`WakeStatus`] per line for as long as the
/// replica should stay awake. Spin needs this, because it keeps an instance alive only while a
/// response is open.
pub const STREAM_TYPE: &str = "application/x-ndjson";

/// Parses how long the replica should stay awake. Returns `None` if the duration is missing or
/// outside the range `seconds`.
pub fn period(body: &Value, seconds: impl RangeBounds<f64>) -> Option<Duration> {
    Duration::try_from_secs_f64(body["seconds"].as_f64().filter(|it| seconds.contains(it))?).ok()
}

/// The body of the response to `POST /v1/wake`.
#[derive(Debug)]
pub struct WakeStatus<'a> {
    /// The replica's name.
    pub replica: &'a str,
    /// Whether the replica has finished bootstrapping.
    pub complete: bool,
    /// The time until which the replica stays awake, in Unix milliseconds.
    pub awake_until: Option<u64>,
    /// The duration of the bootstrap in milliseconds, if the replica is new.
    pub filled_ms: Option<u64>,
    /// The replica's state digest.
    pub root: Option<&'a str>,
}

impl WakeStatus<'_> {
    /// Converts the status to a JSON object.
    pub fn to_json(&self) -> Value {
        let Self { replica, complete, awake_until, filled_ms, root } = self;
        json!({ "replica": replica, "complete": complete, "awake_until": awake_until, "filled_ms": filled_ms, "root": root })
    }
}
