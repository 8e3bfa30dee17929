//! Isolates each scenario under a key prefix, so that it sees an empty database and its data can be
//! deleted afterwards.
//!
//! The prefix is added to the names of keys, views and triggers in requests, and stripped from
//! responses. Idempotency keys are prefixed too, because the deployment remembers them after the
//! data is deleted.

use std::collections::BTreeMap;

use dayfly_conformance::expectation::percent_encode;
use dayfly_conformance::http::{TestRequest, TestResponse};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::client::exact::JsonFields;
use crate::client::path;

const KEY_BYTES_MAX: usize = 1_024;
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

const DATA: &str = "/v1/data/";

/// API paths that list views and triggers. A single view or trigger is at `PATH/NAME`.
pub const CATALOGS: [&str; 2] = ["/v1/views", "/v1/triggers"];

/// Translates between a scenario's key names and the prefixed names used on the deployment.
#[derive(Clone)]
pub struct KeyNamespace {
    prefix: String,
    /// Maps each prefixed key that was sent to its original name in the scenario.
    known: BTreeMap<String, String>,
}

impl KeyNamespace {
    pub fn with_prefix(prefix: String) -> Self {
        Self { prefix, known: BTreeMap::new() }
    }

    /// Returns a copy of `request` with all names prefixed. A malformed request stays malformed, so
    /// it gets the error that the scenario expects.
    pub fn prefix_request(&mut self, request: &TestRequest) -> TestRequest {
        let mut prefixed = request.clone();
        if let Some(parameter) = name_parameter(&request.path) {
            let parts = request.query.split('&').map(|part| match part.strip_prefix(parameter) {
                Some(name) => format!("{parameter}{}", self.prefix_segment(&name.replace('+', "%20"))),
                None => part.to_owned(),
            });
            prefixed.query = parts.collect::<Vec<_>>().join("&");
        } else if let Some((kind, key)) = kind_and_key(&request.path) {
            prefixed.path = format!("{DATA}{kind}/{}", self.prefix_segment(key));
        } else if matches!(&*request.path, "/v1/batch" | "/v1/read")
            && let Ok(operations) = serde_json::from_slice::<Vec<JsonFields>>(&request.body)
        {
            prefixed.body = self.prefix_batch(&operations).into_bytes();
        } else if request.path == "/v1/watch"
            && let Ok(mut body) = serde_json::from_slice::<Value>(&request.body)
        {
            let watches = body.get_mut("watches").and_then(Value::as_array_mut).into_iter().flatten();
            for target in watches.filter_map(|watch| watch.get_mut("path")) {
                let Some(text) = target.as_str() else { continue };
                let (path, query) = text.split_once('?').unwrap_or((text, ""));
                let read = TestRequest { path: path.into(), query: query.into(), body: Vec::new(), ..request.clone() };
                let read = self.prefix_request(&read);
                *target = format!("{}?{}", read.path, read.query).into();
            }
            prefixed.body = body.to_string().into_bytes();
        } else if request.path.starts_with("/v1/group/")
            && let Ok(mut calls) = serde_json::from_slice::<Vec<Value>>(&request.body)
        {
            calls.iter_mut().for_each(|call| self.prefix_call(call));
            prefixed.body = Value::from(calls).to_string().into_bytes();
        } else if request.path == "/v1/import"
            && let Ok(lines) = serde_json::from_slice::<Vec<String>>(&request.body)
        {
            prefixed.body = lines.into_iter().map(|line| self.prefix_line(line)).collect::<Value>().to_string().into();
            if request.query.contains("prefix=") {
                prefixed.query = self.prefix_query(&request.query);
            }
        } else if let Some((catalog, name)) = catalog_and_name(&request.path) {
            prefixed.path = format!("{catalog}/{}", self.prefix_segment(name));
            if let Ok(mut definition) = serde_json::from_slice(&request.body) {
                self.prefix_definition(&mut definition);
                prefixed.body = definition.to_string().into_bytes();
            }
        } else if matches!(&*request.path, "/v1/keys" | "/v1/data" | "/v1/export") {
            prefixed.query = self.prefix_query(&request.query);
        }
        for (name, value) in &mut prefixed.headers {
            if name.eq_ignore_ascii_case("idempotency-key") {
                *value = self.prefix_idempotency_key(value);
            }
        }
        prefixed
    }

    /// Prefixes the names in one call of a group.
    fn prefix_call(&mut self, call: &mut Value) {
        let Some(target) = call["path"].as_str() else { return };
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let body = call.get("body").map_or_else(Vec::new, |body| body.to_string().into_bytes());
        let request = TestRequest { path: path.into(), query: query.into(), body, ..TestRequest::default() };
        let prefixed = self.prefix_request(&request);
        call["path"] = format!("{}?{}", prefixed.path, prefixed.query).into();
        if let Ok(body) = serde_json::from_slice(&prefixed.body) {
            call["body"] = body;
        }
        if let Some(Value::String(key)) = call.pointer_mut("/headers/idempotency-key") {
            *key = self.prefix_idempotency_key(key);
        }
    }

    /// Strips the prefix from the names in a response.
    pub fn strip_response(&self, response: TestResponse) -> TestResponse {
        let Ok(mut body) = response.json() else { return response };
        if ["view", "trigger", "lines", "changes", "results"].iter().any(|name| body.get(name).is_some()) {
            // Prefixed key names can appear anywhere in a response about a view, a trigger, watches
            // or a group, so remove the prefix from the whole JSON text.
            return self.strip_everywhere(response);
        }
        let restore_key = |key: &mut Value| {
            if let Some(known) = key.as_str().and_then(|name| self.known.get(name)) {
                *key = Value::String(known.clone());
            }
        };
        if let Some(key) = body.get_mut("key") {
            restore_key(key);
        } else if let Some(list) = ["keys", "values"].into_iter().find(|list| body[list].is_array()) {
            let keys = body[list].as_array_mut().into_iter().flatten();
            keys.filter_map(|key| key.get_mut("key")).for_each(restore_key);
        } else {
            return response;
        }
        TestResponse { body: body.to_string().into_bytes(), ..response }
    }

    /// Removes every occurrence of the prefix from the response body.
    pub fn strip_everywhere(&self, response: TestResponse) -> TestResponse {
        let body = String::from_utf8_lossy(&response.body).replace(&self.prefix, "").into_bytes();
        TestResponse { body, ..response }
    }

    fn prefix_segment(&mut self, segment: &str) -> String {
        match path::decoded(segment) {
            None => format!("{}{segment}", self.prefix),
            Some(key) if key.is_empty() => segment.to_owned(),
            Some(key) => {
                let prefixed = self.prefix_key(&key);
                // If the prefix was simply prepended, keep the scenario's own percent-encoding of
                // the key. A key near the length limit has its start overwritten instead, and must
                // be re-encoded.
                let is_prefixed = prefixed.strip_prefix(&self.prefix) == Some(&key);
                if is_prefixed { format!("{}{segment}", self.prefix) } else { percent_encode(&prefixed) }
            }
        }
    }

    /// Returns a key's name at the deployment, and remembers it for [`Self::strip_response`].
    fn prefix_key(&mut self, key: &str) -> String {
        let prefixed = self.prefixed(key, KEY_BYTES_MAX);
        self.known.insert(prefixed.clone(), key.to_owned());
        prefixed
    }

    /// Prefixes the value of an `idempotency-key` header, inside its optional quotes.
    fn prefix_idempotency_key(&self, value: &str) -> String {
        match value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            Some(key) => format!("\"{}\"", self.prefixed(key, IDEMPOTENCY_KEY_BYTES_MAX)),
            None => self.prefixed(value, IDEMPOTENCY_KEY_BYTES_MAX),
        }
    }

    /// Adds the prefix to `name`, so that the result has a valid length exactly when `name` does.
    /// An empty name stays empty. If the result would exceed `bytes_max`, the prefix overwrites the
    /// start of the name instead.
    fn prefixed(&self, name: &str, bytes_max: usize) -> String {
        if name.is_empty() {
            return String::new();
        }
        if self.prefix.len() + name.len() <= bytes_max {
            return format!("{}{name}", self.prefix);
        }
        let rest = name.char_indices().find(|(at, _)| *at >= self.prefix.len()).map_or(name.len(), |(at, _)| at);
        let gap = "_".repeat(rest.saturating_sub(self.prefix.len()));
        format!("{}{gap}{}", self.prefix, &name[rest..])
    }

    /// Serializes a batch with its `key` fields prefixed. All other fields are preserved verbatim,
    /// including duplicates.
    fn prefix_batch(&mut self, operations: &[JsonFields]) -> String {
        let mut objects = Vec::with_capacity(operations.len());
        for JsonFields(members) in operations {
            let member = |(name, value): &(String, &RawValue)| {
                let key = serde_json::from_str::<String>(value.get()).ok().filter(|_| name == "key");
                let value =
                    key.map_or_else(|| value.get().to_owned(), |key| Value::String(self.prefix_key(&key)).to_string());
                format!("{}:{value}", Value::String(name.clone()))
            };
            objects.push(format!("{{{}}}", members.iter().map(member).collect::<Vec<_>>().join(",")));
        }
        format!("[{}]", objects.join(","))
    }

    /// Prefixes the names in a line of an export.
    fn prefix_line(&mut self, line: String) -> String {
        let Ok(mut parsed) = serde_json::from_str(&line) else { return line };
        self.prefix_definition(&mut parsed);
        parsed.to_string()
    }

    fn prefix_definition(&mut self, definition: &mut Value) {
        match definition {
            Value::Array(items) => items.iter_mut().for_each(|item| self.prefix_definition(item)),
            Value::Object(members) => {
                for (name, value) in members {
                    match (name.as_str(), value) {
                        ("key", Value::String(key)) => *key = self.prefix_key(key),
                        ("view" | "trigger" | "prefix", Value::String(text)) => text.insert_str(0, &self.prefix),
                        (_, value) => self.prefix_definition(value),
                    }
                }
            }
            _ => {}
        }
    }

    fn prefix_query(&self, query: &str) -> String {
        let given: Vec<&str> = query.split('&').filter(|part| !part.is_empty()).collect();
        let mut parts = Vec::new();
        if !given.iter().any(|part| part.starts_with("prefix=")) {
            parts.push(format!("prefix={}", self.prefix));
        }
        parts.extend(given.iter().map(|part| match part.split_once('=') {
            Some((name @ ("prefix" | "rank"), value)) => format!("{name}={}{value}", self.prefix),
            _ => (*part).to_owned(),
        }));
        parts.join("&")
    }
}

/// Splits the path of a view or trigger into its listing path and its name. Returns `None` for
/// other paths.
pub fn catalog_and_name(path: &str) -> Option<(&str, &str)> {
    path.rsplit_once('/').filter(|(catalog, _)| CATALOGS.contains(catalog))
}

/// Returns the start of the query parameter that names the key, view or trigger, if the path takes
/// one. Definitions are prefixed only in the path form, so scenarios must use that for `PUT`.
fn name_parameter(path: &str) -> Option<&'static str> {
    match path {
        "/v1/view" | "/v1/trigger" => Some("name="),
        _ => (!path.strip_prefix(DATA)?.contains('/')).then_some("key="),
    }
}

fn kind_and_key(path: &str) -> Option<(&str, &str)> {
    let (kind, key) = path.strip_prefix(DATA)?.split_once('/')?;
    (!key.contains('/')).then_some((kind, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFIX: &str = "own-1-";

    fn namespace() -> KeyNamespace {
        KeyNamespace::with_prefix(PREFIX.to_owned())
    }

    fn path(namespace: &mut KeyNamespace, path: &str) -> String {
        namespace
            .prefix_request(&TestRequest { method: "GET".to_owned(), path: path.to_owned(), ..TestRequest::default() })
            .path
    }

    #[test]
    fn prefix_is_added_to_requests_and_stripped_from_responses() {
        let mut namespace = namespace();
        assert_eq!(path(&mut namespace, "/v1/data/gset/a%2fb"), "/v1/data/gset/own-1-a%2fb");
        let header = ("content-type".to_owned(), "application/json".to_owned());
        let body = br#"{"key":"own-1-a/b","type":"gset","value":[1.0,18446744073709551615]}"#.to_vec();
        let response = namespace.strip_response(TestResponse { status: 200, headers: vec![header], body });
        assert_eq!(
            String::from_utf8_lossy(&response.body),
            r#"{"key":"a/b","type":"gset","value":[1.0,18446744073709551615]}"#
        );
        let body = br#"{"keys":[{"key":"own-1-a/b","type":"gset"},{"key":"own-1-unknown","type":"gset"}],"next":"00"}"#
            .to_vec();
        let response = namespace.strip_response(TestResponse { body, ..response });
        let expected = r#"{"keys":[{"key":"a/b","type":"gset"},{"key":"own-1-unknown","type":"gset"}],"next":"00"}"#;
        assert_eq!(String::from_utf8_lossy(&response.body), expected);
    }

    #[test]
    fn malformed_paths_stay_malformed() {
        let mut namespace = namespace();
        for same in ["/v1/data/gset/", "/v1/data/gset", "/v1/data/gset/k/more", "/v1/status", "/v1/keys/more"] {
            assert_eq!(path(&mut namespace, same), same);
        }
        assert_eq!(path(&mut namespace, "/v1/data/gset/%f"), "/v1/data/gset/own-1-%f");
        assert_eq!(path(&mut namespace, "/v1/data/gset/%ff"), "/v1/data/gset/own-1-%ff");
    }

    #[test]
    fn prefixing_preserves_key_length_validity() {
        let mut namespace = namespace();
        for (key, bytes) in [("k".repeat(1_018), 1_024), ("k".repeat(1_019), 1_019), ("k".repeat(1_024), 1_024)] {
            assert_eq!(namespace.prefix_key(&key).len(), bytes);
        }
        assert_eq!(namespace.prefix_key(&"k".repeat(1_025)).len(), 1_025);
        let wide = namespace.prefix_key(&format!("k{}", "ü".repeat(511)));
        assert!(wide.len() == 1_023 && wide.starts_with("own-1-_ü"), "{} {}", wide.len(), &wide[..12]);
        assert_eq!(namespace.prefix_key(""), "");
    }

    #[test]
    fn idempotency_keys_are_prefixed_and_stay_valid_or_invalid() {
        let prefix_request = |value: &str| {
            let headers = vec![("Idempotency-Key".to_owned(), value.to_owned())];
            namespace().prefix_request(&TestRequest { headers, ..TestRequest::default() }).headers.remove(0).1
        };
        for (value, expected) in [("k", "own-1-k"), (r#""k""#, r#""own-1-k""#), ("", ""), (r#""""#, r#""""#)] {
            assert_eq!(prefix_request(value), expected);
        }
        for bytes in [255, 256] {
            let key = prefix_request(&"k".repeat(bytes));
            assert!(key.len() == bytes && key.starts_with(PREFIX), "{key}");
        }
    }

    #[test]
    fn only_keys_are_rewritten_in_a_batch() {
        let mut namespace = namespace();
        let batch = |namespace: &mut KeyNamespace, body: &str| {
            let request = TestRequest { path: "/v1/batch".to_owned(), body: body.into(), ..TestRequest::default() };
            String::from_utf8(namespace.prefix_request(&request).body).expect("UTF-8")
        };
        let twice = r#"[{"type":"gset","key":"k","key":"l","add":[1e400, "key"]}]"#;
        assert_eq!(
            batch(&mut namespace, twice),
            r#"[{"type":"gset","key":"own-1-k","key":"own-1-l","add":[1e400, "key"]}]"#
        );
        for same in ["", "[1]", "{}", r#"[{"key":"#, r#"[{"key":1}]"#] {
            assert_eq!(batch(&mut namespace, same), same);
        }
    }

    #[test]
    fn listings_are_restricted_to_the_prefix() {
        let namespace = namespace();
        assert_eq!(namespace.prefix_query(""), "prefix=own-1-");
        assert_eq!(namespace.prefix_query("limit=2&after=00"), "prefix=own-1-&limit=2&after=00");
        assert_eq!(namespace.prefix_query("prefix=p/&limit=2"), "prefix=own-1-p/&limit=2");
        assert_eq!(namespace.prefix_query("prefix="), "prefix=own-1-");
    }
}
