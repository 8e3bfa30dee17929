//! AWS credentials and request signing.

#[cfg(feature = "blocking-credentials")]
mod blocking;
mod credentials;
pub mod role;
pub mod sigv4;
mod store_error;
mod xml;

use http::request::Builder;

pub use self::credentials::Credentials;
use self::sigv4::{SignableRequest, sign};
pub use self::store_error::describe_store_error;
pub use self::xml::xml_texts;
use crate::clock::system_now;

/// Adds Signature Version 4 headers to a request for the Lambda Invoke API or a function URL. A
/// malformed request is returned unchanged, and fails when it is built.
pub fn sign_for_lambda(request: Builder, body: &[u8], region: &str, credentials: &Credentials) -> Builder {
    let (Some(method), Some(uri)) = (request.method_ref(), request.uri_ref()) else { return request };
    let name = uri.host().unwrap_or_default();
    let host = uri.port().map_or_else(|| name.to_owned(), |port| format!("{name}:{port}"));
    let now_s = system_now().as_secs();
    let (method, path, query) = (method.as_str(), uri.path(), uri.query().unwrap_or_default());
    let keys = credentials.key_pair();
    let headers =
        sign(SignableRequest { method, host: &host, path, query, body, region, service: "lambda", now_s }, keys);
    // Set `Host` explicitly. The HTTP client would omit a default port, and the header would no
    // longer match the signature.
    headers.into_iter().fold(request.header("host", host), |request, (name, value)| request.header(name, value))
}
