//! Parses HTTP error responses, and determines whether the failed write may have been applied.

use std::fmt;

use serde_json::Value;

use super::text;

const FOREIGN_EXCERPT_CHARS: usize = 200;

/// A response with a status outside 2xx. This includes redirects, which the API never sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub status: u16,
    /// The error code (see `docs/reference/http-api.md`), or `None` if the body is not a Dayfly
    /// error.
    pub code: Option<String>,
    /// The human-readable message, or an excerpt of the body if it is not a Dayfly error. The
    /// client parses only its `operation N:` prefix and never depends on the rest of the wording.
    pub message: String,
    pub invites_retry: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The write was not applied, and retrying it would fail again.
    Refused,
    /// The write was not applied, and a retry may succeed.
    NotNow,
    /// A replica applied the write and will republish it. The client must not retry.
    Applied,
    /// The write may or may not have been applied.
    Unknown,
}

impl Refusal {
    /// Parses the body of an error response. A body that is not in Dayfly's error format yields an
    /// error without a code.
    pub fn read(status: u16, body: &str, invites_retry: bool) -> Self {
        let parsed = serde_json::from_str::<Value>(body).ok();
        let error = parsed.as_ref().and_then(|value| value.get("error"));
        let member = |name| error.and_then(|error| error.get(name)).and_then(Value::as_str).map(str::to_owned);
        let code = member("code");
        let message = match code {
            Some(_) => member("message").unwrap_or_default(),
            None => text::excerpt(body.trim(), FOREIGN_EXCERPT_CHARS),
        };
        Self { status, code, message, invites_retry }
    }

    /// Classifies the effect that the failed write had on the data.
    ///
    /// A status below 500 means that the write was not applied, even if a proxy sent it. For 5xx,
    /// the outcome is unknown unless the error code is recognized. `no_replica` is safe to retry
    /// only with a `retry-after` header, because hosts also return it when a replica dies
    /// mid-write.
    pub fn outcome(&self) -> Outcome {
        match (self.status, self.code.as_deref()) {
            (..500, _) | (507, Some("store_full")) => Outcome::Refused,
            (503, Some("busy" | "not_yet" | "wrong_key" | "no_rights")) => Outcome::NotNow,
            (503, Some("unconfirmed")) => Outcome::Applied,
            (503, Some("no_replica")) if self.invites_retry => Outcome::NotNow,
            _ => Outcome::Unknown,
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

impl fmt::Display for Refusal {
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

    fn refusal(status: u16, code: &str, message: &str) -> Refusal {
        Refusal::read(status, &serde_json::json!({"error": {"code": code, "message": message}}).to_string(), false)
    }

    #[test]
    fn what_changed_nothing_is_told_from_what_is_in_doubt() {
        let cases = [
            (400, "bad_request", "", Outcome::Refused),
            (404, "no_such_key", "", Outcome::Refused),
            (413, "batch_too_large", "", Outcome::Refused),
            (507, "store_full", "", Outcome::Refused),
            (503, "busy", "", Outcome::NotNow),
            (503, "not_yet", "", Outcome::NotNow),
            (503, "no_rights", "", Outcome::NotNow),
            (409, "insufficient", "", Outcome::Refused),
            (503, "no_replica", "whatever this says", Outcome::Unknown),
            (503, "unconfirmed", "", Outcome::Applied),
            (503, "what_is_new", "", Outcome::Unknown),
            (500, "internal", "", Outcome::Unknown),
            (507, "other", "", Outcome::Unknown),
        ];
        for (status, code, message, outcome) in cases {
            assert_eq!(refusal(status, code, message).outcome(), outcome, "{status} {code} {message}");
        }
        for (status, body) in [(502, "<html>"), (503, ""), (503, "{\"error\":\"no_replica\"}")] {
            assert_eq!(Refusal::read(status, body, true).outcome(), Outcome::Unknown, "{status} {body}");
        }
    }

    #[test]
    fn only_the_invitation_to_retry_makes_a_lost_replica_harmless() {
        let refusal = refusal(503, "no_replica", "nothing was applied");
        assert_eq!(refusal.outcome(), Outcome::Unknown);
        assert_eq!(Refusal { invites_retry: true, ..refusal }.outcome(), Outcome::NotNow);
    }

    #[test]
    fn a_batch_names_the_operation_that_it_refused() {
        let named = refusal(422, "wrong_operation", "operation 12: a gset has no `remove`: use an orset");
        assert_eq!(named.operation(), Some(12));
        assert_eq!(named.reason(), "a gset has no `remove`: use an orset (wrong_operation)");
        for message in ["operation x: no", "operations 3: no", "operation 3", "the operation 3: no", ""] {
            assert_eq!(refusal(422, "bad_value", message).operation(), None, "{message}");
        }
    }

    #[test]
    fn a_foreign_answer_is_shown_in_part_and_without_control_characters() {
        let foreign = Refusal::read(502, &format!("\u{1b}[31m{}", "x".repeat(5000)), false);
        assert_eq!(foreign.code, None);
        let shown = foreign.to_string();
        assert!(shown.len() < 400 && !shown.contains('\u{1b}'), "{shown}");
    }
}
