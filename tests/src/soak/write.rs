//! Classifies the outcome of a write as its client sees it, and derives whether it must be visible.

use std::fmt;

use anyhow::{Error, Result};
use dayfly_conformance::http::TestResponse;
use serde::Serialize;

use super::fleet::{ReplicaIdentity, RequestTarget};
use crate::platform::LambdaInvokeError;

/// The kind of host that runs a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SoakHost {
    /// A `dayfly node` process.
    Native,
    /// A function on the emulated Lambda platform in `tests/src/platform.rs`.
    Lambda,
    /// A Spin application under `spin-emulator`.
    Spin,
    /// A Node.js process with an embedded replica.
    Embedded,
    /// A Python function with the Lambda layer, on the emulated platform.
    Layer,
}

impl SoakHost {
    /// All kinds of hosts.
    pub const ALL: [Self; 5] = [Self::Native, Self::Lambda, Self::Spin, Self::Embedded, Self::Layer];
    /// The hosts that listen on a port themselves, and can serve event streams to a client.
    pub const SERVERS: [Self; 3] = [Self::Native, Self::Spin, Self::Embedded];

    /// Returns the host's name as it appears in `/v1/status`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Lambda => "lambda",
            Self::Spin => "spin",
            Self::Embedded => "embedded",
            Self::Layer => "layer",
        }
    }
}

/// The outcome of a write, as seen by its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SoakWriteOutcome {
    /// The write was applied and the broker confirmed it.
    Confirmed {
        /// The session token from `dayfly-context`, or `None` if the write changed nothing.
        token: Option<String>,
    },
    /// This replica applied the write, but the broker did not confirm it. It is lost only if the
    /// replica dies before resending it.
    Unconfirmed(ReplicaIdentity),
    /// There was no definite response, so the write may or may not be applied.
    NoResponse,
    /// The write was rejected and not applied.
    Rejected,
    /// The write was rejected because its session token would have exceeded the maximum number of
    /// writer ids.
    TokenFull,
}

impl SoakWriteOutcome {
    /// Classifies the response to a write. Returns `None` for a rejection that no valid write
    /// should get.
    pub fn of(target: &RequestTarget, response: &Result<TestResponse>) -> Option<Self> {
        let response = match response {
            Ok(response) => response,
            Err(error) if was_never_sent(error) => return Some(Self::Rejected),
            Err(_) => return Some(Self::NoResponse),
        };
        let code = response.code().unwrap_or_default();
        Some(match (response.status, code.as_str()) {
            (200 | 204, _) => Self::Confirmed { token: response.header("dayfly-context").map(str::to_owned) },
            (400, "bad_context") => Self::TokenFull,
            (503, "unconfirmed") => Self::Unconfirmed(target.identity()),
            (409, "insufficient") | (503, "not_yet" | "busy" | "no_rights") => Self::Rejected,
            (503, "no_replica") if response.header("retry-after").is_some() => Self::Rejected,
            (500..=506, _) => Self::NoResponse,
            _ => return None,
        })
    }

    /// Returns the outcome's name in reports.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Confirmed { .. } => "confirmed",
            Self::Unconfirmed(_) => "unconfirmed",
            Self::NoResponse => "no response",
            Self::Rejected | Self::TokenFull => "rejected",
        }
    }

    /// Returns whether the write must be visible after convergence. `is_alive` returns whether a
    /// replica is guaranteed to have kept the writes that the broker did not confirm.
    pub fn visibility(&self, is_alive: &dyn Fn(&ReplicaIdentity) -> bool) -> ExpectedVisibility {
        match self {
            Self::Confirmed { .. } => ExpectedVisibility::Applied,
            Self::Unconfirmed(place) if is_alive(place) => ExpectedVisibility::Applied,
            Self::Unconfirmed(_) | Self::NoResponse => ExpectedVisibility::Either,
            Self::Rejected | Self::TokenFull => ExpectedVisibility::NotApplied,
        }
    }
}

fn was_never_sent(error: &Error) -> bool {
    matches!(
        error.downcast_ref::<LambdaInvokeError>(),
        Some(LambdaInvokeError::Throttled | LambdaInvokeError::NotStarted(_) | LambdaInvokeError::Closed)
    )
}

/// Whether a write must be visible after convergence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedVisibility {
    /// The write must be visible.
    Applied,
    /// The write must not be visible.
    NotApplied,
    /// The write must be either fully visible or absent.
    Either,
}

/// The destination, time and outcome of a write request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SoakWriteAttempt {
    /// The host that received the request.
    pub host: SoakHost,
    /// The name of the replica that responded, or `None` if there was no response.
    pub replica: Option<String>,
    /// The time at which the request was sent, in milliseconds since the run began.
    pub at_ms: u64,
    /// The outcome of the write.
    pub outcome: SoakWriteOutcome,
}

impl fmt::Display for SoakWriteAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let replica = self.replica.as_deref().unwrap_or("no replica");
        let seconds = self.at_ms as f64 / 1e3;
        write!(f, "{} at {seconds:.3} s by {} ({replica})", self.outcome.name(), self.host.name())
    }
}
