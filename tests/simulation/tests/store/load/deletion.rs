//! Tests deleting a key whose removal does not fit in one frame.

use dayfly_core::config::{Config, FRAME_SLACK_BYTES};
use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config, json_of, request};

const FRAME_BYTES: u32 = 4_096;

/// Returns two replicas with one large key. Its writes are interleaved with others, so that its
/// dots do not compress into ranges.
fn cluster_with(data_type: &str, operation: fn(u32) -> Value) -> StoreHarness {
    let mut cluster = StoreHarness::new(2, &Config { frame_bytes: FRAME_BYTES, ..config() });
    for number in 0..5_000 {
        let mut write = operation(number);
        (write["type"], write["key"]) = (data_type.into(), "large".into());
        let batch = json!([write, {"type": "gcounter", "key": "other", "increment": 1}]);
        assert_eq!(cluster.send(number as usize % 2, &request("POST", "/v1/batch", &batch, &[])).status, 200);
    }
    cluster.advance(1_000);
    cluster
}

fn element(number: u32) -> Value {
    json!({"add": [number]})
}

fn field(number: u32) -> Value {
    json!({"update": {number.to_string(): {"type": "gcounter", "increment": 1}}})
}

#[test]
fn large_delete_spans_frames_and_survives_loss() {
    let expiring: fn(u32) -> Value = |number| {
        let mut write = field(number);
        write["expires_in"] = 600.into();
        write
    };
    let nested: fn(u32) -> Value = |number| json!({"update": {"all": {"type": "orset", "add": [number]}}});
    for (data_type, operation, removal) in [
        ("orset", element as fn(u32) -> Value, Value::Null),
        ("map", field, Value::Null),
        ("map", expiring, Value::Null),
        ("map", nested, json!({"remove": ["all"]})),
    ] {
        for loses_frame in [false, true] {
            let mut cluster = cluster_with(data_type, operation);
            let earlier = cluster.broadcast_sizes().len();
            if loses_frame {
                cluster.lose_broadcast(1);
            }
            let (method, path) =
                (if removal.is_null() { "DELETE" } else { "POST" }, format!("/v1/data/{data_type}/large"));
            let response =
                cluster.send_parked(0, &request(method, &path, &removal, &[("idempotency-key", "k")]), |_| ());
            assert!(response.status < 300, "{data_type}: {}", json_of(&response));
            let sizes = &cluster.broadcast_sizes()[earlier..];
            assert!(
                sizes.len() > 2 && sizes.iter().all(|it| *it <= (FRAME_BYTES + FRAME_SLACK_BYTES) as usize),
                "{sizes:?}"
            );

            let (_, token) = response.headers.iter().find(|(name, _)| name == "dayfly-context").unwrap();
            let read = request("GET", &path, &Value::Null, &[("dayfly-after", token)]);
            assert_eq!(cluster.send(1, &read).status, if loses_frame { 503 } else { 404 }, "{data_type}");
            cluster.advance(10_000);
            assert_eq!(cluster.send(1, &read).status, 404);
            assert_eq!(cluster.get("/v1/data/gcounter/other")["value"], 5_000);
            cluster.assert_invariants();
            for index in 0..2 {
                let store = cluster.replica(index).store();
                assert_eq!(store.entry_count() - store.bookkeeping_count(), 3, "two totals and the idempotency record");
                assert!(store.limited_bytes() < 2_000, "the records of deleted totals leave the room free");
            }
        }
    }
}

#[test]
fn a_batch_that_deletes_a_large_key_is_rejected_whole() {
    let mut cluster = cluster_with("orset", element);
    let root = cluster.replica(0).store().root();
    let batch = json!([{"type": "orset", "key": "large", "delete": true}]);
    assert_eq!(cluster.send(0, &request("POST", "/v1/batch", &batch, &[])).status, 413);
    assert_eq!(cluster.replica(0).store().root(), root);
    cluster.replica(0).store().assert_invariants();
}
