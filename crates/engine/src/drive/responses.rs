//! Responses that the host generates without calling the component.

use dayfly_common::http::HostError;

use crate::contract::{Effects, Response};

/// Converts an error to a response of the replica named `replica`.
pub fn error_response(replica: &str, error: &HostError) -> Response {
    let headers = error.headers().map(|(name, value)| (name.to_owned(), value.to_owned()));
    let headers = headers.chain([("dayfly-replica".to_owned(), replica.to_owned())]).collect();
    Response { status: error.status, headers, body: error.body().into_bytes(), after: None, effects: no_effects() }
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
