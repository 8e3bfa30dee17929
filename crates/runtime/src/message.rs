//! Converts HTTP messages between the types of `wit/runtime` and those of the replica.

use std::sync::Arc;

use dayfly_common::http::HostError;
use serde_json::Value;

use crate::header_block::format_headers;
use crate::replica::Request;
use crate::wit;

/// A response of the replica or the host, without effects.
#[derive(Clone, Debug)]
pub struct PlainResponse {
    /// The HTTP status.
    pub status: u16,
    /// The headers, with lowercase names.
    pub headers: Vec<(String, String)>,
    /// The body, which clients with the same response share.
    pub body: Arc<Vec<u8>>,
}

impl PlainResponse {
    pub(crate) fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: Vec::new(), body: Arc::new(body.into()) }
    }

    pub(crate) fn json(status: u16, body: &Value) -> Self {
        Self::new(status, body.to_string()).with([("content-type", "application/json")])
    }

    pub(crate) fn with(mut self, headers: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>) -> Self {
        self.headers.extend(headers.into_iter().map(|(name, value)| (name.into(), value.into())));
        self
    }

    pub(crate) fn into_wit(self, id: u32) -> wit::Response {
        let headers = format_headers(&self.headers);
        wit::Response { id, status: self.status, headers, body: text(Arc::unwrap_or_clone(self.body)) }
    }
}

impl From<HostError> for PlainResponse {
    fn from(error: HostError) -> Self {
        Self::new(error.status, error.body()).with(error.headers())
    }
}

/// Converts an error to the response to the request `id`.
pub fn error_response(id: u32, error: HostError) -> wit::Response {
    PlainResponse::from(error).into_wit(id)
}

/// Converts a body of the API, which is always UTF-8, to a string.
pub fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned())
}

/// Builds a request without headers.
pub fn request(method: String, mut target: String, body: Vec<u8>) -> Request {
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    let (length, query) = (path.len(), query.to_owned());
    target.truncate(length);
    Request { method, path: target, query, headers: Vec::new(), body }
}

pub fn header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    pairs(headers).find(|(other, _)| *other == name).map(|(_, value)| value)
}

pub fn pairs(headers: &[(String, String)]) -> impl Iterator<Item = (&str, &str)> {
    headers.iter().map(|(name, value)| (&**name, &**value))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::header_block::parse_headers;

    proptest! {
        #[test]
        fn headers_round_trip(headers in prop::collection::vec(("[a-z-]{1,9}", "([!-~é]\\PC{0,9}[!-~])?"), 0..5)) {
            let block = PlainResponse::new(200, "").with(headers.clone()).into_wit(0).headers;
            prop_assert_eq!(parse_headers(&block), Some(headers));
            prop_assert_eq!(parse_headers(&(block + "no colon\n")), None);
        }

        #[test]
        fn a_target_is_split_at_its_first_question_mark(path in "[^?]{0,9}", query in "[?é=a]{0,9}") {
            let request = request(String::new(), format!("{path}?{query}"), Vec::new());
            prop_assert_eq!((request.path, request.query), (path, query));
        }
    }
}
