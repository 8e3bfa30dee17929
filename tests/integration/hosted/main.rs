//! What hosts do for streams, waits, repeated writes, triggers and bounded counters: on the real programs and a real RabbitMQ, with servers on loopback.

mod changes;
mod hook;
mod hosts;
mod repeats;
mod stock;

use anyhow::{Result, ensure};
use dayfly_conformance::http::Answer;
use dayfly_tests::client::Client;
use serde_json::Value;

/// Sends a request with this body, unless that is null.
fn ask(url: &str, method: &str, path: &str, headers: &[(&str, &str)], body: &Value) -> Result<Answer> {
    let headers: Vec<_> = headers.iter().map(|(name, value)| ((*name).to_owned(), value.as_bytes().to_vec())).collect();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let answer = Client::new(url)?.send(method, path, &headers, body.as_bytes())?;
    ensure!(answer.header("dayfly-lease").is_none(), "a client was told of a lease: {answer:?}");
    Ok(answer)
}

/// The same without headers, where the answer must have this status.
fn expect(url: &str, method: &str, path: &str, body: &Value, status: u16) -> Result<Answer> {
    let answer = ask(url, method, path, &[], body)?;
    ensure!(answer.status == status, "{method} {path}: {} {}, not {status}", answer.status, json_of(&answer));
    Ok(answer)
}

/// Null if the body is no JSON.
fn json_of(answer: &Answer) -> Value {
    serde_json::from_slice(&answer.body).unwrap_or_default()
}
