//! Tests host support for event streams, long polls, retried writes, triggers and bounded counters,
//! using the real binaries, RabbitMQ and loopback webhook servers.

mod changes;
mod hook;
mod hosts;
mod repeats;
mod stock;

use anyhow::{Result, ensure};
use dayfly_conformance::http::Answer;
use dayfly_tests::client::Client;
use serde_json::Value;

/// Sends a request, without a body if `body` is null. Fails if the response leaks the internal
/// `dayfly-lease` header.
fn ask(url: &str, method: &str, path: &str, headers: &[(&str, &str)], body: &Value) -> Result<Answer> {
    let headers: Vec<_> = headers.iter().map(|(name, value)| ((*name).to_owned(), value.as_bytes().to_vec())).collect();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let answer = Client::new(url)?.send(method, path, &headers, body.as_bytes())?;
    ensure!(answer.header("dayfly-lease").is_none(), "the dayfly-lease header reached a client: {answer:?}");
    Ok(answer)
}

/// Sends a request without extra headers, and checks that the response has `status`.
fn expect(url: &str, method: &str, path: &str, body: &Value, status: u16) -> Result<Answer> {
    let answer = ask(url, method, path, &[], body)?;
    ensure!(answer.status == status, "{method} {path}: {} {}, not {status}", answer.status, json_of(&answer));
    Ok(answer)
}

/// Parses the response body as JSON, or returns null if it is invalid.
fn json_of(answer: &Answer) -> Value {
    serde_json::from_slice(&answer.body).unwrap_or_default()
}
