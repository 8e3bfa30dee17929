//! Isolates each scenario under a key prefix, so that it sees an empty database and its data can be
//! deleted afterwards.
//!
//! The prefix is added to the names of keys, views and triggers in requests, and stripped from
//! responses. Idempotency keys are prefixed too, because the deployment remembers them after the
//! data is deleted.

use std::collections::BTreeMap;

use dayfly_conformance::expectation::percent_encode;
use dayfly_conformance::http::{Answer, Request};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::client::exact::Members;
use crate::client::path;

const KEY_BYTES_MAX: usize = 1_024;
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

const DATA: &str = "/v1/data/";

/// API paths that list views and triggers. A single view or trigger is at `PATH/NAME`.
pub const CATALOGS: [&str; 2] = ["/v1/views", "/v1/triggers"];

/// Translates between a scenario's key names and the prefixed names used on the deployment.
pub struct OwnKeys {
    prefix: String,
    /// Maps each prefixed key that was sent to its original name in the scenario.
    known: BTreeMap<String, String>,
}

impl OwnKeys {
    pub fn below(prefix: String) -> Self {
        Self { prefix, known: BTreeMap::new() }
    }

    /// Returns a copy of `request` with all names prefixed. A malformed request stays malformed, so
    /// it gets the error that the scenario expects.
    pub fn outward(&mut self, request: &Request) -> Request {
        let mut outward = request.clone();
        if let Some((kind, key)) = kind_and_key(&request.path) {
            outward.path = format!("{DATA}{kind}/{}", self.outward_segment(key));
        } else if matches!(&*request.path, "/v1/batch" | "/v1/read")
            && let Ok(operations) = serde_json::from_slice::<Vec<Members>>(&request.body)
        {
            outward.body = self.outward_batch(&operations).into_bytes();
        } else if let Some((catalog, name)) = catalog_and_name(&request.path) {
            outward.path = format!("{catalog}/{}", self.outward_segment(name));
            if let Ok(mut definition) = serde_json::from_slice(&request.body) {
                self.outward_definition(&mut definition);
                outward.body = definition.to_string().into_bytes();
            }
        } else if matches!(&*request.path, "/v1/keys" | "/v1/data") {
            outward.query = self.outward_query(&request.query);
        }
        for (name, value) in &mut outward.headers {
            if name.eq_ignore_ascii_case("idempotency-key") {
                *value = self.outward_idempotency_key(value);
            }
        }
        outward
    }

    /// Strips the prefix from the names in a response.
    pub fn inward(&self, answer: Answer) -> Answer {
        let Ok(mut body) = answer.json() else { return answer };
        if body.get("view").or(body.get("trigger")).is_some() {
            // View rows and definitions can contain names anywhere, so strip the prefix textually.
            return Answer { body: body.to_string().replace(&self.prefix, "").into_bytes(), ..answer };
        }
        let own_key = |key: &mut Value| {
            if let Some(known) = key.as_str().and_then(|name| self.known.get(name)) {
                *key = Value::String(known.clone());
            }
        };
        if let Some(key) = body.get_mut("key") {
            own_key(key);
        } else if let Some(list) = ["keys", "values"].into_iter().find(|list| body[list].is_array()) {
            let keys = body[list].as_array_mut().into_iter().flatten();
            keys.filter_map(|key| key.get_mut("key")).for_each(own_key);
        } else {
            return answer;
        }
        Answer { body: body.to_string().into_bytes(), ..answer }
    }

    fn outward_segment(&mut self, segment: &str) -> String {
        match path::decoded(segment) {
            None => format!("{}{segment}", self.prefix),
            Some(key) if key.is_empty() => segment.to_owned(),
            Some(key) => {
                let outward = self.outward_key(&key);
                // Keep the scenario's percent-encoding, unless the prefix overwrote part of the
                // name.
                let is_prefixed = outward.strip_prefix(&self.prefix) == Some(&key);
                if is_prefixed { format!("{}{segment}", self.prefix) } else { percent_encode(&outward) }
            }
        }
    }

    /// Returns a key's name at the deployment, and remembers it for [`Self::inward`].
    fn outward_key(&mut self, key: &str) -> String {
        let outward = self.prefixed(key, KEY_BYTES_MAX);
        self.known.insert(outward.clone(), key.to_owned());
        outward
    }

    /// Prefixes the value of an `idempotency-key` header, inside its optional quotes.
    fn outward_idempotency_key(&self, value: &str) -> String {
        match value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            Some(key) => format!("\"{}\"", self.prefixed(key, IDEMPOTENCY_KEY_BYTES_MAX)),
            None => self.prefixed(value, IDEMPOTENCY_KEY_BYTES_MAX),
        }
    }

    /// Adds the prefix without changing whether the length is valid. An empty name stays empty. If
    /// the result would exceed `bytes_max`, the prefix overwrites the start of the name instead.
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
    fn outward_batch(&mut self, operations: &[Members]) -> String {
        let mut objects = Vec::with_capacity(operations.len());
        for Members(members) in operations {
            let member = |(name, value): &(String, &RawValue)| {
                let key = serde_json::from_str::<String>(value.get()).ok().filter(|_| name == "key");
                let value =
                    key.map_or_else(|| value.get().to_owned(), |key| Value::String(self.outward_key(&key)).to_string());
                format!("{}:{value}", Value::String(name.clone()))
            };
            objects.push(format!("{{{}}}", members.iter().map(member).collect::<Vec<_>>().join(",")));
        }
        format!("[{}]", objects.join(","))
    }

    fn outward_definition(&mut self, definition: &mut Value) {
        match definition {
            Value::Array(items) => items.iter_mut().for_each(|item| self.outward_definition(item)),
            Value::Object(members) => {
                for (name, value) in members {
                    match (name.as_str(), value) {
                        ("key", Value::String(key)) => *key = self.outward_key(key),
                        ("view" | "prefix", Value::String(text)) => text.insert_str(0, &self.prefix),
                        (_, value) => self.outward_definition(value),
                    }
                }
            }
            _ => {}
        }
    }

    fn outward_query(&self, query: &str) -> String {
        let given: Vec<&str> = query.split('&').filter(|part| !part.is_empty()).collect();
        let mut parts = Vec::new();
        if !given.iter().any(|part| part.starts_with("prefix=")) {
            parts.push(format!("prefix={}", self.prefix));
        }
        parts.extend(given.iter().map(|part| match part.strip_prefix("prefix=") {
            Some(prefix) => format!("prefix={}{prefix}", self.prefix),
            None => (*part).to_owned(),
        }));
        parts.join("&")
    }
}

/// Splits the path of a view or trigger into its listing path and its name. Returns `None` for
/// other paths.
pub fn catalog_and_name(path: &str) -> Option<(&str, &str)> {
    path.rsplit_once('/').filter(|(catalog, _)| CATALOGS.contains(catalog))
}

fn kind_and_key(path: &str) -> Option<(&str, &str)> {
    let (kind, key) = path.strip_prefix(DATA)?.split_once('/')?;
    (!key.contains('/')).then_some((kind, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFIX: &str = "own-1-";

    fn own() -> OwnKeys {
        OwnKeys::below(PREFIX.to_owned())
    }

    fn path(own: &mut OwnKeys, path: &str) -> String {
        own.outward(&Request { method: "GET".to_owned(), path: path.to_owned(), ..Request::default() }).path
    }

    #[test]
    fn a_key_gets_the_prefix_and_loses_it_again() {
        let mut own = own();
        assert_eq!(path(&mut own, "/v1/data/gset/a%2fb"), "/v1/data/gset/own-1-a%2fb");
        let header = ("content-type".to_owned(), "application/json".to_owned());
        let body = br#"{"key":"own-1-a/b","type":"gset","value":[1.0,18446744073709551615]}"#.to_vec();
        let answer = own.inward(Answer { status: 200, headers: vec![header], body });
        assert_eq!(
            String::from_utf8_lossy(&answer.body),
            r#"{"key":"a/b","type":"gset","value":[1.0,18446744073709551615]}"#
        );
        let body = br#"{"keys":[{"key":"own-1-a/b","type":"gset"},{"key":"own-1-unknown","type":"gset"}],"next":"00"}"#
            .to_vec();
        let answer = own.inward(Answer { body, ..answer });
        let expected = r#"{"keys":[{"key":"a/b","type":"gset"},{"key":"own-1-unknown","type":"gset"}],"next":"00"}"#;
        assert_eq!(String::from_utf8_lossy(&answer.body), expected);
    }

    #[test]
    fn what_is_malformed_stays_so() {
        let mut own = own();
        for same in ["/v1/data/gset/", "/v1/data/gset", "/v1/data/gset/k/more", "/v1/status", "/v1/keys/more"] {
            assert_eq!(path(&mut own, same), same);
        }
        assert_eq!(path(&mut own, "/v1/data/gset/%f"), "/v1/data/gset/own-1-%f");
        assert_eq!(path(&mut own, "/v1/data/gset/%ff"), "/v1/data/gset/own-1-%ff");
    }

    #[test]
    fn keys_keep_the_side_of_the_bound_that_they_are_on() {
        let mut own = own();
        for (key, bytes) in [("k".repeat(1_018), 1_024), ("k".repeat(1_019), 1_019), ("k".repeat(1_024), 1_024)] {
            assert_eq!(own.outward_key(&key).len(), bytes);
        }
        assert_eq!(own.outward_key(&"k".repeat(1_025)).len(), 1_025);
        let wide = own.outward_key(&format!("k{}", "ü".repeat(511)));
        assert!(wide.len() == 1_023 && wide.starts_with("own-1-_ü"), "{} {}", wide.len(), &wide[..12]);
        assert_eq!(own.outward_key(""), "");
    }

    #[test]
    fn idempotency_keys_are_prefixed_and_stay_valid_or_invalid() {
        let outward = |value: &str| {
            let headers = vec![("Idempotency-Key".to_owned(), value.to_owned())];
            own().outward(&Request { headers, ..Request::default() }).headers.remove(0).1
        };
        for (value, expected) in [("k", "own-1-k"), (r#""k""#, r#""own-1-k""#), ("", ""), (r#""""#, r#""""#)] {
            assert_eq!(outward(value), expected);
        }
        for bytes in [255, 256] {
            let key = outward(&"k".repeat(bytes));
            assert!(key.len() == bytes && key.starts_with(PREFIX), "{key}");
        }
    }

    #[test]
    fn a_batch_keeps_all_but_its_keys() {
        let mut own = own();
        let batch = |own: &mut OwnKeys, body: &str| {
            let request = Request { path: "/v1/batch".to_owned(), body: body.into(), ..Request::default() };
            String::from_utf8(own.outward(&request).body).expect("UTF-8")
        };
        let twice = r#"[{"type":"gset","key":"k","key":"l","add":[1e400, "key"]}]"#;
        assert_eq!(batch(&mut own, twice), r#"[{"type":"gset","key":"own-1-k","key":"own-1-l","add":[1e400, "key"]}]"#);
        for same in ["", "[1]", "{}", r#"[{"key":"#, r#"[{"key":1}]"#] {
            assert_eq!(batch(&mut own, same), same);
        }
    }

    #[test]
    fn listings_are_of_the_own_keys() {
        let own = own();
        assert_eq!(own.outward_query(""), "prefix=own-1-");
        assert_eq!(own.outward_query("limit=2&after=00"), "prefix=own-1-&limit=2&after=00");
        assert_eq!(own.outward_query("prefix=p/&limit=2"), "prefix=own-1-p/&limit=2");
        assert_eq!(own.outward_query("prefix="), "prefix=own-1-");
    }
}
