//! Checks a response against a scenario's expectations, and against the general rules of
//! docs/reference/http-api.md.

use anyhow::{Context, Result, bail, ensure};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Value, json};

use crate::http::TestResponse;
use crate::step::CheckResponse;
use crate::text::{Text, Variables};

/// The error codes that docs/reference/http-api.md defines for each HTTP status.
pub const CODES: [(u16, &[&str]); 11] = [
    (400, &["bad_json", "bad_request", "bad_key", "unknown_type", "bad_context"]),
    (401, &["no_token", "bad_token"]),
    (403, &["forbidden", "quota_exceeded", "confirm_forbidden", "foreign_origin", "foreign_host"]),
    (404, &["no_such_key", "no_such_view", "no_such_trigger", "no_such_path"]),
    (405, &["bad_method"]),
    (409, &["overflow", "already_set", "insufficient", "broken_view", "needs_upgrade"]),
    (413, &["payload_too_large", "batch_too_large", "body_too_large", "answer_too_large"]),
    (415, &["bad_content_type"]),
    (422, &["key_reused", "wrong_operation", "bad_value"]),
    (503, &["not_yet", "busy", "not_grouped", "no_rights", "wrong_key", "too_many_waits", "unconfirmed", "no_replica"]),
    (507, &["store_full", "view_too_large"]),
];

/// Error codes that a host may return without involving a replica.
const HOST_ERROR_CODES: [&str; 6] =
    ["no_replica", "confirm_forbidden", "too_many_waits", "body_too_large", "foreign_origin", "foreign_host"];

/// Checks the rules that apply to every response, regardless of the scenario.
///
/// `dayfly-replica` must be present, and equal to `replica` if that is given. Header names must be
/// lower case, errors must use the standard format, and a success must have a JSON or empty body.
pub fn check_form(response: &TestResponse, replica: Option<&str>) -> Result<()> {
    let named = response.header("dayfly-replica");
    let is_host_error =
        || json_body(response).is_ok_and(|body| HOST_ERROR_CODES.iter().any(|code| body["error"]["code"] == *code));
    let fits = match named {
        Some(named) => replica.is_none_or(|replica| replica == named),
        None => is_host_error(),
    };
    ensure!(fits, "the dayfly-replica header is {named:?} instead of {:?}", replica.unwrap_or("a name"));
    for (name, _) in &response.headers {
        ensure!(!name.bytes().any(|byte| byte.is_ascii_uppercase()), "the header name {name:?} is not in lower case");
    }
    ensure!(
        matches!(response.header("dayfly-complete"), None | Some("false")),
        "dayfly-complete is {:?}",
        response.header("dayfly-complete")
    );
    ensure!(
        response.header("dayfly-lease").is_none(),
        "the host forwarded an internal response (with a dayfly-lease header) to the client"
    );
    if matches!(response.status, 204 | 304) {
        ensure!(response.body.is_empty(), "{} with a body", response.status);
        return Ok(());
    }
    let body = json_body(response)?;
    if response.status < 400 {
        ensure!(response.status == 200, "the API does not define status {}", response.status);
        return Ok(());
    }
    let Some((_, codes)) = CODES.iter().find(|(status, _)| *status == response.status) else {
        bail!("the API does not define status {}", response.status)
    };
    let members = body.as_object().filter(|body| body.len() == 1).and_then(|body| body.get("error")?.as_object());
    let error = members
        .filter(|error| error.len() == 2)
        .context("the error body is not of the form {error: {code, message}}")?;
    let code = error.get("code").and_then(Value::as_str).context("no error code")?;
    let message = error.get("message").and_then(Value::as_str).context("no error message")?;
    ensure!(codes.contains(&code), "the API does not define the error code {code:?} for status {}", response.status);
    ensure!(!message.trim().is_empty(), "the message is empty");
    ensure!(response.header("dayfly-context").is_none(), "an error response must not have a dayfly-context header");
    if response.status == 405 {
        ensure!(response.header("allow").is_some(), "405 without `allow`");
    }
    if matches!(code, "not_yet" | "busy") {
        ensure!(response.header("retry-after") == Some("1"), "503 without `retry-after: 1`");
    }
    Ok(())
}

/// Parses the response body as JSON, after checking its content type.
pub fn json_body(response: &TestResponse) -> Result<Value> {
    let kind = response.header("content-type");
    ensure!(kind == Some("application/json"), "content-type is {kind:?}");
    serde_json::from_slice(&response.body).context("the body is not valid JSON")
}

/// Checks a response against the status, headers and body that a step expects.
pub fn check(step: &CheckResponse, path: &str, response: &TestResponse, variables: &Variables) -> Result<()> {
    ensure!(response.status == step.status, "the response has status {} instead of {}", response.status, step.status);
    for (name, expected) in &step.shows {
        let shown = response.header(name).with_context(|| format!("the header {name} is missing or repeated"))?;
        let expected = expected.string(variables)?;
        ensure!(expected == "*" || shown == expected, "header {name} is {shown:?} instead of {expected:?}");
    }
    for name in &step.lacks {
        let has = response.headers.iter().any(|(other, _)| other.eq_ignore_ascii_case(name));
        ensure!(!has, "unexpected header {name}");
    }
    if let Some(code) = &step.error {
        let body = json_body(response)?;
        ensure!(
            body["error"]["code"] == code.as_str(),
            "the response has error code {} instead of {code:?}",
            body["error"]["code"]
        );
        let message = body["error"]["message"].as_str().unwrap_or_default();
        let begin = step.message.as_deref().unwrap_or_default();
        ensure!(message.starts_with(begin), "the message {message:?} does not begin with {begin:?}");
    }
    if let Some(value) = &step.value {
        check_value(path, response, &[parse(value, variables)?])?;
    }
    if !step.one_of.is_empty() {
        let values: Vec<_> = step.one_of.iter().map(|value| parse(value, variables)).collect::<Result<_>>()?;
        check_value(path, response, &values)?;
    }
    if let Some(expected) = &step.json {
        let (body, expected) = (json_body(response)?, parse(expected, variables)?);
        ensure!(body == expected, "the body is {body} instead of {expected}");
    }
    if let Some(expected) = &step.has {
        let (body, expected) = (json_body(response)?, parse(expected, variables)?);
        ensure!(contains_json(&body, &expected), "the body is {body}, which does not contain all of {expected}");
    }
    for (pointer, min) in &step.at_least {
        let number = number_at(response, pointer)?;
        ensure!(number >= *min, "{pointer} is {number}, less than the expected minimum of {min}");
    }
    for (pointer, max) in &step.at_most {
        let number = number_at(response, pointer)?;
        ensure!(number <= *max, "{pointer} is {number}, more than the expected maximum of {max}");
    }
    Ok(())
}

fn parse(text: &Text, variables: &Variables) -> Result<Value> {
    let text = text.string(variables)?;
    serde_json::from_str(&text).with_context(|| format!("the scenario's expected value is not valid JSON: {text}"))
}

fn number_at(response: &TestResponse, pointer: &str) -> Result<u64> {
    let body = json_body(response)?;
    body.pointer(pointer)
        .and_then(Value::as_u64)
        .with_context(|| format!("expected a number at {pointer} in the response body {body}"))
}

/// Checks that the response for a key or view contains one of `values`. The name and type must
/// match `path`, and the only other fields allowed are those about a key's TTLs.
fn check_value(path: &str, response: &TestResponse, values: &[Value]) -> Result<()> {
    let path = path.split('?').next().unwrap_or_default();
    if let Some(view) = path.strip_prefix("/v1/views/") {
        let body = json_body(response)?;
        let expected: Vec<_> =
            values.iter().map(|value| json!({"view": percent_decode(view), "value": value})).collect();
        ensure!(expected.contains(&body), "the body is {body} instead of {}", Value::from(expected));
        return Ok(());
    }
    let (kind, key) = path
        .strip_prefix("/v1/data/")
        .and_then(|rest| rest.split_once('/'))
        .context("`value` requires a path of the form /v1/data/{type}/{key}")?;
    let body = json_body(response)?;
    let members = body.as_object().context("the body is not a JSON object")?;
    let known =
        members.keys().all(|name| matches!(&**name, "key" | "type" | "value" | "expires_at" | "exists" | "ttls"));
    ensure!(known && members.len() >= 3, "expected exactly the fields key, type and value in {body}");
    ensure!(
        members.get("type").and_then(Value::as_str) == Some(kind),
        "the `type` field is not {kind:?} in the response body {body}"
    );
    let key = percent_decode(key);
    ensure!(
        members.get("key").and_then(Value::as_str) == Some(&key),
        "the `key` field is not {key:?} in the response body {body}"
    );
    let value = members.get("value").context("the response body has no `value` field")?;
    let shown: Vec<_> = values.iter().map(Value::to_string).collect();
    ensure!(values.contains(value), "the value is {value} instead of {}", shown.join(" or "));
    Ok(())
}

/// Returns whether `body` contains `expected`. Objects are matched recursively and may have extra
/// fields. All other values must be equal.
fn contains_json(body: &Value, expected: &Value) -> bool {
    match (body, expected) {
        (Value::Object(body), Value::Object(expected)) => {
            expected.iter().all(|(name, value)| body.get(name).is_some_and(|found| contains_json(found, value)))
        }
        _ => body == expected,
    }
}

/// Percent-decodes `text`, keeping invalid escapes and replacing invalid UTF-8 with U+FFFD.
pub fn percent_decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// The characters to percent-encode: all except the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Encodes everything but unreserved characters as `%XX`.
pub fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, body: &str) -> TestResponse {
        let header = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let headers = vec![header("dayfly-replica", "a"), header("content-type", "application/json")];
        TestResponse { status, headers, body: body.as_bytes().to_vec() }
    }

    #[test]
    fn response_format_is_checked() {
        let error = r#"{"error":{"code":"bad_key","message":"give a key"}}"#;
        assert!(check_form(&response(400, error), Some("a")).is_ok());
        assert!(check_form(&response(400, error), Some("b")).is_err(), "another replica");
        assert!(check_form(&response(422, error), Some("a")).is_err(), "a code of another status");
        assert!(check_form(&response(418, error), Some("a")).is_err(), "a status that the API does not define");
        assert!(
            check_form(&response(503, r#"{"error":{"code":"busy","message":"x"}}"#), Some("a")).is_err(),
            "no retry-after"
        );
        assert!(check_form(&response(400, r#"{"error":{"code":"bad_key","message":" "}}"#), Some("a")).is_err());
        assert!(check_form(&response(200, "{"), Some("a")).is_err(), "no JSON");
    }

    #[test]
    fn values_are_compared_exactly() {
        let one = response(200, r#"{"key":"a/b","type":"gset","value":[1.0]}"#);
        let path = "/v1/data/gset/a%2Fb";
        assert!(check_value(path, &one, &[json!([1.0])]).is_ok());
        assert!(check_value(path, &one, &[json!([1])]).is_err(), "1 and 1.0 differ");
        assert!(check_value("/v1/data/gset/a", &one, &[json!([1.0])]).is_err(), "another key");
        let more = response(200, r#"{"key":"a/b","type":"gset","value":[1.0],"more":1}"#);
        assert!(check_value(path, &more, &[json!([1.0])]).is_err(), "an unexpected field");
        assert!(contains_json(&json!({"a": {"b": 1, "c": 2}}), &json!({"a": {"b": 1}})));
        assert!(!contains_json(&json!({"a": {"b": 1}}), &json!({"a": {"b": 2}})));
    }

    #[test]
    fn percent_encoding_round_trips() {
        let text = "a/b c%ü";
        assert_eq!(percent_decode(&percent_encode(text)), text);
    }
}
