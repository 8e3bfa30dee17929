//! Tests that a full store rejects new items, and keeps existing ones working.

use dayfly_core::config::Config;
use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config, json_of, request};

const STORE_BYTES: u64 = 1 << 20;

/// Writes at the second replica, whose writer has no entries yet, and returns the status.
fn write(cluster: &mut StoreHarness, key: &str, operation: &Value) -> u16 {
    let response = cluster.send_parked(1, &request("POST", &format!("/v1/data/{key}"), operation, &[]), |_| ());
    assert!(response.status < 300 || response.status == 507, "{key}: {}", json_of(&response));
    response.status
}

fn full_cluster(existing: &[(&str, Value)]) -> StoreHarness {
    let mut cluster = StoreHarness::new(2, &Config { store_bytes: STORE_BYTES, ..config() });
    existing.iter().for_each(|(key, operation)| _ = cluster.ok("POST", &format!("/v1/data/{key}"), operation));
    assert_eq!(cluster.get("/v1/status")["full"], false);
    let filler = |number: usize| request("POST", &format!("/v1/data/lwwregister/{number}"), &json!({"set": 1}), &[]);
    assert!((0..100_000).any(|number| cluster.send(0, &filler(number)).status == 507));
    cluster.advance(1_000);
    assert_eq!(cluster.get("/v1/status")["full"], true);
    cluster
}

#[test]
fn existing_items_can_be_renewed_counted_and_overwritten() {
    let field = |name: &str| json!({"update": {name: {"type": "pncounter", "increment": 1}}});
    let existing = [
        ("lwwregister/s", json!({"set": "text", "expires_in": 600})),
        ("dwflag/s", json!({"enable": true, "expires_in": 600})),
        ("pncounter/n", json!({"increment": 1, "expires_in": 600, "ttl_if_none": true})),
        ("gcounter/n", json!({"increment": 1})),
        ("bcounter/n", json!({"increment": 9})),
        ("orset/s", json!({"add": ["a"], "expires_in": 600})),
        ("map/m", field("f")),
    ];
    let mut cluster = full_cluster(&existing);
    for (key, operation) in &existing {
        for seconds in [900, 60] {
            assert_eq!(write(&mut cluster, key, &json!({"expire": true, "expires_in": seconds})), 200, "{key}");
        }
        assert_eq!(write(&mut cluster, key, operation), 200, "{key}");
    }
    for (key, operation, status) in [
        ("orset/s", json!({"expire": ["a"], "expires_in": 30}), 200),
        ("bcounter/n", json!({"decrement": 1}), 200),
        ("lwwregister/s", json!({"set": "a longer text", "expires_in": 600}), 200),
        ("dwflag/s", json!({"disable": true, "expires_in": 7_200}), 200),
        ("orset/s", json!({"add": ["b"]}), 507),
        ("map/m", field("g"), 507),
        ("gcounter/new", json!({"increment": 1}), 507),
    ] {
        assert_eq!(write(&mut cluster, key, &operation), status, "{key} {operation}");
    }
    assert_eq!(cluster.get("/v1/data/gcounter/n")["value"], 2);
}

#[test]
fn growing_values_leave_room_for_renewals() {
    let mut cluster = full_cluster(&[("gcounter/n", json!({"increment": 1}))]);
    let longer = json!({"set": "x".repeat(1_000)});
    assert!((0..1_000).any(|number| write(&mut cluster, &format!("lwwregister/{number}"), &longer) == 507));
    assert_eq!(write(&mut cluster, "gcounter/n", &json!({"increment": 1, "expires_in": 60})), 200);
    assert!(cluster.get("/v1/status")["store_bytes"].as_u64() < Some(STORE_BYTES / 4 * 5));
}
