//! HTTP behavior that is the same on every host. The hosts do the I/O.

pub mod confirm;
mod error;
pub mod origin;
#[cfg(feature = "blocking-credentials")]
pub mod outbound;
pub mod wait;
pub mod wake;

pub use error::HostError;

/// Builds the JSON body of an error response, as defined in `docs/reference/http-api.md`.
pub fn error_body(code: &str, message: &str) -> serde_json::Value {
    serde_json::json!({ "error": { "code": code, "message": message } })
}

/// Returns the value of the first preference called `name` in a `prefer` header (RFC 7240).
fn preference<'h>(header: &'h str, name: &str) -> Option<&'h str> {
    let mut pairs = header.split(',').filter_map(|preference| preference.split(';').next()?.split_once('='));
    pairs.find(|(other, _)| other.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim().trim_matches('"'))
}

/// Returns whether the API reads this header (`docs/reference/http-api.md`). Others can be dropped,
/// since browsers send many and each would be copied into the component. `name` is in lower case.
#[inline]
pub fn is_api_header(name: &str, value: &[u8]) -> bool {
    match name {
        // JSON is the default, so only other content types need to be passed on.
        "content-type" => value != b"application/json",
        "prefer" | "if-none-match" | "idempotency-key" => true,
        // `Accept` matters only when it requests an event stream.
        "accept" => value.windows(wait::TYPE.len()).any(|part| part == wait::TYPE.as_bytes()),
        name => name.starts_with("dayfly-") && name != "dayfly-authorization",
    }
}
