//! HTTP behavior that is the same on every host. The hosts do the I/O.

pub mod durability;
pub mod origin;
pub mod wait;
pub mod wake;

/// Builds the JSON body of an error response, as defined in `docs/reference/http-api.md`.
pub fn error_body(code: &str, message: &str) -> serde_json::Value {
    serde_json::json!({ "error": { "code": code, "message": message } })
}
