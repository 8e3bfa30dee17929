//! HTTP behavior that is the same on every host. The hosts do the I/O.

pub mod durability;
pub mod origin;
pub mod wait;
pub mod wake;

/// The JSON body of an error response, as `docs/reference/http-api.md` defines it.
pub fn error_body(code: &str, message: &str) -> serde_json::Value {
    serde_json::json!({ "error": { "code": code, "message": message } })
}
