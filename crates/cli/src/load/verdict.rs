//! Classifies the response to a batch request, so that the loader can decide whether to continue,
//! retry, split or stop.

use std::time::Duration;

use crate::client::refusal::{Outcome, Refusal};
use crate::client::server::{Answer, Silence};

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Applied {
        /// Session token that covers this batch and the token sent with the request.
        token: Option<String>,
    },
    /// A replica applied the batch and will republish it, but the broker has not confirmed it yet.
    Unconfirmed(Refusal),
    /// The batch was not applied, and a retry may succeed.
    NotNow {
        reason: String,
        retry_after: Option<Duration>,
        /// Whether the server responded, as opposed to being unreachable.
        reached: bool,
    },
    /// The batch may or may not have been applied. Contains the error message.
    Doubt(String),
    /// The batch must be split: its operations fail in combination, or the error does not identify
    /// the invalid one.
    Halve { reason: String, too_large: bool },
    /// The operation at `index` was rejected, so the batch was not applied.
    BadOperation { index: usize, reason: String },
    /// The session token is invalid or has reached its writer limit.
    TokenRefused,
    /// A permanent error that no particular operation caused. The load must stop.
    Halt(String),
}

/// Classifies the result of sending a batch of `operations` operations. `marked` means that an
/// update of the progress mark follows them.
pub fn judge(result: Result<Answer, Silence>, operations: usize, marked: bool) -> Verdict {
    let answer = match result {
        Ok(answer) => answer,
        Err(Silence::NotSent(reason)) => return Verdict::NotNow { reason, retry_after: None, reached: false },
        Err(Silence::NoAnswer(reason)) => return Verdict::Doubt(reason),
    };
    let Some(refusal) = answer.refusal() else { return Verdict::Applied { token: answer.context } };
    let reason = refusal.reason();
    let halve = |reason, too_large| match operations {
        1 => Verdict::BadOperation { index: 0, reason },
        _ => Verdict::Halve { reason, too_large },
    };
    match refusal.outcome() {
        Outcome::Applied => Verdict::Unconfirmed(refusal),
        Outcome::Unknown => Verdict::Doubt(reason),
        Outcome::NotNow => {
            // `not_yet` means that only this replica lags. Ignore `retry-after`, since the next
            // request may reach another replica.
            let retry_after = answer.retry_after.filter(|_| refusal.code.as_deref() != Some("not_yet"));
            Verdict::NotNow { reason, retry_after, reached: true }
        }
        Outcome::Refused => match (refusal.status, refusal.code.as_deref(), refusal.operation()) {
            (413, Some("batch_too_large" | "body_too_large"), _) => halve(reason, true),
            (400, Some("bad_context"), _) => Verdict::TokenRefused,
            // A bounded counter's decrement cannot use increments from the same batch, so splitting
            // the batch may make it succeed.
            (409, Some("insufficient"), _) => halve(reason, false),
            (400 | 409 | 413 | 422, Some(_), Some(index)) if index < operations => {
                Verdict::BadOperation { index, reason }
            }
            (400 | 409 | 413 | 422, Some(_), Some(index)) if marked && index == operations => {
                Verdict::Halt(format!("the update of the mark was rejected: {reason}"))
            }
            (400 | 409 | 413 | 422, Some(_), _) => halve(reason, false),
            _ => Verdict::Halt(refusal.to_string()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(status: u16, code: &str, message: &str) -> Verdict {
        let body = serde_json::json!({"error": {"code": code, "message": message}}).to_string();
        let retry_after = Some(Duration::from_secs(1));
        let answer = Answer { status, body: Ok(body), context: None, replica: None, incomplete: false, retry_after };
        judge(Ok(answer), 3, false)
    }

    #[test]
    fn answers_are_told_apart() {
        let reason = |message: &str, code: &str| format!("{message} ({code})");
        assert_eq!(
            judged(422, "bad_value", "operation 2: no"),
            Verdict::BadOperation { index: 2, reason: reason("no", "bad_value") }
        );
        assert_eq!(
            judged(422, "bad_value", "operation 3: no"),
            Verdict::Halve { reason: reason("no", "bad_value"), too_large: false },
            "an operation that was not sent"
        );
        assert_eq!(
            judged(400, "bad_json", "too deep"),
            Verdict::Halve { reason: reason("too deep", "bad_json"), too_large: false }
        );
        assert_eq!(
            judged(413, "batch_too_large", "operation 1: no"),
            Verdict::Halve { reason: reason("no", "batch_too_large"), too_large: true }
        );
        assert!(matches!(judged(409, "insufficient", "operation 1: no"), Verdict::Halve { too_large: false, .. }));
        assert!(matches!(judged(503, "no_rights", "x"), Verdict::NotNow { .. }));
        assert_eq!(judged(400, "bad_context", "full"), Verdict::TokenRefused);
        assert!(matches!(judged(404, "no_such_path", "x"), Verdict::Halt(_)));
        assert!(matches!(judged(507, "store_full", "operation 0: x"), Verdict::Halt(_)));
        assert!(matches!(judged(503, "unconfirmed", "x"), Verdict::Unconfirmed(_)));
        assert!(matches!(judged(500, "internal", "x"), Verdict::Doubt(_)));
    }

    #[test]
    fn a_busy_cluster_is_given_time_and_a_replica_that_lags_is_passed_over() {
        let second = Some(Duration::from_secs(1));
        let not_now =
            |reason: &str, retry_after| Verdict::NotNow { reason: reason.to_owned(), retry_after, reached: true };
        assert_eq!(judged(503, "busy", "x"), not_now("x (busy)", second));
        assert_eq!(judged(503, "not_yet", "x"), not_now("x (not_yet)", None));
    }

    #[test]
    fn an_answer_that_says_ok_and_breaks_off_says_ok() {
        let answer = Answer {
            status: 200,
            body: Err("broke".to_owned()),
            context: Some("T".to_owned()),
            replica: None,
            incomplete: false,
            retry_after: None,
        };
        assert_eq!(judge(Ok(answer.clone()), 1, false), Verdict::Applied { token: Some("T".to_owned()) });
        assert!(matches!(judge(Ok(Answer { status: 503, ..answer }), 1, false), Verdict::Doubt(_)));
    }
}
