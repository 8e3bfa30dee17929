//! Builds HTTP responses in the JSON format that function URLs and API Gateway expect.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dayfly_common::http::HostError;
use dayfly_common::http::wait::{RETRY, STREAM_HEADERS};
use dayfly_engine::contract::Response;
use serde_json::{Map, Value, json};

/// Lambda's 6 MiB limit on a response payload, less a safety margin.
pub const RESPONSE_BYTES_MAX: usize = (6 << 20) - (64 << 10);

pub fn from_replica(response: Response) -> Value {
    let status = response.status;
    // Join repeated headers into a comma-separated list, which HTTP treats as equivalent.
    let mut headers: Map<String, Value> = Map::new();
    for (name, value) in response.headers {
        match headers.get_mut(&name) {
            Some(Value::String(existing)) => {
                existing.push_str(", ");
                existing.push_str(&value);
            }
            _ => {
                headers.insert(name, Value::String(value));
            }
        }
    }
    let (body, encoded) = match String::from_utf8(response.body) {
        Ok(text) => (text, false),
        Err(error) => (STANDARD.encode(error.into_bytes()), true),
    };
    let payload = json!({ "statusCode": status, "headers": headers, "body": body, "isBase64Encoded": encoded });
    // JSON escaping grows a body by a factor of six at most, so small responses need not be
    // serialised to check their size.
    if body.len() > RESPONSE_BYTES_MAX / 6 && payload.to_string().len() > RESPONSE_BYTES_MAX {
        let message = "the response exceeds Lambda's limit of 6 MiB: request less data at once";
        return error(&HostError::new(507, "answer_too_large", message));
    }
    payload
}

pub fn json(status: u16, body: &Value) -> Value {
    let headers = json!({ "content-type": "application/json" });
    json!({ "statusCode": status, "headers": headers, "body": body.to_string(), "isBase64Encoded": false })
}

/// Returns an event stream without events. A browser reconnects after an empty stream, but would
/// give up after an error status.
pub fn empty_stream() -> Value {
    let headers = Value::from_iter(STREAM_HEADERS);
    let body = String::from_utf8_lossy(RETRY);
    json!({ "statusCode": 200, "headers": headers, "body": body, "isBase64Encoded": false })
}

pub fn error(error: &HostError) -> Value {
    let headers = Value::from_iter(error.headers());
    json!({ "statusCode": error.status, "headers": headers, "body": error.body(), "isBase64Encoded": false })
}

#[cfg(test)]
mod tests {
    use dayfly_engine::contract::Effects;

    use super::*;

    fn response(headers: &[(&str, &str)], body: Vec<u8>) -> Response {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let (frames, next_tick) = (Vec::new(), None);
        let (serve_anyone, quiet, started_anew, replay, done_with) = (false, false, false, false, 0);
        let effects = Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with };
        Response { status: 200, headers, body, after: None, effects }
    }

    #[test]
    fn only_binary_bodies_are_base64_encoded() {
        let payload = from_replica(response(&[("a", "1"), ("b", "2"), ("a", "3")], "é".into()));
        let headers = json!({"a": "1, 3", "b": "2"});
        assert_eq!(payload, json!({"statusCode": 200, "headers": headers, "body": "é", "isBase64Encoded": false}));
        let payload = from_replica(response(&[], vec![0xff, 0]));
        assert_eq!((&payload["body"], &payload["isBase64Encoded"]), (&json!("/wA="), &json!(true)));
    }

    #[test]
    fn oversized_response_becomes_an_error() {
        assert_eq!(from_replica(response(&[], vec![b'x'; 5 << 20]))["statusCode"], 200);
        // Each control character is escaped to six bytes in JSON.
        assert_eq!(from_replica(response(&[], vec![1; 2 << 20]))["statusCode"], 507);
    }
}
