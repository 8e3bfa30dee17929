//! The host's HTTP response type, and the error responses that the host generates itself.

use dayfly_common::http::durability;
use dayfly_driver::Disclosure;
use spin_sdk::http::{FullBody, HeaderValue, IntoResponse, StatusCode};
use spin_sdk::wasip3::http::types::{ErrorCode, Response};

use super::bindings::dayfly::replica::access;
use super::bindings::dayfly::replica::api;
use super::log::log_line;

/// A buffered HTTP response from the replica or the host.
pub struct SpinResponse {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl SpinResponse {
    /// Appends a header.
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }
}

impl From<api::Response> for SpinResponse {
    fn from(response: api::Response) -> Self {
        Self { status: response.status, headers: response.headers, body: response.body }
    }
}

/// Returns an error response in the format of the HTTP API.
pub fn error_response(status: u16, code: &str, message: &str) -> SpinResponse {
    let body = dayfly_common::http::error_body(code, message);
    SpinResponse { status, headers: Vec::new(), body: body.to_string().into_bytes() }
        .with_header("content-type", "application/json")
}

impl IntoResponse for SpinResponse {
    fn into_response(self) -> Result<Response, ErrorCode> {
        let internal = |text: String| ErrorCode::InternalError(Some(text));
        let mut response = spin_sdk::http::Response::new(FullBody::new(bytes::Bytes::from(self.body)));
        *response.status_mut() = StatusCode::from_u16(self.status).map_err(|error| internal(error.to_string()))?;
        for (name, value) in self.headers {
            let name: spin_sdk::http::HeaderName =
                name.parse().map_err(|_| internal(format!("{name:?} is not a valid header name")))?;
            let value = HeaderValue::from_str(&value).map_err(|error| internal(error.to_string()))?;
            response.headers_mut().append(name, value);
        }
        response.into_response()
    }
}

/// Logs `reason` and returns a retryable 503 response for a request that was not applied.
pub fn no_replica(reason: &str) -> SpinResponse {
    log_line(reason);
    let text = format!("{reason}; nothing was applied: retry the request");
    error_response(503, "no_replica", &text).with_header("retry-after", "1")
}

/// Fails if an encryption key that is needed to decrypt the stored state or the broker log is not
/// configured.
pub fn check_cluster_keys() -> Result<(), SpinResponse> {
    access::needs_resealing().map(drop).map_err(|reason| no_replica(&reason))
}

/// Returns the error for a write that was applied, but is less durable than the `confirm` setting
/// requires.
pub fn unconfirmed(cause: &str) -> SpinResponse {
    error_response(503, "unconfirmed", &durability::unconfirmed(cause))
}

/// Returns the error to send instead of a response whose data could not be saved to the key-value
/// store.
pub fn not_stored(disclosure: Disclosure, reason: &str) -> SpinResponse {
    match disclosure {
        Disclosure::Acknowledgement => unconfirmed(&durability::store_cause(reason)),
        Disclosure::Observation => {
            error_response(503, "no_replica", &durability::unstored_read(reason)).with_header("retry-after", "1")
        }
    }
}
