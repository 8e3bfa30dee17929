//! The errors that a host responds with itself. All hosts build them here, so that the same request
//! gets the same status and code everywhere.

use std::fmt::Display;
use std::ops::RangeInclusive;

use dayfly_driver::Disclosure;

use super::origin::OriginRejection;

/// An error response, as defined in `docs/reference/http-api.md`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostError {
    /// The HTTP status.
    pub status: u16,
    /// The error code.
    pub code: &'static str,
    /// The error message.
    pub message: String,
    header: Option<(&'static str, &'static str)>,
}

impl HostError {
    /// Creates an error that does not invite a retry.
    pub fn new(status: u16, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into(), header: None }
    }

    /// Creates a 503 error after which the client can safely retry.
    pub fn retryable(code: &'static str, message: impl Into<String>) -> Self {
        Self { header: Some(("retry-after", "1")), ..Self::new(503, code, message) }
    }

    /// No replica accepted the request.
    pub fn no_replica(reason: &str) -> Self {
        Self::retryable("no_replica", format!("{reason}; nothing was applied: retry the request"))
    }

    /// The replica accepted the request, but did not respond. A retry could apply a write twice.
    pub fn in_doubt() -> Self {
        Self::new(503, "no_replica", "the replica did not respond: a write may or may not have been applied")
    }

    /// The keys for checking the access token are not available.
    pub fn unchecked_token(reason: &str) -> Self {
        Self::no_replica(&format!("the token could not be checked: {reason}"))
    }

    /// The path accepts only the methods in `allowed`.
    pub fn bad_method(allowed: &'static str) -> Self {
        let message = format!("this path only accepts {}", allowed.replace(", ", " and "));
        Self { header: Some(("allow", allowed)), ..Self::new(405, "bad_method", message) }
    }

    /// The path is none of those in `available`.
    pub fn no_such_path(available: &str) -> Self {
        Self::new(404, "no_such_path", format!("no such path; the available paths are {available}"))
    }

    /// The connection ended before the request body did.
    pub fn truncated_body() -> Self {
        Self::new(400, "bad_request", "the request body was truncated; nothing was applied")
    }

    /// The period of a wake request is missing or not within `seconds`.
    pub fn bad_wake(seconds: &RangeInclusive<f64>) -> Self {
        let range = format!("a number from {} to {}", seconds.start(), seconds.end());
        Self::new(400, "bad_request", format!(r#"a wake request needs a body such as {{"seconds":30}}, with {range}"#))
    }

    /// The origin policy rejects the request. `setting` returns how users of this host write the
    /// name of a setting.
    pub fn foreign(rejection: &OriginRejection, setting: impl FnOnce(&str) -> String) -> Self {
        let (code, subject, name) = match rejection {
            OriginRejection::Origin(origin) => ("foreign_origin", format!("the origin {origin}"), "allow-origin"),
            OriginRejection::Host(host) => ("foreign_host", format!("the Host header {host}"), "allow-host"),
        };
        Self::new(403, code, format!("{subject} is not allowed; add it to {}", setting(name)))
    }

    /// The limit on long polls and event streams, which `setting` sets, is reached.
    pub fn too_many_watches(setting: &str) -> Self {
        let advice = format!("read without waiting, use another server, or raise {setting}");
        Self::retryable("too_many_waits", format!("too many clients are waiting for changes: {advice}"))
    }

    /// A save was requested, but `setting` names no directory or bucket.
    pub fn no_storage(setting: &str) -> Self {
        let message = format!("this server cannot save, because it was started without {setting}");
        Self::new(409, "no_storage", message + ": back it up with `dayfly export`")
    }

    /// The broker did not confirm a write. `connection` is `None` when disconnected, and otherwise
    /// holds the reason why the broker blocks publishers, if it does.
    pub fn unconfirmed(connection: Option<Option<impl Display>>) -> Self {
        Self::applied(&match connection {
            None => "the broker cannot be reached, so it did not confirm the write".to_owned(),
            Some(Some(reason)) => {
                format!("the broker is not accepting messages ({reason}), so it did not confirm the write")
            }
            Some(None) => "the broker did not confirm the write".to_owned(),
        })
    }

    /// The state that a response discloses could not be saved.
    pub fn not_stored(disclosure: Disclosure, reason: &str) -> Self {
        match disclosure {
            Disclosure::Acknowledgement => Self::applied(&format!("the write could not be saved: {reason}")),
            Disclosure::Observation => {
                Self::no_replica(&format!("the response depends on writes that could not be saved: {reason}"))
            }
        }
    }

    /// A write was applied, but is less durable than its confirmation requires.
    pub fn applied(cause: &str) -> Self {
        let message = format!(
            "{cause}; the write was applied on this replica, which will resend it to the broker: do not repeat the \
             write unless applying it twice is safe"
        );
        Self::new(503, "unconfirmed", message)
    }

    /// Returns the response headers.
    pub fn headers(&self) -> impl Iterator<Item = (&'static str, &'static str)> + use<> {
        [("content-type", "application/json")].into_iter().chain(self.header)
    }

    /// Returns the response body.
    pub fn body(&self) -> String {
        super::error_body(self.code, &self.message).to_string()
    }
}
