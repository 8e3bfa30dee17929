//! A loopback HTTP server that receives and records trigger calls.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use axum::Router;
use axum::body::Bytes;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use dayfly_tests::gateway::Gateway;

/// Response delay of `/slow`. It is longer than any idle host stays awake.
const SLOW_DELAY: Duration = Duration::from_secs(3);

const CREDENTIALS: &str = r#"{"AccessKeyId":"AKIDTEST","SecretAccessKey":"made/up","Token":"token+/="}"#;

/// A recorded request.
#[derive(Clone, Debug)]
pub struct RecordedCall {
    pub uri: Uri,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl RecordedCall {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }
}

/// A webhook receiver. `/flaky` fails once with 500, `/slow` responds after a delay, `/never`
/// hangs, `/to?URL` redirects to the URL, `/credentials` acts as a container's credentials
/// endpoint, and all other paths return 202.
pub struct Hook {
    gateway: Gateway,
    calls: Arc<Mutex<Vec<RecordedCall>>>,
}

impl Hook {
    pub fn start() -> Result<Self> {
        let calls = Arc::default();
        let recorded = Arc::clone(&calls);
        let router = Router::new().fallback(axum::routing::any(move |head, body| handle_request(recorded, head, body)));
        Ok(Self { gateway: Gateway::listen(router, "127.0.0.1:0".parse()?)?, calls })
    }

    pub fn url(&self) -> String {
        self.gateway.url()
    }

    /// Returns `host:port`, the format that `trigger-hosts` expects.
    pub fn host(&self) -> String {
        self.url().replace("http://", "")
    }

    /// Returns the recorded requests whose path starts with `path`.
    pub fn calls(&self, path: &str) -> Vec<RecordedCall> {
        self.calls.lock().unwrap().iter().filter(|calls| calls.uri.path().starts_with(path)).cloned().collect()
    }
}

async fn handle_request(
    calls: Arc<Mutex<Vec<RecordedCall>>>,
    Parts { uri, headers, .. }: Parts,
    body: Bytes,
) -> Response {
    if uri.path() == "/slow" {
        tokio::time::sleep(SLOW_DELAY).await;
    }
    if uri.path() == "/never" {
        std::future::pending::<()>().await;
    }
    let mut calls = calls.lock().unwrap();
    let is_first = calls.iter().all(|earlier| earlier.uri != uri);
    calls.push(RecordedCall { uri: uri.clone(), headers, body });
    match uri.path() {
        "/flaky" if is_first => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        "/credentials" => CREDENTIALS.into_response(),
        "/to" => Redirect::temporary(uri.query().unwrap_or_default()).into_response(),
        _ => StatusCode::ACCEPTED.into_response(),
    }
}
