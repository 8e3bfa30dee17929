//! Applies the origin policy of `dayfly_common::http::origin` (CORS and `Host` checks) to Spin
//! requests.

use dayfly_common::http::origin::{Headers, OriginRejection, cors_headers, preflight_headers};
use spin_sdk::http::{HeaderMap, Method, Uri};

use super::response::{SpinResponse, error_response};
use crate::settings::SpinSettings;

/// The origin that may read the response, or `None` if no CORS headers are needed.
type CorsOrigin = Option<String>;

/// Checks a request's `Origin` and `Host` headers. `Err` holds the response to send immediately: a
/// rejection, or the reply to a CORS preflight.
pub fn admit(
    settings: &SpinSettings,
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
) -> Result<CorsOrigin, SpinResponse> {
    let header = |name: &str| headers.get(name)?.to_str().ok();
    let request_host = uri.authority().map(|authority| authority.as_str()).or_else(|| header("host"));
    let Some(policy) = settings.origin_policy(request_host) else { return Ok(None) };
    let origin = headers.get("origin").map(|origin| String::from_utf8_lossy(origin.as_bytes()).into_owned());
    policy.admit(request_host, origin.as_deref()).map_err(|violation| match violation {
        OriginRejection::Origin(origin) => {
            let text =
                format!("requests from the origin {origin} are not allowed; add it to the variable allow_origin");
            error_response(403, "foreign_origin", &text)
        }
        OriginRejection::Host(host) => {
            let text = format!("the Host header {host} is not allowed; add it to the variable allow_host");
            error_response(403, "foreign_host", &text)
        }
    })?;
    match preflight_headers(method.as_str(), header).filter(|_| origin.is_some()) {
        Some(permission) => {
            let response = SpinResponse { status: 204, headers: Vec::new(), body: Vec::new() };
            Err(add_cors_headers(origin, with_headers(response, permission)))
        }
        None => Ok(origin),
    }
}

/// Adds the CORS headers that let the origin read the response.
pub fn add_cors_headers(allowed_origin: CorsOrigin, response: SpinResponse) -> SpinResponse {
    with_headers(response, allowed_origin.map(|origin| cors_headers(&origin)).unwrap_or_default())
}

fn with_headers(response: SpinResponse, headers: Headers) -> SpinResponse {
    headers.into_iter().fold(response, |response, (name, value)| response.with_header(name, &value))
}
