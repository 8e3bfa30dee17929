//! Checks sizes, membership, pages and rankings against the whole values at the same replica, which
//! `checks` has compared with the model.

use anyhow::Result;
use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use serde_json::{Value, json};

use super::key::is_set;
use super::report::{Rule, Situation};
use super::scenario::FeatureScenario;
use crate::client::get_request;
use crate::node::SimNodeId;

/// Every set element and field name that the test writes.
const NAMES: [&str; 7] = ["a", "b", "f", "g", "h", "fst", "snd"];

/// Splits a set or map into the name of each element or field, and the page that holds only it.
fn single_pages(value: &Value) -> Vec<(&str, Value)> {
    let elements = value.as_array().into_iter().flatten().map(|it| (it.as_str().unwrap_or_default(), json!([it])));
    let fields = value.as_object().into_iter().flatten().map(|(name, it)| (&**name, json!({ name: it })));
    elements.chain(fields).collect()
}

impl FeatureScenario<'_> {
    /// Checks the partial reads of every key. `listed` holds the replica's keys with their values.
    pub fn check_collections(&mut self, node: SimNodeId, listed: &[Value]) -> Result<()> {
        self.check_ranking(node, ("/v1/data", "prefix=k&"), ("values", "key"), listed)?;
        for key in self.keys.clone() {
            let row = listed.iter().find(|row| row["key"] == key.name).unwrap_or(&Value::Null);
            let (path, pages) = (key.path(), single_pages(&row["value"]));
            let is_collection = is_set(key.data_type) || key.data_type.has_fields();
            let details = [
                ("/keys/0/value", row["value"].clone()),
                ("/keys/0/expires_at", row["expires_at"].clone()),
                ("/keys/0/size", json!((is_collection && !row.is_null()).then_some(pages.len()))),
            ];
            self.expect_members(node, "/v1/keys", &format!("prefix={}&details=true", key.name), &details)?;
            if !is_collection {
                continue;
            }
            self.report.count(Situation::CollectionPaged, pages.len() > 1);
            self.expect_members(node, &path, "size=true", &[("/size", pages.len().into())])?;
            let present = NAMES.map(|name| pages.iter().any(|(it, _)| *it == name));
            self.expect_members(node, &path, &format!("contains={}", json!(NAMES)), &[("/contains", json!(present))])?;
            let mut previous = Value::Null;
            for (index, (_, page)) in pages.iter().enumerate() {
                let query = format!("limit=1&after={}", previous["next"].as_str().unwrap_or_default());
                let mut expected = vec![("/value", page.clone())];
                expected.extend((index + 1 == pages.len()).then_some(("/next", Value::Null)));
                previous = self.expect_members(node, &path, &query, &expected)?;
            }
            if let (DataType::Map, Some(fields)) = (key.data_type, row["value"].as_object()) {
                let typed = fields.iter().flat_map(|(name, types)| {
                    let types = types.as_object().into_iter().flatten();
                    types.map(move |(data_type, value)| json!({ "field": name, "type": data_type, "value": value }))
                });
                self.check_ranking(node, (&path, ""), ("top", "field"), &typed.collect::<Vec<_>>())?;
            }
        }
        Ok(())
    }

    /// Checks `top` and `rank` in both orders. `rows` are sorted by their member `name`, and the
    /// response to `top` has them in its member `list`.
    fn check_ranking(
        &mut self,
        node: SimNodeId,
        (path, filter): (&str, &str),
        (list, name): (&str, &str),
        rows: &[Value],
    ) -> Result<()> {
        for (order, sign) in [("asc", 1), ("desc", -1)] {
            let mut ranked: Vec<&Value> = rows.iter().filter(|row| row["value"].is_number()).collect();
            ranked.sort_by_key(|row| row["value"].as_i64().map(|value| sign * value));
            let top = json!(ranked[..ranked.len().min(2)]);
            self.expect_members(node, path, &format!("{filter}top=2&order={order}"), &[(&format!("/{list}"), top)])?;
            for row in rows {
                let rank = ranked.iter().position(|it| *it == row).map(|index| index + 1);
                let query = format!("{filter}rank={}&order={order}", row[name].as_str().unwrap_or_default());
                let expected =
                    [("/rank", json!(rank)), ("/score", json!(row["value"].as_i64())), ("/of", ranked.len().into())];
                self.expect_members(node, path, &query, &expected)?;
            }
        }
        Ok(())
    }

    /// Sends a read, compares the members at the given JSON Pointers, and returns the body.
    fn expect_members(
        &mut self,
        node: SimNodeId,
        path: &str,
        query: &str,
        expected: &[(&str, Value)],
    ) -> Result<Value> {
        let (response, body) = self.send(node, &Request { query: query.into(), ..get_request(path) })?;
        if response.status != 200
            || expected.iter().any(|(at, value)| body.pointer(at).unwrap_or(&Value::Null) != value)
        {
            let problem = format!("r{} responds to {path}?{query} with {body}, not {}", node.0, json!(expected));
            self.report_violation(Rule::PartsMatchValue, None, &problem);
        }
        Ok(body)
    }
}
