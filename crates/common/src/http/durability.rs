//! Error messages for writes that did not reach the durability that the `confirm` setting requires.

use std::fmt::Display;

/// Returns the message for the `unconfirmed` error, given its cause.
pub fn unconfirmed(cause: &str) -> String {
    format!(
        "{cause}; the write was applied on this replica, which will resend it to the broker: do not repeat the write unless applying it \
         twice is safe"
    )
}

/// Explains a missing publisher confirm. `connection` is `None` when disconnected,
/// `Some(Some(reason))` when the broker blocks publishers, and `Some(None)` otherwise.
pub fn broker_cause(connection: Option<Option<impl Display>>) -> String {
    match connection {
        None => "the broker cannot be reached, so it did not confirm the write".to_owned(),
        Some(Some(reason)) => {
            format!("the broker is not accepting messages ({reason}), so it did not confirm the write")
        }
        Some(None) => "the broker did not confirm the write".to_owned(),
    }
}

/// Explains that a write could not be saved to the checkpoint store.
pub fn store_cause(reason: &str) -> String {
    format!("the write could not be saved: {reason}")
}

/// Returns the error message for a read whose response would have revealed unsaved writes.
pub fn unstored_read(reason: &str) -> String {
    format!("the response depends on writes that could not be saved: {reason}; nothing was applied: retry the request")
}
