//! The results of a wake request, shared by Lambda and HTTP targets.

use std::fmt;
use std::time::Duration;

use serde::Deserialize;
use ureq::Body;
use ureq::http::Response;

use crate::client::server::Silence;

const ANSWER_BYTES_MAX: u64 = 64 * 1_024;

/// The response to a wake request. All hosts use this format.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Answer {
    pub replica: String,
    pub complete: bool,
    /// End of the awake period, as Unix time in milliseconds on the replica's clock.
    pub awake_until: Option<u64>,
    /// How long the replica took to bootstrap after it started, in milliseconds.
    pub filled_ms: Option<u64>,
    pub root: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    pub kind: Kind,
    pub message: String,
    pub retry_after: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The platform's concurrency limit was reached, and the function did not run.
    Throttled,
    /// A permanent error, such as an unknown function or missing permission. The function did not
    /// run.
    Refused,
    /// The connection failed, or the platform failed before running the function.
    Unreachable,
    Function,
    Foreign,
    /// The response timed out or was cut off. The function may have run.
    Silent,
}

impl Kind {
    /// Returns whether the function ran or may have run, in which case the invocation counts as
    /// billed.
    pub fn is_billed(self) -> bool {
        match self {
            Self::Function | Self::Foreign | Self::Silent => true,
            Self::Throttled | Self::Refused | Self::Unreachable => false,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Throttled => "throttled",
            Self::Refused => "refused",
            Self::Unreachable => "unreachable",
            Self::Function => "function_error",
            Self::Foreign => "foreign",
            Self::Silent => "no_answer",
        })
    }
}

impl Trouble {
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), retry_after: None }
    }

    pub fn of_transport(error: &ureq::Error) -> Self {
        let was_sent = matches!(Silence::of(error, Duration::ZERO), Silence::NoAnswer(_));
        let is_of_tls = matches!(error, ureq::Error::Tls(_) | ureq::Error::Rustls(_));
        Self::new(if was_sent && !is_of_tls { Kind::Silent } else { Kind::Unreachable }, error.to_string())
    }
}

/// An event in the life of a wake request. For a streaming request, `Ended` follows the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Answered(Answer),
    Failed(Trouble),
    /// The streaming request that kept the replica awake has ended, possibly earlier than
    /// announced.
    Ended,
}

pub fn header(response: &Response<Body>, name: &str) -> Option<String> {
    response.headers().get(name).and_then(|value| value.to_str().ok()).map(str::to_owned)
}

pub fn retry_after(response: &Response<Body>) -> Option<Duration> {
    header(response, "retry-after").and_then(|value| value.parse().ok()).map(Duration::from_secs)
}

pub fn read_body(response: &mut Response<Body>) -> Result<String, Trouble> {
    let body = response.body_mut().with_config().limit(ANSWER_BYTES_MAX).read_to_vec();
    let body = body.map_err(|error| Trouble::new(Kind::Silent, format!("cannot read the response body: {error}")))?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}
