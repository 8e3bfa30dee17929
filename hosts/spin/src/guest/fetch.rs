//! Makes the runtime's HTTP requests with Spin's client, which does not follow redirects. Error
//! messages omit the path, query and headers, which may be secret.

use bytes::Bytes;
use dayfly_runtime::wit::Fetch;
use futures_util::StreamExt;
use futures_util::future::join;
use spin_sdk::http::body::IncomingBodyExt;
use spin_sdk::http::{FullBody, Request, Uri};
use spin_sdk::wasip3::http::types::ErrorCode;
use spin_sdk::wit_bindgen::yield_async;

use super::clock::timeout_ms;

const MALFORMED: &str = "the URL or a header is malformed";

/// The status, the header lines and the body of a response.
pub type Fetched = (u16, String, Vec<u8>);

/// Sends a request, and reads as much of the response as it asks for.
pub async fn send(fetch: Fetch) -> Result<Fetched, String> {
    let ms = fetch.timeout_ms;
    timeout_ms(ms.into(), exchange(fetch)).await.ok_or_else(|| format!("no response within {} s", ms / 1_000))?
}

async fn exchange(Fetch { method, url, headers, body, read_bytes, .. }: Fetch) -> Result<Fetched, String> {
    let uri = without_default_port(&url).ok_or(MALFORMED)?;
    let host = uri.authority().ok_or(MALFORMED)?.as_str();
    let mut request = Request::builder().method(&*method).uri(&uri).header("content-length", body.len());
    for (name, value) in headers {
        request = request.header(name, value);
    }
    let request = request.body(FullBody::new(Bytes::from(body))).map_err(|_| MALFORMED)?;
    // The SDK spawns a task to write the body. Its executor starts that only after another event.
    let (response, ()) = join(spin_sdk::http::send(request), yield_async()).await;
    let response = response.map_err(|error| match error {
        ErrorCode::HttpRequestDenied if method == "GET" => format!(
            "Spin does not allow requests to {host}: add it to allowed_outbound_hosts, or to the variable \
             jwks_address if it serves a JWKS"
        ),
        ErrorCode::HttpRequestDenied => format!(
            "Spin does not allow requests to {host}: add it to the variable trigger_address, or to \
             allowed_outbound_hosts"
        ),
        // The error's text may quote the request.
        ErrorCode::InternalError(_) => format!("no response from {host}: internal error in Spin's HTTP client"),
        error => format!("no response from {host}: {error:?}"),
    })?;
    let (head, body) = response.into_parts();
    let line = |name| Some(format!("{name}: {}\n", head.headers.get(name)?.to_str().ok()?));
    let headers = ["location", "etag", "date", "retry-after"].into_iter().filter_map(line).collect();
    let (mut chunks, mut body) = (body.stream(), Vec::new());
    while body.len() < read_bytes as usize
        && let Some(chunk) = chunks.next().await
    {
        body.extend_from_slice(&chunk.map_err(|error| format!("cannot read the response from {host}: {error}"))?);
    }
    Ok((head.status.as_u16(), headers, body))
}

/// Spin copies the URL's port to the `host` header, but AWS signatures omit a default port.
fn without_default_port(url: &str) -> Option<Uri> {
    let uri: Uri = url.parse().ok()?;
    let port = if uri.scheme_str() == Some("https") { ":443" } else { ":80" };
    let Some(host) = uri.authority()?.as_str().strip_suffix(port) else { return Some(uri) };
    let authority = host.parse().ok();
    let mut parts = uri.into_parts();
    parts.authority = authority;
    Uri::from_parts(parts).ok()
}
