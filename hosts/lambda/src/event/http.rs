//! Parses HTTP request events in payload format 2.0 (function URLs, HTTP APIs) and 1.0 (REST APIs,
//! HTTP APIs configured for it, and Application Load Balancers).
//!
//! Function URLs and REST APIs pass the path as the client sent it. HTTP APIs percent-decode it
//! first, so a slash in a key is indistinguishable from a path separator, and a question mark in a
//! key truncates the path. This module percent-encodes all characters that are invalid in a path.
//! The lost characters cannot be restored, so clients send such keys in the query.
//!
//! In format 1.0, API Gateway decodes the query parameters, but a load balancer does not.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dayfly_engine::contract::Request;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::HEALTH_PATH;
use crate::response::BALANCER_BYTES_MAX;

const API_PREFIX: &str = "/v1/";
const FUNCTION_URL: &str = ".lambda-url.";

/// The union of the fields of payload formats 1.0 and 2.0.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct HttpEvent {
    /// Payload format version. Set by HTTP APIs and function URLs, but not by REST APIs.
    version: Option<String>,
    raw_path: Option<String>,
    raw_query_string: Option<String>,
    path: Option<String>,
    http_method: Option<String>,
    headers: Option<BTreeMap<String, String>>,
    multi_value_headers: Option<BTreeMap<String, Vec<String>>>,
    query_string_parameters: Option<BTreeMap<String, String>>,
    multi_value_query_string_parameters: Option<BTreeMap<String, Vec<String>>>,
    request_context: Option<Context>,
    body: Option<String>,
    #[serde(default)]
    is_base64_encoded: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Context {
    stage: Option<String>,
    domain_name: Option<String>,
    http: Option<Http>,
    elb: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Http {
    method: String,
}

pub(super) fn read(event: Value) -> Result<Request, String> {
    let payload: HttpEvent =
        serde_json::from_value(event).map_err(|error| format!("malformed HTTP request event: {error}"))?;
    let missing = |name: &str| format!("the HTTP request event has no `{name}`");
    let context = payload.request_context.unwrap_or_default();
    let is_function_url = context.domain_name.is_some_and(|name| name.contains(FUNCTION_URL));
    let is_decoded = payload.version.is_some() && !is_function_url;
    let (method, path, query) = match context.http {
        Some(http) => {
            let path = payload.raw_path.ok_or_else(|| missing("rawPath"))?;
            // Only `rawQueryString` preserves the query exactly as the client sent it.
            (http.method, path, payload.raw_query_string.unwrap_or_default())
        }
        None => {
            let method = payload.http_method.ok_or_else(|| missing("httpMethod"))?;
            let path = payload.path.ok_or_else(|| missing("path"))?;
            let parameters = payload.multi_value_query_string_parameters;
            let parameters = parameters.unwrap_or_else(|| to_multi_value(payload.query_string_parameters));
            let query = build_query(parameters, context.elb.is_none());
            (method, path, query)
        }
    };
    let headers = payload.multi_value_headers.unwrap_or_else(|| to_multi_value(payload.headers));
    let headers =
        headers.into_iter().flat_map(|(name, values)| values.into_iter().map(move |value| (name.clone(), value)));
    let limit = context.elb.map(|_| ("dayfly-response-max".to_owned(), BALANCER_BYTES_MAX.to_string()));
    let body = payload.body.unwrap_or_default();
    let body = match payload.is_base64_encoded {
        true => STANDARD.decode(body).map_err(|error| format!("the body is not valid base64: {error}"))?,
        false => body.into_bytes(),
    };
    let path = encoded(strip_gateway_prefix(&path, context.stage.as_deref()), is_decoded);
    Ok(Request { method, path, query, headers: headers.chain(limit).collect(), body })
}

fn to_multi_value(values: Option<BTreeMap<String, String>>) -> BTreeMap<String, Vec<String>> {
    values.unwrap_or_default().into_iter().map(|(name, value)| (name, vec![value])).collect()
}

/// Strips the prefix that API Gateway adds to the path: the stage name, or the base path of a
/// custom domain.
fn strip_gateway_prefix<'a>(path: &'a str, stage: Option<&str>) -> &'a str {
    let is_route = |rest: &&str| rest.starts_with(API_PREFIX) || *rest == HEALTH_PATH;
    let below_stage = || path.strip_prefix('/')?.strip_prefix(stage?).filter(is_route);
    if let Some(rest) = below_stage() {
        return rest;
    }
    match path.find(API_PREFIX) {
        // A database key in the path may also contain `/v1/`, so strip only up to the first
        // occurrence.
        Some(at) => &path[at..],
        None => path,
    }
}

/// All characters except the unreserved ones of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const NOT_IN_PATHS: &AsciiSet = &RESERVED
    .remove(b'/')
    .remove(b'!')
    .remove(b'$')
    .remove(b'&')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')')
    .remove(b'*')
    .remove(b'+')
    .remove(b',')
    .remove(b';')
    .remove(b'=')
    .remove(b':')
    .remove(b'@');

/// Percent-encodes characters that are invalid in a path. If the path `is_decoded`, `%` is a
/// literal and is encoded too. Otherwise `%` is left alone: it starts an escape sequence, or is a
/// client error that the API will report.
fn encoded(path: &str, is_decoded: bool) -> String {
    const BUT_PERCENT: &AsciiSet = &NOT_IN_PATHS.remove(b'%');
    utf8_percent_encode(path, if is_decoded { NOT_IN_PATHS } else { BUT_PERCENT }).to_string()
}

fn build_query(parameters: BTreeMap<String, Vec<String>>, is_decoded: bool) -> String {
    let encoded =
        |text: &str| if is_decoded { utf8_percent_encode(text, RESERVED).to_string() } else { text.to_owned() };
    let pair = |name: &String, value: &String| format!("{}={}", encoded(name), encoded(value));
    let pairs = parameters.iter().flat_map(|(name, values)| values.iter().map(move |value| pair(name, value)));
    pairs.collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn header<'a>(request: &'a Request, name: &str) -> Vec<&'a str> {
        request.headers.iter().filter(|(other, _)| other == name).map(|(_, value)| value.as_str()).collect()
    }

    /// Parses an event in the format that a function URL sends.
    #[test]
    fn payload_2_preserves_raw_path_and_query() {
        let request = read(json!({
            "version": "2.0",
            "routeKey": "$default",
            "rawPath": "/v1/data/orset/a%2Fb%20c%zz",
            "rawQueryString": "prefix=%C3%A9&prefix=a+b",
            "cookies": ["c=1"],
            "headers": {"content-type": "application/json", "dayfly-after": "token"},
            "queryStringParameters": {"prefix": "é,a b"},
            "requestContext": {
                "accountId": "anonymous",
                "apiId": "url-id",
                "domainName": "url-id.lambda-url.us-west-2.on.aws",
                "domainPrefix": "url-id",
                "http": {"method": "POST", "path": "/v1/data/orset/a%2Fb%20c%zz", "protocol": "HTTP/1.1",
                    "sourceIp": "192.0.2.1", "userAgent": "agent"},
                "requestId": "id",
                "routeKey": "$default",
                "stage": "$default",
                "time": "12/Mar/2026:19:03:58 +0000",
                "timeEpoch": 1_773_342_238_000_u64
            },
            "body": "eyJhZGQiOlsieCJdfQ==",
            "isBase64Encoded": true
        }));
        let request = request.expect("valid HTTP event");
        assert_eq!((request.method.as_str(), request.path.as_str()), ("POST", "/v1/data/orset/a%2Fb%20c%zz"));
        assert_eq!(request.query, "prefix=%C3%A9&prefix=a+b");
        assert_eq!(request.body, br#"{"add":["x"]}"#);
        assert_eq!(header(&request, "dayfly-after"), ["token"]);
    }

    fn payload_2(path: &str, stage: &str) -> String {
        let context =
            json!({"stage": stage, "domainName": "id.execute-api.eu-north-1.amazonaws.com", "http": {"method": "GET"}});
        let event = json!({"version": "2.0", "rawPath": path, "requestContext": context});
        read(event).expect("valid HTTP event").path
    }

    /// API Gateway's HTTP APIs prepend the stage name or base path to the request path, and
    /// percent-decode it. Parsing must undo both changes.
    #[test]
    fn gateway_prefix_is_stripped_and_path_is_reencoded() {
        assert_eq!(payload_2("/prod/v1/keys", "prod"), "/v1/keys");
        assert_eq!(payload_2("/v1/v1/keys", "v1"), "/v1/keys");
        assert_eq!(payload_2("/v1/keys", "v1"), "/v1/keys");
        assert_eq!(payload_2("/base/path/v1/data/gset/v1", "$default"), "/v1/data/gset/v1");
        assert_eq!(payload_2("/v1/data/gset/a/v1/b", "$default"), "/v1/data/gset/a/v1/b");
        assert_eq!(payload_2("/other", "prod"), "/other");
        assert_eq!(payload_2("/prod/healthz", "prod"), "/healthz");
        assert_eq!(payload_2("/v1/data/gset/a b?ü#%x%41", "$default"), "/v1/data/gset/a%20b%3F%C3%BC%23%25x%2541");
    }

    /// Parses an event in the format that a REST API with proxy integration sends.
    #[test]
    fn payload_1_query_parameters_are_reencoded() {
        let request = read(json!({
            "resource": "/{proxy+}",
            "path": "/v1/keys",
            "httpMethod": "GET",
            "headers": {"Accept": "b", "Host": "id.execute-api.us-east-1.amazonaws.com"},
            "multiValueHeaders": {"Accept": ["a", "b"], "Host": ["id.execute-api.us-east-1.amazonaws.com"]},
            "queryStringParameters": {"prefix": "a&b=é", "limit": "10"},
            "multiValueQueryStringParameters": {"prefix": ["x y", "a&b=é"], "limit": ["10"]},
            "pathParameters": {"proxy": "v1/keys"},
            "stageVariables": null,
            "requestContext": {
                "accountId": "123456789012",
                "apiId": "id",
                "httpMethod": "GET",
                "path": "/prod/v1/keys",
                "protocol": "HTTP/1.1",
                "requestId": "id",
                "resourcePath": "/{proxy+}",
                "stage": "prod"
            },
            "body": null,
            "isBase64Encoded": false
        }));
        let request = request.expect("valid HTTP event");
        assert_eq!((request.method.as_str(), request.path.as_str()), ("GET", "/v1/keys"));
        assert_eq!(request.query, "limit=10&prefix=x%20y&prefix=a%26b%3D%C3%A9");
        assert_eq!(header(&request, "Accept"), ["a", "b"]);
        assert!(request.body.is_empty());
    }

    #[test]
    fn payload_1_accepts_missing_optional_fields() {
        let event = json!({"httpMethod": "GET", "path": "/v1/status", "queryStringParameters": {"a": "1"},
            "headers": {"h": "v"}, "multiValueHeaders": null});
        let request = read(event).expect("valid HTTP event");
        assert_eq!((request.query.as_str(), header(&request, "h")), ("a=1", vec!["v"]));
    }

    #[test]
    fn malformed_event_error_names_the_problem() {
        let reason = |event| read(event).expect_err("malformed event");
        assert!(reason(json!({"requestContext": {"http": {"method": "GET"}}})).contains("rawPath"));
        assert!(reason(json!({"httpMethod": "GET"})).contains("`path`"));
        assert!(reason(json!({"httpMethod": 1, "path": "/"})).contains("invalid type"));
        let event = json!({"httpMethod": "POST", "path": "/", "body": "?", "isBase64Encoded": true});
        assert!(reason(event).contains("base64"));
    }
}
