//! The web page at `/`, and the JavaScript client at `/client/`. They hold no data, so they need no token.

use hyper::http::{HeaderValue, Response, header};

use super::Body;

/// Paths and contents, as `build.rs` lists them.
const FILES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/page_files.rs"));

/// Keys and values are other people's text. With trusted types the browser refuses to read any text as markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The file at a path, if there is one.
pub fn file(path: &str) -> Option<Response<Body>> {
    let path = if path == "/" { "/page/index.html" } else { path };
    let (_, content) = FILES.iter().find(|(known, _)| *known == path)?;
    let content_type = match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // After an upgrade, old and new scripts must not mix.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    let mut response = Response::new(Body::from(*content));
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    Some(response)
}
