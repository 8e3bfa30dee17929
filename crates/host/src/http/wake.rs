//! The keep-awake route: `POST /v1/wake` with `{"seconds":30}`.

use std::ops::RangeBounds;
use std::time::Duration;

use serde_json::{Value, json};

/// The route.
pub const PATH: &str = "/v1/wake";
/// The type of a response that stays open for the whole period, with one [`WakeStatus`] per line.
/// Spin keeps an instance only while it has an open response.
pub const STREAM_TYPE: &str = "application/x-ndjson";

/// The period in a request's body, if it is within the host's limits.
pub fn period(body: &Value, seconds: impl RangeBounds<f64>) -> Option<Duration> {
    Duration::try_from_secs_f64(body["seconds"].as_f64().filter(|it| seconds.contains(it))?).ok()
}

/// The response.
#[derive(Debug)]
pub struct WakeStatus<'a> {
    /// The replica's name.
    pub replica: &'a str,
    /// Whether it has bootstrapped.
    pub complete: bool,
    /// The end of its awake period, in milliseconds since 1970.
    pub awake_until: Option<u64>,
    /// How long its bootstrap took, if it is new.
    pub filled_ms: Option<u64>,
    /// Its state digest.
    pub root: Option<&'a str>,
}

impl WakeStatus<'_> {
    /// Converts it to a JSON object.
    pub fn to_json(&self) -> Value {
        let Self { replica, complete, awake_until, filled_ms, root } = self;
        json!({ "replica": replica, "complete": complete, "awake_until": awake_until, "filled_ms": filled_ms, "root": root })
    }
}
