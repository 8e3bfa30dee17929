//! Classifies the response to a batch request, so that the loader can decide whether to continue,
//! retry, split or stop.

use std::time::Duration;

use crate::client::error_response::{FailedWriteOutcome, HttpErrorResponse};
use crate::client::http::{ClusterResponse, TransportError};

#[derive(Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    Applied {
        /// Session token that covers this batch and the token sent with the request.
        token: Option<String>,
    },
    /// A replica applied the batch and will republish it, but the broker has not confirmed it yet.
    Unconfirmed(HttpErrorResponse),
    /// The batch was not applied, and a retry may succeed.
    Retryable {
        reason: String,
        retry_after: Option<Duration>,
        /// Whether the server responded, as opposed to being unreachable.
        reached: bool,
    },
    /// The batch may or may not have been applied. Contains the error message.
    InDoubt(String),
    /// The batch must be retried in smaller parts. Either the parts may succeed separately, or the
    /// error does not identify the invalid operation and splitting is needed to find it.
    Split { reason: String, too_large: bool },
    /// The operation at `index` was rejected, so the batch was not applied.
    BadOperation { index: usize, reason: String },
    /// The server rejected the session token, because it is invalid or cannot hold any more writer
    /// ids.
    TokenRejected,
    /// A permanent error that no particular operation caused. The load must stop.
    Fatal(String),
}

/// Classifies the result of sending a batch of `operations` operations. `marked` means that the
/// batch ends with one extra operation, which records the load's progress in the `--mark` key.
pub fn classify(result: Result<ClusterResponse, TransportError>, operations: usize, marked: bool) -> BatchOutcome {
    let response = match result {
        Ok(response) => response,
        Err(TransportError::NotSent(reason)) => {
            return BatchOutcome::Retryable { reason, retry_after: None, reached: false };
        }
        Err(TransportError::NoResponse(reason)) => return BatchOutcome::InDoubt(reason),
    };
    let Some(error) = response.error_response() else { return BatchOutcome::Applied { token: response.context } };
    let reason = error.reason();
    let split = |reason, too_large| match operations {
        1 => BatchOutcome::BadOperation { index: 0, reason },
        _ => BatchOutcome::Split { reason, too_large },
    };
    match error.outcome() {
        FailedWriteOutcome::Applied => BatchOutcome::Unconfirmed(error),
        FailedWriteOutcome::Unknown => BatchOutcome::InDoubt(reason),
        FailedWriteOutcome::Retryable => {
            // `not_yet` means that the responding replica has not received the earlier batches.
            // Ignore its `retry-after`, since the next request may reach a replica that has.
            let retry_after = response.retry_after.filter(|_| error.code.as_deref() != Some("not_yet"));
            BatchOutcome::Retryable { reason, retry_after, reached: true }
        }
        FailedWriteOutcome::Rejected => match (error.status, error.code.as_deref(), error.operation()) {
            (413, Some("batch_too_large" | "body_too_large"), _) => split(reason, true),
            (400, Some("bad_context"), _) => BatchOutcome::TokenRejected,
            // A bounded counter was too low for a decrement. Increments in the same batch do not
            // count towards the available amount, so the decrement may succeed if the batch is
            // split.
            (409, Some("insufficient"), _) => split(reason, false),
            (400 | 409 | 413 | 422, Some(_), Some(index)) if index < operations => {
                BatchOutcome::BadOperation { index, reason }
            }
            (400 | 409 | 413 | 422, Some(_), Some(index)) if marked && index == operations => {
                BatchOutcome::Fatal(format!("the server rejected the progress update to the --mark key: {reason}"))
            }
            (400 | 409 | 413 | 422, Some(_), _) => split(reason, false),
            _ => BatchOutcome::Fatal(error.to_string()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classify_error(status: u16, code: &str, message: &str) -> BatchOutcome {
        let body = serde_json::json!({"error": {"code": code, "message": message}}).to_string();
        let retry_after = Some(Duration::from_secs(1));
        let response =
            ClusterResponse { status, body: Ok(body), context: None, replica: None, incomplete: false, retry_after };
        classify(Ok(response), 3, false)
    }

    #[test]
    fn error_responses_are_classified() {
        let reason = |message: &str, code: &str| format!("{message} ({code})");
        assert_eq!(
            classify_error(422, "bad_value", "operation 2: no"),
            BatchOutcome::BadOperation { index: 2, reason: reason("no", "bad_value") }
        );
        assert_eq!(
            classify_error(422, "bad_value", "operation 3: no"),
            BatchOutcome::Split { reason: reason("no", "bad_value"), too_large: false },
            "an operation that was not sent"
        );
        assert_eq!(
            classify_error(400, "bad_json", "too deep"),
            BatchOutcome::Split { reason: reason("too deep", "bad_json"), too_large: false }
        );
        assert_eq!(
            classify_error(413, "batch_too_large", "operation 1: no"),
            BatchOutcome::Split { reason: reason("no", "batch_too_large"), too_large: true }
        );
        assert!(matches!(
            classify_error(409, "insufficient", "operation 1: no"),
            BatchOutcome::Split { too_large: false, .. }
        ));
        assert!(matches!(classify_error(503, "no_rights", "x"), BatchOutcome::Retryable { .. }));
        assert_eq!(classify_error(400, "bad_context", "full"), BatchOutcome::TokenRejected);
        assert!(matches!(classify_error(404, "no_such_path", "x"), BatchOutcome::Fatal(_)));
        assert!(matches!(classify_error(507, "store_full", "operation 0: x"), BatchOutcome::Fatal(_)));
        assert!(matches!(classify_error(503, "unconfirmed", "x"), BatchOutcome::Unconfirmed(_)));
        assert!(matches!(classify_error(500, "internal", "x"), BatchOutcome::InDoubt(_)));
    }

    #[test]
    fn retry_after_applies_to_busy_but_not_to_not_yet() {
        let second = Some(Duration::from_secs(1));
        let retryable = |reason: &str, retry_after| BatchOutcome::Retryable {
            reason: reason.to_owned(),
            retry_after,
            reached: true,
        };
        assert_eq!(classify_error(503, "busy", "x"), retryable("x (busy)", second));
        assert_eq!(classify_error(503, "not_yet", "x"), retryable("x (not_yet)", None));
    }

    #[test]
    fn status_200_with_truncated_body_counts_as_applied() {
        let response = ClusterResponse {
            status: 200,
            body: Err("broke".to_owned()),
            context: Some("T".to_owned()),
            replica: None,
            incomplete: false,
            retry_after: None,
        };
        assert_eq!(classify(Ok(response.clone()), 1, false), BatchOutcome::Applied { token: Some("T".to_owned()) });
        assert!(matches!(
            classify(Ok(ClusterResponse { status: 503, ..response }), 1, false),
            BatchOutcome::InDoubt(_)
        ));
    }
}
