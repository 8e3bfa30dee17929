//! Pages on the web that ask for something: what `dayfly_host::http::origin` says of them, for this server.

use dayfly_host::http::origin::{Headers, Stranger, Strangers};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};

use super::{Body, Refusal};

/// The origin of the page that a request comes from, which may see the answer; none if it comes from no page.
pub type Page = Option<String>;

/// Lets a request in, or refuses it.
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

/// What a browser is told that asks whether a page may send something; none if that is not what is asked.
pub fn permission(parts: &Parts, page: &Page) -> Option<Response<Body>> {
    page.as_ref()?;
    let header = |name: &str| parts.headers.get(name)?.to_str().ok();
    let permission = dayfly_host::http::origin::permission(parts.method.as_str(), header)?;
    let mut response = Response::new(Body::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    add(permission, response.headers_mut());
    Some(response)
}

/// Lets the page see an answer.
pub fn show(page: Page, headers: &mut HeaderMap) {
    add(page.map(|origin| dayfly_host::http::origin::shown(&origin)).unwrap_or_default(), headers);
}

fn add(more: Headers, headers: &mut HeaderMap) {
    for (name, value) in more {
        // An origin that fits no header is no page's.
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.append(HeaderName::from_static(name), value);
        }
    }
}
