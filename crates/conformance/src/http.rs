//! HTTP request and response types that are independent of any client library or host.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// An HTTP request that a scenario or test sends to a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TestRequest {
    /// The HTTP method, such as `GET` or `POST`.
    pub method: String,
    /// The path, percent-encoded.
    pub path: String,
    /// The percent-encoded query string, without the leading `?`.
    pub query: String,
    /// Header names and values. Names are case-insensitive.
    pub headers: Vec<(String, String)>,
    /// The request body, which is empty if there is none.
    pub body: Vec<u8>,
}

impl TestRequest {
    /// Returns the request target: the path, followed by the query string if there is one.
    pub fn target(&self) -> String {
        if self.query.is_empty() { self.path.clone() } else { format!("{}?{}", self.path, self.query) }
    }
}

/// An HTTP response, as received by a test client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestResponse {
    /// The HTTP status code.
    pub status: u16,
    /// Header names and values, with the names in their original case.
    pub headers: Vec<(String, String)>,
    /// The raw response body.
    pub body: Vec<u8>,
}

impl TestResponse {
    /// Returns the value of the header `name`, or `None` if it is missing or repeated.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut values = self.headers.iter().filter(|(other, _)| other.eq_ignore_ascii_case(name));
        let value = values.next()?;
        values.next().is_none().then_some(value.1.as_str())
    }

    /// Parses the body as JSON.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_slice(&self.body)
            .with_context(|| format!("the body is not valid JSON: {}", String::from_utf8_lossy(&self.body)))
    }

    /// Returns the `value` field of the JSON body. Fails unless the status is 200.
    pub fn value(&self) -> Result<Value> {
        ensure!(self.status == 200, "{} {}", self.status, String::from_utf8_lossy(&self.body));
        Ok(self.json()?["value"].take())
    }

    /// Returns the `error.code` field of an error response.
    pub fn code(&self) -> Result<String> {
        Ok(self.json()?["error"]["code"].as_str().context("the body has no error code")?.to_owned())
    }
}
