//! A small HTTP server for tests, with conversions between axum's types and the scenarios' types.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use dayfly_conformance::http::{TestRequest, TestResponse};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::function::tokio;

/// The maximum size of a request body, which is AWS Lambda's payload limit.
pub const BODY_BYTES_MAX: usize = 6 << 20;
/// Hop-by-hop headers, which the server sets itself instead of forwarding them.
const HOP_BY_HOP_HEADERS: [&str; 3] = ["connection", "content-length", "transfer-encoding"];

/// A running HTTP server. Dropping it stops the server.
pub struct Gateway {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl Gateway {
    /// Serves `router` on `address`. Port 0 picks a free port.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub fn listen(router: Router, address: SocketAddr) -> Result<Self> {
        let listener = tokio().block_on(TcpListener::bind(address)).with_context(|| address.to_string())?;
        let address = listener.local_addr()?;
        let task = tokio().spawn(async move {
            // The server runs until its task is aborted, so its result is not needed.
            let _ = axum::serve(listener, router).await;
        });
        Ok(Self { address, task })
    }

    /// Returns the server's base URL, `http://HOST:PORT`.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Converts an axum request to a scenario request, skipping headers that are not text. Returns
/// `None` if the body is too large or cannot be read.
pub async fn read(request: axum::extract::Request) -> Option<TestRequest> {
    let (parts, body) = request.into_parts();
    let body = to_bytes(body, BODY_BYTES_MAX).await.ok()?;
    let text = |(name, value): (&HeaderName, &HeaderValue)| Some((name.to_string(), value.to_str().ok()?.to_owned()));
    Some(TestRequest {
        method: parts.method.to_string(),
        path: parts.uri.path().to_owned(),
        query: parts.uri.query().unwrap_or_default().to_owned(),
        headers: parts.headers.iter().filter_map(text).collect(),
        body: body.to_vec(),
    })
}

/// Converts a scenario response to an axum response, without its hop-by-hop headers.
pub fn write(response: TestResponse) -> Response {
    let kept = |(name, _): &&(String, String)| !HOP_BY_HOP_HEADERS.contains(&name.to_ascii_lowercase().as_str());
    let headers: Vec<(&str, &str)> =
        response.headers.iter().filter(kept).map(|(name, value)| (name.as_str(), value.as_str())).collect();
    respond(response.status, &headers, response.body)
}

/// Builds a response. The content type defaults to JSON.
pub fn respond(status: u16, headers: &[(&str, &str)], body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Body::from(body.into()));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
    if !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("content-type")) && status != 204 {
        response.headers_mut().insert("content-type", HeaderValue::from_static("application/json"));
    }
    for (name, value) in headers {
        // Skip headers that are not valid in HTTP.
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(*name), HeaderValue::try_from(*value)) {
            response.headers_mut().append(name, value);
        }
    }
    response
}
