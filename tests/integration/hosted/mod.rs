//! Tests host support for event streams, long polls, retried writes, triggers and bounded counters,
//! using the real binaries, RabbitMQ and loopback webhook servers.

mod all_hosts;
mod bounded_counter;
mod defaults;
mod errors;
mod hook;
mod hosts;
mod idempotency;
mod outage;
mod watches;

use anyhow::{Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_tests::client::RawHttpClient;
use serde_json::Value;

/// Sends a request, without a body if `body` is null. Fails if the response leaks the internal
/// `dayfly-lease` header.
fn send_request(url: &str, method: &str, path: &str, headers: &[(&str, &str)], body: &Value) -> Result<TestResponse> {
    let headers: Vec<_> = headers.iter().map(|(name, value)| ((*name).to_owned(), value.as_bytes().to_vec())).collect();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let response = RawHttpClient::new(url)?.send(method, path, &headers, body.as_bytes())?;
    ensure!(response.header("dayfly-lease").is_none(), "the dayfly-lease header reached a client: {response:?}");
    Ok(response)
}

/// Sends a request without extra headers, and checks that the response has `status`.
fn expect(url: &str, method: &str, path: &str, body: &Value, status: u16) -> Result<TestResponse> {
    let response = send_request(url, method, path, &[], body)?;
    ensure!(response.status == status, "{method} {path}: {} {}, not {status}", response.status, json_of(&response));
    Ok(response)
}

/// Parses the response body as JSON, or returns null if it is invalid.
fn json_of(response: &TestResponse) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_default()
}
