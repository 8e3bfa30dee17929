//! Errors of the `dayfly` commands, and their mapping to exit codes.

use super::error_response::HttpErrorResponse;

/// A command error with a documented exit code that scripts can rely on.
#[expect(missing_docs, reason = "`url` and `reason` are self-explanatory")]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The arguments are invalid. No request was sent.
    #[error("{0}")]
    Usage(String),
    /// The connection could not be established, so no request was sent.
    #[error("cannot connect to {url}: start a cluster with `dayfly up`, or set --url ({reason})")]
    Unreachable { url: String, reason: String },
    /// A read-only request received no response.
    #[error("no response from {url}: {reason}; nothing was changed")]
    NoResponse { url: String, reason: String },
    /// A write was sent, but the client cannot determine whether it was applied.
    #[error("the write was sent, but may or may not have been applied: {0}. Read the data before you retry")]
    InDoubt(String),
    /// The cluster rejected the request without changing any data.
    #[error("{0}")]
    Rejected(HttpErrorResponse),
    /// One replica applied the write, but the broker has not confirmed it yet. The replica will
    /// republish it.
    #[error("the write was applied on one replica, which will republish it to the broker; do not repeat it ({0})")]
    Unconfirmed(HttpErrorResponse),
    /// The write was applied, but the response body or session token could not be read.
    #[error("the write was applied, so do not repeat it, but its result could not be read: {0}")]
    ResultUnreadable(String),
    /// The response does not follow the Dayfly HTTP API.
    #[error("not a valid Dayfly response: {0}")]
    InvalidResponse(String),
    /// The operation is unsafe or not permitted, and was not performed. The message explains how to
    /// proceed.
    #[error("{0}")]
    Denied(String),
    /// The broker cannot be reached.
    #[error("{0} (run `dayfly doctor` for details)")]
    NoBroker(String),
    /// The broker rejected the connection, for example because of wrong credentials.
    #[error("{0} (run `dayfly doctor` for details)")]
    BrokerRejected(String),
    /// Another replica with the same name took over this replica's inbox.
    #[error("{0}")]
    TakenOver(String),
}

impl Failure {
    /// Returns the error code for `--json`, which is the server's code if it sent one.
    pub fn code(&self) -> &str {
        match self {
            Self::Rejected(response) => response.code.as_deref().unwrap_or("invalid_response"),
            Self::Usage(_) => "usage",
            Self::Unreachable { .. } => "unreachable",
            Self::NoResponse { .. } => "no_response",
            Self::InDoubt(_) => "in_doubt",
            Self::Unconfirmed(_) => "unconfirmed",
            Self::ResultUnreadable(_) => "result_unreadable",
            Self::InvalidResponse(_) => "invalid_response",
            Self::Denied(_) => "denied",
            Self::NoBroker(_) => "no_broker",
            Self::BrokerRejected(_) => "broker_rejected",
            Self::TakenOver(_) => "taken_over",
        }
    }

    /// Returns the process exit code for this error, as listed in `dayfly --help`.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Rejected(HttpErrorResponse { code: Some(code), .. })
                if matches!(code.as_str(), "no_such_key" | "no_such_view" | "no_such_trigger") =>
            {
                4
            }
            Self::Rejected(_) | Self::InvalidResponse(_) | Self::Denied(_) | Self::BrokerRejected(_) => 1,
            Self::Usage(_) => 2,
            Self::Unreachable { .. } | Self::NoResponse { .. } | Self::NoBroker(_) => 3,
            Self::InDoubt(_) | Self::Unconfirmed(_) | Self::ResultUnreadable(_) => 5,
            Self::TakenOver(_) => 6,
        }
    }
}
