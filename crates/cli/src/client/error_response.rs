//! Parses HTTP error responses, and determines whether the failed write may have been applied.

use std::fmt;

use serde_json::Value;

use super::text;

const BODY_EXCERPT_CHARS: usize = 200;

/// A response with a status outside 2xx. This includes redirects, which the API never sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpErrorResponse {
    pub status: u16,
    /// The error code (see `docs/reference/http-api.md`), or `None` if the body is not a Dayfly
    /// error.
    pub code: Option<String>,
    /// The human-readable message, or an excerpt of the body if it is not a Dayfly error. The
    /// client parses only its `operation N:` prefix and never depends on the rest of the wording.
    pub message: String,
    pub has_retry_after: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailedWriteOutcome {
    /// The write was not applied, and retrying it would fail again.
    Rejected,
    /// The write was not applied, and a retry may succeed.
    Retryable,
    /// A replica applied the write and will keep publishing it until the broker confirms it. The
    /// client must not retry, or the write could be applied twice.
    Applied,
    /// The write may or may not have been applied.
    Unknown,
}

impl HttpErrorResponse {
    /// Parses the body of an error response. A body that is not in Dayfly's error format yields an
    /// error without a code.
    pub fn read(status: u16, body: &str, has_retry_after: bool) -> Self {
        let parsed = serde_json::from_str::<Value>(body).ok();
        let error = parsed.as_ref().and_then(|value| value.get("error"));
        let field = |name| error.and_then(|error| error.get(name)).and_then(Value::as_str).map(str::to_owned);
        let code = field("code");
        let message = match code {
            Some(_) => field("message").unwrap_or_default(),
            None => text::excerpt(body.trim(), BODY_EXCERPT_CHARS),
        };
        Self { status, code, message, has_retry_after }
    }

    /// Classifies the effect that the failed write had on the data.
    ///
    /// A status below 500 means that the write was not applied, even if a proxy sent it. For 5xx,
    /// the outcome is unknown unless the error code is recognized. `no_replica` is safe to retry
    /// only with a `retry-after` header, because hosts also return it when a replica dies
    /// mid-write.
    pub fn outcome(&self) -> FailedWriteOutcome {
        match (self.status, self.code.as_deref()) {
            (..500, _) | (507, Some("store_full")) => FailedWriteOutcome::Rejected,
            (503, Some("busy" | "not_yet" | "wrong_key" | "no_rights")) => FailedWriteOutcome::Retryable,
            (503, Some("unconfirmed")) => FailedWriteOutcome::Applied,
            (503, Some("no_replica")) if self.has_retry_after => FailedWriteOutcome::Retryable,
            _ => FailedWriteOutcome::Unknown,
        }
    }

    /// Returns the zero-based index of the batch operation that was rejected, parsed from a message
    /// prefix such as `operation 3: `.
    pub fn operation(&self) -> Option<usize> {
        self.message.strip_prefix("operation ")?.split_once(':')?.0.parse().ok()
    }

    /// Formats the message and error code for display, without the `operation N:` prefix.
    pub fn reason(&self) -> String {
        let message = match self.operation().and_then(|_| self.message.split_once(": ")) {
            Some((_, rest)) => rest,
            None => &self.message,
        };
        let message = text::printable(message);
        match &self.code {
            Some(code) if message.is_empty() => text::printable(code),
            Some(code) => format!("{message} ({})", text::printable(code)),
            None if message.is_empty() => format!("HTTP status {}", self.status),
            None => format!("HTTP status {}: {message}", self.status),
        }
    }
}

impl fmt::Display for HttpErrorResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code {
            Some(_) => f.write_str(&self.reason()),
            None if self.status == 403 => {
                write!(
                    f,
                    "{}; a gateway may require --header, and a Lambda function URL may require --aws-iam",
                    self.reason()
                )
            }
            None => write!(f, "not a valid Dayfly response: {}", self.reason()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_response(status: u16, code: &str, message: &str) -> HttpErrorResponse {
        HttpErrorResponse::read(
            status,
            &serde_json::json!({"error": {"code": code, "message": message}}).to_string(),
            false,
        )
    }

    #[test]
    fn outcome_follows_status_and_code() {
        let cases = [
            (400, "bad_request", "", FailedWriteOutcome::Rejected),
            (404, "no_such_key", "", FailedWriteOutcome::Rejected),
            (413, "batch_too_large", "", FailedWriteOutcome::Rejected),
            (507, "store_full", "", FailedWriteOutcome::Rejected),
            (503, "busy", "", FailedWriteOutcome::Retryable),
            (503, "not_yet", "", FailedWriteOutcome::Retryable),
            (503, "no_rights", "", FailedWriteOutcome::Retryable),
            (409, "insufficient", "", FailedWriteOutcome::Rejected),
            (503, "no_replica", "whatever this says", FailedWriteOutcome::Unknown),
            (503, "unconfirmed", "", FailedWriteOutcome::Applied),
            (503, "what_is_new", "", FailedWriteOutcome::Unknown),
            (500, "internal", "", FailedWriteOutcome::Unknown),
            (507, "other", "", FailedWriteOutcome::Unknown),
        ];
        for (status, code, message, outcome) in cases {
            assert_eq!(error_response(status, code, message).outcome(), outcome, "{status} {code} {message}");
        }
        for (status, body) in [(502, "<html>"), (503, ""), (503, "{\"error\":\"no_replica\"}")] {
            assert_eq!(
                HttpErrorResponse::read(status, body, true).outcome(),
                FailedWriteOutcome::Unknown,
                "{status} {body}"
            );
        }
    }

    #[test]
    fn no_replica_is_retryable_only_with_retry_after() {
        let error_response = error_response(503, "no_replica", "nothing was applied");
        assert_eq!(error_response.outcome(), FailedWriteOutcome::Unknown);
        assert_eq!(
            HttpErrorResponse { has_retry_after: true, ..error_response }.outcome(),
            FailedWriteOutcome::Retryable
        );
    }

    #[test]
    fn batch_error_identifies_rejected_operation() {
        let named = error_response(422, "wrong_operation", "operation 12: a gset has no `remove`: use an orset");
        assert_eq!(named.operation(), Some(12));
        assert_eq!(named.reason(), "a gset has no `remove`: use an orset (wrong_operation)");
        for message in ["operation x: no", "operations 3: no", "operation 3", "the operation 3: no", ""] {
            assert_eq!(error_response(422, "bad_value", message).operation(), None, "{message}");
        }
    }

    #[test]
    fn non_dayfly_body_is_truncated_and_escaped() {
        let error = HttpErrorResponse::read(502, &format!("\u{1b}[31m{}", "x".repeat(5000)), false);
        assert_eq!(error.code, None);
        let shown = error.to_string();
        assert!(shown.len() < 400 && !shown.contains('\u{1b}'), "{shown}");
    }
}
