//! Applies the origin policy and CORS headers of `dayfly_host::http::origin` to hyper requests.

use dayfly_host::http::origin::{Headers, Stranger, Strangers};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};

use super::{Body, Refusal};

/// The allowed `Origin` of a request, or `None` if it has no such header.
pub type Page = Option<String>;

/// Checks a request's `Host` and `Origin` headers against the policy, and returns its origin.
pub fn admit(strangers: &Strangers, parts: &Parts) -> Result<Page, Refusal> {
    let asked = parts.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let asked = parts.uri.authority().map(Authority::as_str).or(asked);
    let origin =
        parts.headers.get(header::ORIGIN).map(|origin| String::from_utf8_lossy(origin.as_bytes()).into_owned());
    strangers.admit(asked, origin.as_deref()).map_err(|stranger| match stranger {
        Stranger::Origin(origin) => Refusal::ForeignOrigin(origin),
        Stranger::Host(host) => Refusal::ForeignHost(host),
    })?;
    Ok(origin)
}

/// Returns the response to a CORS preflight, or `None` if the request is not a preflight.
pub fn permission(parts: &Parts, page: &Page) -> Option<Response<Body>> {
    page.as_ref()?;
    let header = |name: &str| parts.headers.get(name)?.to_str().ok();
    let permission = dayfly_host::http::origin::permission(parts.method.as_str(), header)?;
    let mut response = Response::new(Body::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    add(permission, response.headers_mut());
    Some(response)
}

/// Adds the CORS headers that let the requesting page read the response.
pub fn show(page: Page, headers: &mut HeaderMap) {
    add(page.map(|origin| dayfly_host::http::origin::shown(&origin)).unwrap_or_default(), headers);
}

fn add(more: Headers, headers: &mut HeaderMap) {
    for (name, value) in more {
        // Skip invalid header values. A real browser's origin is always valid.
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.append(HeaderName::from_static(name), value);
        }
    }
}
