//! Error responses that the host generates without calling the component.

use dayfly_common::http::confirm::{ConfirmRejection, TOO_MANY_WAITING};
use dayfly_common::http::durability;
use dayfly_driver::Disclosure;

use crate::contract::{Effects, Response};

/// Builds the response for a write that was applied but did not reach the requested durability.
pub(super) fn unconfirmed(replica: &str, cause: &str) -> Response {
    let message = durability::unconfirmed(cause);
    unavailable(replica, "unconfirmed", &message)
}

/// Builds the error that is sent instead of a response when the data behind that response could not
/// be saved to a checkpoint.
pub(super) fn not_stored(replica: &str, disclosure: Disclosure, reason: &str) -> Response {
    match disclosure {
        Disclosure::Acknowledgement => unconfirmed(replica, &durability::store_cause(reason)),
        Disclosure::Observation => retryable(replica, "no_replica", &durability::unstored_read(reason)),
    }
}

/// Builds the response to a read that would exceed the staleness bound.
pub(super) fn too_stale(replica: &str) -> Response {
    retryable(replica, "no_replica", dayfly_common::short::TOO_STALE)
}

/// Builds the response to a write that finds too many others waiting for the broker.
pub(super) fn too_many_waiting(replica: &str) -> Response {
    retryable(replica, "busy", TOO_MANY_WAITING)
}

/// Builds the response to a write that asks for a confirmation that the replica does not offer.
pub(super) fn confirm_rejected(
    replica: &str,
    ConfirmRejection { status, code, message }: ConfirmRejection,
) -> Response {
    Response { status, ..unavailable(replica, code, &message) }
}

fn retryable(replica: &str, code: &str, message: &str) -> Response {
    let mut response = unavailable(replica, code, message);
    response.headers.push(("retry-after".to_owned(), "1".to_owned()));
    response
}

/// Builds a 503 response in the format of the HTTP API.
fn unavailable(replica: &str, code: &str, message: &str) -> Response {
    let body = dayfly_common::http::error_body(code, message);
    Response {
        status: 503,
        headers: vec![
            ("content-type".to_owned(), "application/json".to_owned()),
            ("dayfly-replica".to_owned(), replica.to_owned()),
        ],
        body: body.to_string().into_bytes(),
        after: None,
        effects: no_effects(),
    }
}

pub(super) fn no_effects() -> Effects {
    Effects {
        frames: Vec::new(),
        next_tick: None,
        serve_anyone: false,
        quiet: false,
        started_anew: false,
        replay: false,
        done_with: 0,
    }
}
