//! The keep-awake route: `POST /v1/wake` with `{"seconds":30}`.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::{Value, json};

use super::HostError;

/// The path of the route that keeps a replica awake.
pub const PATH: &str = "/v1/wake";
/// The content type of a wake response that streams one [`WakeStatus`] per line for as long as the
/// replica should stay awake. Spin needs this, because it keeps an instance alive only while a
/// response is open.
pub const STREAM_TYPE: &str = "application/x-ndjson";

/// The range of `seconds`, except on Spin and in the Lambda function.
pub const SECONDS: RangeInclusive<f64> = 1.0..=840.0;

/// Parses a request body, and returns how long the replica should stay awake.
///
/// # Errors
/// Fails if the period is missing or outside the range `seconds`.
pub fn period(body: &[u8], seconds: RangeInclusive<f64>) -> Result<Duration, HostError> {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let valid = body["seconds"].as_f64().filter(|it| seconds.contains(it));
    valid.map(Duration::from_secs_f64).ok_or_else(|| HostError::bad_wake(&seconds))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn period_is_parsed_and_validated() {
        assert_eq!(period(br#"{"seconds":30}"#, SECONDS), Ok(Duration::from_secs(30)));
        assert_eq!(period(br#"{"seconds":1.5,"more":1}"#, SECONDS), Ok(Duration::from_millis(1_500)));
        for wrong in [&b""[..], b"30", b"{}", br#"{"seconds":"30"}"#, br#"{"seconds":0}"#, br#"{"seconds":841}"#] {
            assert_eq!(period(wrong, SECONDS), Err(HostError::bad_wake(&SECONDS)), "{wrong:?}");
        }
    }
}
