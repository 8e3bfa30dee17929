//! The error messages for requests whose writes are less durable than `confirm` demands.

use std::fmt::Display;

/// The message of the error `unconfirmed`.
pub fn unconfirmed(cause: &str) -> String {
    format!(
        "{cause}; the write was applied on this replica, which will resend it: do not repeat it unless applying it \
         twice is safe"
    )
}

/// Explains a missing publisher confirm. `connection` is `None` if there is no connection, and
/// otherwise has the broker's reason for blocking publishers, if it does.
pub fn broker_cause(connection: Option<Option<impl Display>>) -> String {
    match connection {
        None => "the broker cannot be reached, so it did not confirm the write".to_owned(),
        Some(Some(reason)) => {
            format!("the broker is not accepting messages ({reason}), so it did not confirm the write")
        }
        Some(None) => "the broker did not confirm the write".to_owned(),
    }
}

/// Explains a failed save.
pub fn store_cause(reason: &str) -> String {
    format!("the write could not be saved: {reason}")
}

/// The message for a response that would have revealed unstored writes.
pub fn unstored_read(reason: &str) -> String {
    format!("the response depends on writes that could not be saved: {reason}; nothing was applied: retry the request")
}
