//! Applies the origin policy and CORS headers of `dayfly_common::http::origin` to hyper requests.

use dayfly_common::http::origin::{Headers, OriginPolicy};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};

use super::{HttpServerError, ServerBody};

/// The allowed `Origin` of a request, or `None` if it has no such header.
pub type AllowedOrigin = Option<String>;

/// Checks a request's `Host` and `Origin` headers against the policy, and returns its origin.
pub fn admit(policy: &OriginPolicy, parts: &Parts) -> Result<AllowedOrigin, HttpServerError> {
    let asked = parts.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let host = parts.uri.authority().map(Authority::as_str).or(asked);
    let origin =
        parts.headers.get(header::ORIGIN).map(|origin| String::from_utf8_lossy(origin.as_bytes()).into_owned());
    policy.admit(host, origin.as_deref()).map_err(HttpServerError::Foreign)?;
    Ok(origin)
}

/// Returns the response to a CORS preflight, or `None` if the request is not a preflight.
pub fn preflight(parts: &Parts, allowed_origin: &AllowedOrigin) -> Option<Response<ServerBody>> {
    allowed_origin.as_ref()?;
    let header = |name: &str| parts.headers.get(name)?.to_str().ok();
    let preflight = dayfly_common::http::origin::preflight_headers(parts.method.as_str(), header)?;
    let mut response = Response::new(ServerBody::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    add(preflight, response.headers_mut());
    Some(response)
}

/// Adds the CORS headers that let the requesting page read the response.
pub fn add_cors_headers(allowed_origin: AllowedOrigin, headers: &mut HeaderMap) {
    add(allowed_origin.map(|origin| dayfly_common::http::origin::cors_headers(&origin)).unwrap_or_default(), headers);
}

fn add(more: Headers, headers: &mut HeaderMap) {
    for (name, value) in more {
        // Skip invalid header values. A real browser's origin is always valid.
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.append(HeaderName::from_static(name), value);
        }
    }
}
