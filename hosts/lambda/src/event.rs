//! Parses invocation events: HTTP requests, wake requests and batches of RabbitMQ messages.

mod http;
mod queue;

use dayfly_engine::contract::Request;
use serde_json::Value;

/// The longest time for which a request may keep the replica awake, in seconds. It equals Lambda's
/// maximum timeout.
pub const WAKE_SECONDS_MAX: f64 = 900.0;

pub const HEALTH_PATH: &str = "/healthz";

#[derive(Debug)]
pub enum InvocationEvent {
    Http(Request),
    Wake { seconds: f64 },
    MessageBatch(MessageBatch),
}

#[derive(Debug, PartialEq, Eq)]
pub struct MessageBatch {
    pub bodies: Vec<Vec<u8>>,
    /// Number of messages that were dropped because they are not valid base64.
    pub broken: usize,
}

const ACCEPTED: &str = concat!(
    r#"supported events are requests from a function URL, an Application Load Balancer or API Gateway (HTTP API "#,
    r#"with payload 1.0 or 2.0, REST API with proxy integration), {"wake":{"seconds":30}}, and messages from a "#,
    r#"RabbitMQ event source ("rmqMessagesByQueue")"#
);

/// Returns whether an HTTP event came through an endpoint that has not checked an IAM signature. An
/// event without an endpoint was sent with the Invoke API, which always checks one.
pub fn is_anonymous(event: &Value) -> bool {
    let has = |path: &str| event["requestContext"].pointer(path).is_some_and(|value| !value.is_null());
    (has("/apiId") || has("/elb")) && !has("/authorizer/iam/userArn") && !has("/identity/userArn")
}

impl InvocationEvent {
    pub fn read(event: Value) -> Result<Self, String> {
        Self::parse(event).map_err(|reason| format!("{reason}; {ACCEPTED}"))
    }

    fn parse(event: Value) -> Result<Self, String> {
        let Value::Object(fields) = &event else { return Err("the event is not a JSON object".to_owned()) };
        if let Some(wake) = fields.get("wake") {
            return wake_seconds(wake).map(|seconds| Self::Wake { seconds });
        }
        if fields.contains_key("rmqMessagesByQueue") {
            return queue::read(event).map(Self::MessageBatch);
        }
        if event.pointer("/requestContext/http").is_some() || fields.contains_key("httpMethod") {
            return http::read(event).map(Self::Http);
        }
        let names: Vec<&str> = fields.keys().take(8).map(String::as_str).collect();
        Err(format!("unrecognized event with the fields [{}]", names.join(", ")))
    }
}

/// Returns the `seconds` field of a wake request, or an error that states the allowed range.
pub fn wake_seconds(wake: &Value) -> Result<f64, String> {
    let seconds = wake.get("seconds").and_then(Value::as_f64);
    let in_bounds = seconds.filter(|seconds| *seconds > 0.0 && *seconds <= WAKE_SECONDS_MAX);
    in_bounds.ok_or_else(|| format!("a wake request needs `seconds`: a number above 0 and up to {WAKE_SECONDS_MAX}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_iam_identifies_a_caller() {
        let arn = "arn:aws:iam::111122223333:user/example";
        for (context, expected) in [
            (json!({"accountId": "anonymous", "apiId": "url-id"}), true),
            (json!({"apiId": "rest", "identity": {"userArn": null}}), true),
            (json!({"apiId": "http", "authorizer": {"jwt": {"claims": {"sub": "anna"}}}}), true),
            (json!({"elb": {"targetGroupArn": "arn"}}), true),
            (json!({"apiId": "url-id", "authorizer": {"iam": {"userArn": arn}}}), false),
            (json!({"apiId": "rest", "identity": {"userArn": arn}}), false),
            (json!({"http": {"method": "GET"}}), false),
        ] {
            assert_eq!(is_anonymous(&json!({"requestContext": context})), expected, "{context}");
        }
    }

    #[test]
    fn wake_event_requires_valid_seconds() {
        assert!(matches!(
            InvocationEvent::read(json!({"wake": {"seconds": 30}})),
            Ok(InvocationEvent::Wake { seconds: 30.0 })
        ));
        for wrong in [json!({}), json!({"seconds": 0}), json!({"seconds": "30"}), json!({"seconds": 901}), json!(30)] {
            let error = InvocationEvent::read(json!({ "wake": wrong })).expect_err("invalid event");
            assert!(error.contains("above 0 and up to 900") && error.contains("supported events are"), "{error}");
        }
    }

    #[test]
    fn unknown_event_error_lists_supported_events() {
        for event in [json!({"source": "aws.events", "detail-type": "Scheduled Invocation"}), json!([1]), json!(null)] {
            let error = InvocationEvent::read(event).expect_err("invalid event");
            assert!(error.contains("rmqMessagesByQueue") && error.contains("wake"), "{error}");
        }
    }
}
