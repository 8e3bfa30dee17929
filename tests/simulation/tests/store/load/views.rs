//! Tests that a view converts to JSON only the parts of a value that its query uses.

use dayfly_core::config::Config;
use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config, json_of, request};

/// Returns a cluster with a small key and a large key. Converting the large key's value to JSON
/// would exceed the memory limit for views.
fn cluster_with(data_type: &str, operation: fn(Value) -> Value) -> StoreHarness {
    let mut cluster = StoreHarness::new(1, &Config { store_bytes: 1 << 20, ..config() });
    for number in 0..12 {
        let elements = json!([format!("{number}{}", "x".repeat(50_000))]);
        cluster.ok("POST", &format!("/v1/data/{data_type}/k-large"), &operation(elements));
    }
    cluster.ok("POST", "/v1/data/gcounter/k-small", &json!({"increment": 7}));
    cluster
}

fn view(cluster: &mut StoreHarness, from: &Value, steps: Value) -> Value {
    cluster.ok("PUT", "/v1/views/v", &json!({"from": from, "steps": steps}));
    let body = json_of(&cluster.send(0, &request("GET", "/v1/views/v", &Value::Null, &[])));
    body.get("value").unwrap_or(&body["error"]["code"]).clone()
}

#[test]
fn a_large_set_matters_only_to_a_view_that_uses_its_value() {
    let (mut cluster, from) = (cluster_with("orset", |elements| json!({"add": elements})), json!({"prefix": "k"}));
    for (steps, expected) in [
        (json!([{"count": true}]), json!(2)),
        (json!([{"map": "/key"}]), json!(["k-large", "k-small"])),
        (json!([{"filter": {"/type": {"eq": "gcounter"}}}, {"sum": "/value"}]), json!(7)),
        (json!([{"map": "/value"}, {"count": true}]), json!("view_too_large")),
    ] {
        assert_eq!(view(&mut cluster, &from, steps.clone()), expected, "{steps}");
    }
}

#[test]
fn only_the_named_fields_of_a_map_are_rendered() {
    let mut cluster = cluster_with("map", |elements| {
        let inner = json!({"log": {"type": "orset", "add": elements}, "hits": {"type": "gcounter", "increment": 2}});
        json!({"update": {"hits": {"type": "gcounter", "increment": 1}, "inner": {"type": "map", "update": inner}}})
    });
    let (keys, fields) = (json!({"prefix": "k"}), json!({"type": "map", "key": "k-large"}));
    for (from, steps, expected) in [
        (&keys, json!([{"sum": "/value/hits/gcounter"}]), json!(12)),
        (&keys, json!([{"filter": {"/value/hits/gcounter": {"gt": 1}}}, {"map": "/key"}]), json!(["k-large"])),
        (&fields, json!([{"map": "/key"}]), json!(["hits", "inner"])),
        (&fields, json!([{"sum": "/value/hits/gcounter"}]), json!(24)),
        (&fields, json!([]), json!("view_too_large")),
    ] {
        assert_eq!(view(&mut cluster, from, steps.clone()), expected, "{steps}");
    }
}
