//! Tests that a watch with a session token is re-evaluated only when its result may have changed.

use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config, request};

fn changed(cluster: &mut StoreHarness) -> Vec<u64> {
    cluster.call(1, |replica, turn| replica.changed(turn))
}

/// Increments a counter on the first replica and returns the write's session token.
fn increment(cluster: &mut StoreHarness, key: &str) -> String {
    let response =
        cluster.send(0, &request("POST", &format!("/v1/data/gcounter/{key}"), &json!({"increment": 1}), &[]));
    response.headers.into_iter().find(|(name, _)| name == "dayfly-context").unwrap().1
}

#[test]
fn watch_wakes_for_its_token_then_only_for_its_key() {
    let mut cluster = StoreHarness::new(2, &config());
    cluster.lose_broadcast(0);
    let token = increment(&mut cluster, "other");
    let read = request("GET", "/v1/data/gcounter/watched", &Value::Null, &[("dayfly-after", &token)]);
    let watch = cluster.replica(1).watch(&read);
    assert_eq!(cluster.send(1, &read).status, 503);
    assert!(changed(&mut cluster).is_empty());
    cluster.advance(10_000);
    assert_eq!(changed(&mut cluster), [watch]);
    assert_eq!(cluster.send(1, &read).status, 404);
    increment(&mut cluster, "other");
    assert!(changed(&mut cluster).is_empty());
    increment(&mut cluster, "watched");
    assert_eq!(changed(&mut cluster), [watch]);
}
