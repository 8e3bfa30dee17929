//! Rust bindings for the interfaces in `wit/`, generated from the same files that the component is
//! built against.
//!
//! [`crate::world`] provides the imports, `wasi:clocks` and `wasi:random`.

// The macro copies doc comments from `wit/`, but also generates undocumented items.
#![allow(missing_docs)]

mod convert;

use std::sync::Arc;

use dayfly_common::http::HostError;
use dayfly_runtime::PlainResponse;

pub(crate) use self::convert::Convert;

wasmtime::component::bindgen!({
    path: "../../wit",
    world: "replica",
    additional_derives: [PartialEq],
});

pub use exports::dayfly::replica::access::Pass;
pub use exports::dayfly::replica::api::{Request, Response};
pub use exports::dayfly::replica::bucket::LogEnd;
pub use exports::dayfly::replica::calls::{Call, Reply as CallReply};
pub use exports::dayfly::replica::checkpoint::{Part, Saved};
pub use exports::dayfly::replica::lifecycle::{Config, Started};
pub use exports::dayfly::replica::outbox::{Receipt, Verdict};
pub use exports::dayfly::replica::types::{Effects, Frame, FrameId, Route, Timestamp};

impl From<PlainResponse> for Response {
    fn from(PlainResponse { status, headers, body }: PlainResponse) -> Self {
        let effects = dayfly_runtime::replica::Effects::default().convert();
        Self { status, headers, body: Arc::unwrap_or_clone(body), after: None, effects }
    }
}

/// Converts an error to a response of the replica named `replica`.
pub fn error_response(replica: &str, error: HostError) -> Response {
    let mut response = Response::from(PlainResponse::from(error));
    response.headers.push(("dayfly-replica".to_owned(), replica.to_owned()));
    response
}
