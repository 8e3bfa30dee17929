//! The steps in a fixture's `ops.jsonl` and `checks.jsonl`, and a client that sends them.

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_test_support::poll::await_that;
use dayfly_tests::client::RawHttpClient;
use serde::Deserialize;
use serde_json::{Value, json};

/// One line of `ops.jsonl`.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub enum FixtureStep {
    /// Any HTTP request.
    Request(FixtureCall),
    /// A server event between requests, such as a restart.
    Event {
        /// The event to wait for or cause.
        then: FixtureEvent,
    },
    /// The final request. The broker's replies are dropped, and the server is killed while it is
    /// pending.
    Kill {
        /// The request that is pending when the server is killed.
        killed_during: FixtureCall,
    },
    /// One operation, sent alone in a batch.
    Operation(Value),
}

/// A server event between two requests of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FixtureEvent {
    /// Enough time passes for the next write to use a new writer id.
    NextWriter,
    /// Enough time passes for old writer ids to be folded, and their counter totals replaced by one
    /// sum.
    Fold,
    /// The server shuts down gracefully and starts again.
    Restart,
}

/// An HTTP request and its expected response.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FixtureCall {
    /// Method and target, as in `GET /v1/status`.
    pub request: String,
    /// The JSON body, if any.
    pub body: Option<Value>,
    /// The `idempotency-key` header, if any.
    pub idempotency_key: Option<String>,
    /// Whether to send `dayfly-retry`, which keeps a sequenced key for the whole window.
    #[serde(default)]
    pub is_retry: bool,
    /// JSON fields that the response must have, where `null` means absent. Unless `error` is
    /// listed, the status must be 2xx.
    #[serde(default)]
    pub expect: serde_json::Map<String, Value>,
    /// If set, the check runs only after (`true`) or only before (`false`) the fixture's deadline.
    pub after_deadline: Option<bool>,
    /// The names of the stores, such as `spin`, to which this check does not apply.
    #[serde(default)]
    pub except: Vec<String>,
}

impl FixtureCall {
    /// Returns a call that sends `operation` alone in a batch.
    pub fn batch(operation: &Value) -> Self {
        Self { request: "POST /v1/batch".to_owned(), body: Some(json!([operation])), ..Self::default() }
    }
}

/// A client that reads its own writes, whichever replica serves it.
#[derive(Clone, Debug)]
pub struct FixtureSession {
    url: String,
    token: Option<String>,
}

impl FixtureSession {
    /// Creates a session with the server at `url`.
    pub fn new(url: &str) -> Self {
        Self { url: url.to_owned(), token: None }
    }

    /// Sends a request and checks the response. Like the clients, retries the temporary errors
    /// `not_yet` and `no_rights`, after which nothing was applied.
    pub fn check(&mut self, call: &FixtureCall) -> Result<()> {
        let mut last: Option<TestResponse> = None;
        await_that(&call.request, || {
            let response = last.insert(self.send(call)?);
            Ok(response.status != 503 || !["not_yet", "no_rights"].contains(&&*response.code()?))
        })?;
        let response = last.context("no request was sent")?;
        let mut body = if response.body.is_empty() { Value::Null } else { response.json()? };
        let problem = format!("{call:?} returned {} {body}", response.status);
        if let Some(error) = body.get_mut("error").and_then(Value::as_object_mut) {
            error.remove("message");
        }
        ensure!(response.status < 300 || call.expect.contains_key("error"), problem);
        ensure!(call.expect.iter().all(|(name, expected)| body[name] == *expected), problem);
        Ok(())
    }

    /// Sends a request once, and keeps the session token of the response.
    pub fn send(&mut self, call: &FixtureCall) -> Result<TestResponse> {
        let (method, target) = call.request.split_once(' ').context("a request is a method and a target")?;
        let (token, retry) = (&self.token, call.is_retry.then(|| "true".to_owned()));
        let headers = [
            ("dayfly-context", token),
            ("dayfly-after", token),
            ("idempotency-key", &call.idempotency_key),
            ("dayfly-retry", &retry),
        ];
        let headers: Vec<(String, Vec<u8>)> =
            headers.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value.clone()?.into()))).collect();
        let body = call.body.as_ref().map(Value::to_string).unwrap_or_default();
        let response = RawHttpClient::new(&self.url)?.send(method, target, &headers, body.as_bytes())?;
        if let Some(token) = response.header("dayfly-context") {
            self.token = Some(token.to_owned());
        }
        Ok(response)
    }
}
