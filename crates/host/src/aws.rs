//! AWS credentials and request signing.

mod credentials;
pub mod sigv4;

use http::request::Builder;

pub use self::credentials::Credentials;
use self::sigv4::{KeyPair, Request, sign};
use crate::clock::system_now;

/// Signs a request to the Invoke API or to a function URL. One that is malformed stays so, and fails when it is built.
pub fn sign_for_lambda(request: Builder, body: &[u8], region: &str, credentials: &Credentials) -> Builder {
    let (Some(method), Some(uri)) = (request.method_ref(), request.uri_ref()) else { return request };
    let name = uri.host().unwrap_or_default();
    let host = uri.port().map_or_else(|| name.to_owned(), |port| format!("{name}:{port}"));
    let now_s = system_now().as_secs();
    let (method, path, query) = (method.as_str(), uri.path(), uri.query().unwrap_or_default());
    let Credentials { access_key_id, secret_access_key, session_token } = credentials;
    let keys = KeyPair { access_key_id, secret_access_key, session_token: session_token.as_deref() };
    let headers = sign(Request { method, host: &host, path, query, body, region, service: "lambda", now_s }, keys);
    // The HTTP client would leave out a default port, and so send another host than was signed.
    headers.into_iter().fold(request.header("host", host), |request, (name, value)| request.header(name, value))
}
