//! Applies the origin policy of `dayfly_host::http::origin` (CORS and `Host` checks) to Spin
//! requests.

use dayfly_host::http::origin::{Headers, Stranger, permission, shown};
use spin_sdk::http::{HeaderMap, Method, Uri};

use super::answer::{Answer, refusal};
use crate::settings::Settings;

/// The origin that may read the response, or `None` if no CORS headers are needed.
type Page = Option<String>;

/// Checks a request's `Origin` and `Host` headers. `Err` holds the response to send immediately: a
/// rejection, or the reply to a CORS preflight.
pub fn admit(settings: &Settings, method: &Method, uri: &Uri, headers: &HeaderMap) -> Result<Page, Answer> {
    let header = |name: &str| headers.get(name)?.to_str().ok();
    let asked = uri.authority().map(|authority| authority.as_str()).or_else(|| header("host"));
    let Some(strangers) = settings.strangers(asked) else { return Ok(None) };
    let origin = headers.get("origin").map(|origin| String::from_utf8_lossy(origin.as_bytes()).into_owned());
    strangers.admit(asked, origin.as_deref()).map_err(|stranger| match stranger {
        Stranger::Origin(origin) => {
            let text =
                format!("requests from the origin {origin} are not allowed; add it to the variable allow_origin");
            refusal(403, "foreign_origin", &text)
        }
        Stranger::Host(host) => {
            let text = format!("the Host header {host} is not allowed; add it to the variable allow_host");
            refusal(403, "foreign_host", &text)
        }
    })?;
    match permission(method.as_str(), header).filter(|_| origin.is_some()) {
        Some(permission) => {
            let answer = Answer { status: 204, headers: Vec::new(), body: Vec::new() };
            Err(show(origin, with(answer, permission)))
        }
        None => Ok(origin),
    }
}

/// Adds the CORS headers that let the origin read the response.
pub fn show(page: Page, answer: Answer) -> Answer {
    with(answer, page.map(|origin| shown(&origin)).unwrap_or_default())
}

fn with(answer: Answer, headers: Headers) -> Answer {
    headers.into_iter().fold(answer, |answer, (name, value)| answer.with(name, &value))
}
