//! A sequential reference model to compare a cluster's state with. It applies operations in order,
//! without replication, and supports only the types that the bulk load tests use.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use dayfly_conformance::expectation::percent_encode;
use dayfly_conformance::http::TestResponse;
use serde_json::Value;

use crate::client::RawHttpClient;

/// A key, as its type name and its key name.
pub type Key = (String, String);

/// The value of one key in the model.
#[derive(Clone, Debug, PartialEq, Eq)]
enum SequentialValue {
    Count(u64),
    /// The elements of a set, each serialized as JSON.
    Set(BTreeSet<String>),
    Register(Value),
}

/// The expected database contents after a sequence of operations.
#[derive(Clone, Debug, Default)]
pub struct SequentialModel {
    cells: BTreeMap<Key, SequentialValue>,
}

impl SequentialModel {
    /// Builds the model by applying `lines`, each of which is an operation in JSON.
    pub fn from_lines<'l>(lines: impl IntoIterator<Item = &'l str>) -> Result<Self> {
        let mut model = Self::default();
        for (number, line) in lines.into_iter().enumerate() {
            model.apply(line).with_context(|| format!("line {}", number + 1))?;
        }
        Ok(model)
    }

    /// Applies one operation, given as a line of JSON.
    pub fn apply(&mut self, line: &str) -> Result<()> {
        let operation: BTreeMap<String, Value> = serde_json::from_str(line)?;
        ensure!(operation.len() == 3, "not exactly type, key and one operation");
        let text = |name: &str| -> Result<String> {
            let value = operation.get(name).and_then(Value::as_str);
            Ok(value.with_context(|| format!("no {name}"))?.to_owned())
        };
        let key = (text("type")?, text("key")?);
        let verb = operation.keys().find(|name| *name != "type" && *name != "key").context("no operation")?;
        let argument = &operation[verb];
        if verb == "delete" {
            self.cells.remove(&key);
            return Ok(());
        }
        match (key.0.as_str(), verb.as_str()) {
            ("gcounter", "increment") => {
                let by = argument.as_u64().context("no amount")?;
                match self.cells.entry(key).or_insert(SequentialValue::Count(0)) {
                    SequentialValue::Count(count) => *count = count.checked_add(by).context("overflow")?,
                    other => bail!("a counter that is {other:?}"),
                }
            }
            ("orset", "add" | "remove") => {
                let elements = argument.as_array().context("no elements")?.iter().map(Value::to_string);
                let SequentialValue::Set(set) =
                    self.cells.entry(key.clone()).or_insert(SequentialValue::Set(BTreeSet::new()))
                else {
                    bail!("the key is not a set")
                };
                if verb == "add" {
                    set.extend(elements);
                } else {
                    elements.for_each(|element| {
                        set.remove(&element);
                    });
                }
                if set.is_empty() {
                    self.cells.remove(&key);
                }
            }
            ("lwwregister", "set") => {
                self.cells.insert(key, SequentialValue::Register(argument.clone()));
            }
            (kind, verb) => bail!("the model does not support {verb} on a {kind}"),
        }
        Ok(())
    }

    /// Adds the progress marker that `dayfly load --mark KEY` writes: a `maxregister` holding the
    /// number of the last applied line.
    pub fn put_mark(&mut self, key: &str, line: usize) {
        self.cells.insert(("maxregister".to_owned(), key.to_owned()), SequentialValue::Register(line.into()));
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.cells.len()
    }

    /// Returns whether the model has no keys.
    pub fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    /// Returns all keys with their values, in the format of the HTTP API.
    pub fn values(&self) -> BTreeMap<Key, Value> {
        let value = |cell: &SequentialValue| match cell {
            SequentialValue::Count(count) => Value::from(*count),
            SequentialValue::Set(elements) => {
                elements.iter().map(|element| serde_json::from_str::<Value>(element).unwrap_or_default()).collect()
            }
            SequentialValue::Register(value) => value.clone(),
        };
        self.cells.iter().map(|(key, cell)| (key.clone(), value(cell))).collect()
    }

    /// Compares a server's keys and values with the model. Returns descriptions of up to `at_most`
    /// differences, or an empty list if they match.
    pub fn differences(&self, client: &mut RawHttpClient, at_most: usize) -> Result<Vec<String>> {
        let expected = self.values();
        let mut differences = Vec::new();
        let listed = list_keys(|target| client.get(target))?;
        let missing = expected.keys().filter(|key| !listed.contains(*key)).map(|key| format!("{key:?} is missing"));
        let surplus =
            listed.iter().filter(|key| !expected.contains_key(*key)).map(|key| format!("{key:?} is unexpected"));
        differences.extend(missing.chain(surplus).take(at_most));
        for ((kind, key), value) in &expected {
            if differences.len() >= at_most {
                break;
            }
            let path = format!("/v1/data/{kind}/{}", percent_encode(key));
            let response = client.get(&path)?;
            let body: Value = serde_json::from_slice(&response.body).with_context(|| format!("GET {path}"))?;
            ensure!(response.status < 500, "GET {path}: {} {body}", response.status);
            if response.status != 200 || body["value"] != *value {
                differences.push(format!("{kind} {key:?}: {} {body} in place of {value}", response.status));
            }
        }
        Ok(differences)
    }
}

/// Returns all keys of a server by paging through `/v1/keys`. `get` performs each request.
///
/// # Errors
/// Fails if a request fails or does not return a page of keys.
pub fn list_keys(mut get: impl FnMut(&str) -> Result<TestResponse>) -> Result<BTreeSet<Key>> {
    let mut keys = BTreeSet::new();
    let mut target = "/v1/keys?limit=1000".to_owned();
    loop {
        let response = get(&target)?;
        ensure!(
            response.status == 200,
            "GET {target}: {} {}",
            response.status,
            String::from_utf8_lossy(&response.body)
        );
        let page: Value = serde_json::from_slice(&response.body)?;
        for key in page["keys"].as_array().context("no keys in a page of keys")? {
            let text = |member: &str| key[member].as_str().map(str::to_owned).context("a key without type or name");
            keys.insert((text("type")?, text("key")?));
        }
        match page["next"].as_str() {
            Some(next) => target = format!("/v1/keys?limit=1000&after={}", percent_encode(next)),
            None => return Ok(keys),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_applied_in_order() {
        let lines = [
            r#"{"type":"gcounter","key":"c","increment":2}"#,
            r#"{"type":"gcounter","key":"c","increment":3}"#,
            r#"{"type":"orset","key":"s","add":["b","a"]}"#,
            r#"{"type":"orset","key":"s","remove":["b"]}"#,
            r#"{"type":"orset","key":"gone","add":["b"]}"#,
            r#"{"type":"orset","key":"gone","remove":["b"]}"#,
            r#"{"type":"lwwregister","key":"r","set":1}"#,
            r#"{"type":"lwwregister","key":"r","set":{"a":null}}"#,
            r#"{"type":"lwwregister","key":"d","set":1}"#,
            r#"{"type":"lwwregister","key":"d","delete":true}"#,
        ];
        let values = SequentialModel::from_lines(lines).expect("valid lines").values();
        let key = |kind: &str, name: &str| (kind.to_owned(), name.to_owned());
        let expected = BTreeMap::from([
            (key("gcounter", "c"), serde_json::json!(5)),
            (key("orset", "s"), serde_json::json!(["a"])),
            (key("lwwregister", "r"), serde_json::json!({"a": null})),
        ]);
        assert_eq!(values, expected);
        assert!(SequentialModel::from_lines([r#"{"type":"tree","key":"k","grow":1}"#]).is_err());
        assert!(SequentialModel::from_lines(["{"]).is_err());
    }
}
