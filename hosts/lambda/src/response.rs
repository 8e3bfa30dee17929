//! Builds HTTP responses in the JSON format that function URLs, API Gateway and load balancers
//! expect.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dayfly_common::http::HostError;
use dayfly_common::http::wait::{RETRY, STREAM_HEADERS};
use dayfly_engine::contract::Response;
use serde_json::{Map, Value, json};

/// Lambda's 6 MiB limit on a response payload, less a safety margin.
pub const RESPONSE_BYTES_MAX: usize = (6 << 20) - (64 << 10);

/// The same for the limit of 1 MB behind an Application Load Balancer.
pub const BALANCER_BYTES_MAX: usize = 990_000;

/// The variant of the format that an event's source expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseFormat {
    Payload1,
    Payload2,
    LoadBalancer { has_multi_values: bool },
}

impl ResponseFormat {
    pub fn of(event: &Value) -> Self {
        if event["requestContext"]["elb"].is_object() {
            Self::LoadBalancer { has_multi_values: event["multiValueHeaders"].is_object() }
        } else if event["version"] == "2.0" {
            Self::Payload2
        } else {
            Self::Payload1
        }
    }

    /// Converts a response of this module's functions.
    pub fn apply(self, mut response: Value) -> Value {
        match self {
            Self::Payload1 => {}
            // `cargo lambda watch` requires this field, but REST APIs do not allow it.
            Self::Payload2 => response["cookies"] = Value::Array(Vec::new()),
            Self::LoadBalancer { has_multi_values } => {
                if exceeds(&response, BALANCER_BYTES_MAX) {
                    response = too_large("the load balancer's limit of 1 MB");
                }
                if has_multi_values {
                    use_multi_value_headers(&mut response);
                }
            }
        }
        response
    }
}

/// With multi-value headers enabled, a load balancer ignores the field `headers`.
fn use_multi_value_headers(response: &mut Value) {
    if let Some(Value::Object(headers)) = response.as_object_mut().and_then(|fields| fields.remove("headers")) {
        response["multiValueHeaders"] = headers.into_iter().map(|(name, value)| (name, json!([value]))).collect();
    }
}

fn exceeds(response: &Value, bytes: usize) -> bool {
    // JSON escaping grows a body by a factor of six at most, so small responses need not be
    // serialised to check their size.
    response["body"].as_str().is_some_and(|body| body.len() > bytes / 6) && response.to_string().len() > bytes
}

fn too_large(limit: &str) -> Value {
    error(&HostError::new(507, "answer_too_large", format!("the response exceeds {limit}: request less data at once")))
}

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
    if exceeds(&payload, RESPONSE_BYTES_MAX) { too_large("Lambda's limit of 6 MiB") } else { payload }
}

pub fn healthy() -> Value {
    json!({ "statusCode": 200, "headers": { "content-type": "text/plain" }, "body": "ok", "isBase64Encoded": false })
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
        let balanced = |bytes| {
            let format = ResponseFormat::LoadBalancer { has_multi_values: false };
            format.apply(from_replica(response(&[], vec![b'"'; bytes])))["statusCode"].take()
        };
        assert_eq!([balanced(400_000), balanced(600_000)], [200, 507]);
    }
}
