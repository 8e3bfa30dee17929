//! The results of a wake request, shared by Lambda and HTTP targets.

use std::fmt;
use std::time::Duration;

use serde::Deserialize;
use ureq::Body;
use ureq::http::Response;

use crate::client::http::TransportError;

const RESPONSE_BYTES_MAX: u64 = 64 * 1_024;

/// The response to a wake request. All hosts use this format.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct WakeResult {
    pub replica: String,
    pub complete: bool,
    /// The time until which the replica stays awake, in Unix milliseconds on its own clock.
    pub awake_until: Option<u64>,
    /// How long the replica took to bootstrap after it started, in milliseconds.
    pub filled_ms: Option<u64>,
    pub root: Option<String>,
    /// Whether the response stays open, so that [`WakeEvent::Ended`] follows.
    #[serde(skip)]
    pub is_streamed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WakeFailure {
    pub kind: WakeFailureKind,
    pub message: String,
    pub retry_after: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeFailureKind {
    /// The platform's concurrency limit was reached, so the serverless function that hosts the
    /// replica did not run.
    Throttled,
    /// A permanent error, such as an unknown Lambda function or a missing permission. No replica
    /// was invoked.
    Rejected,
    /// The connection failed, or the platform failed before invoking a replica.
    Unreachable,
    Function,
    InvalidResponse,
    /// The response timed out or was cut off. A replica may have been invoked.
    NoResponse,
}

impl WakeFailureKind {
    /// Returns whether a replica was or may have been invoked, in which case the invocation counts
    /// as billed.
    pub fn is_billed(self) -> bool {
        match self {
            Self::Function | Self::InvalidResponse | Self::NoResponse => true,
            Self::Throttled | Self::Rejected | Self::Unreachable => false,
        }
    }
}

impl fmt::Display for WakeFailureKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Throttled => "throttled",
            Self::Rejected => "refused",
            Self::Unreachable => "unreachable",
            Self::Function => "function_error",
            Self::InvalidResponse => "foreign",
            Self::NoResponse => "no_answer",
        })
    }
}

impl WakeFailure {
    pub fn new(kind: WakeFailureKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), retry_after: None }
    }

    pub fn from_transport(error: &ureq::Error) -> Self {
        let was_sent = matches!(TransportError::of(error, Duration::ZERO), TransportError::NoResponse(_));
        let is_tls_error = matches!(error, ureq::Error::Tls(_) | ureq::Error::Rustls(_));
        Self::new(
            if was_sent && !is_tls_error { WakeFailureKind::NoResponse } else { WakeFailureKind::Unreachable },
            error.to_string(),
        )
    }
}

/// An event reported for a wake request. Some requests keep the replica awake by holding a response
/// stream open. These report `Ended` when the stream closes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WakeEvent {
    Responded(WakeResult),
    Failed(WakeFailure),
    /// The response stream that kept the replica awake has closed. The replica may therefore freeze
    /// earlier than it announced.
    Ended,
}

pub fn header(response: &Response<Body>, name: &str) -> Option<String> {
    response.headers().get(name).and_then(|value| value.to_str().ok()).map(str::to_owned)
}

pub fn retry_after(response: &Response<Body>) -> Option<Duration> {
    header(response, "retry-after").and_then(|value| value.parse().ok()).map(Duration::from_secs)
}

pub fn read_body(response: &mut Response<Body>) -> Result<String, WakeFailure> {
    let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
    let body = body.map_err(|error| {
        WakeFailure::new(WakeFailureKind::NoResponse, format!("cannot read the response body: {error}"))
    })?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}
