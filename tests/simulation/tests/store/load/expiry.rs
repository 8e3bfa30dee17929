//! Tests that garbage collection runs in small steps when many keys expire at the same time.

use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config};

const KEYS: usize = 5_000;

#[test]
fn mass_expiry_runs_in_steps_and_keeps_extended_keys() {
    let mut cluster = StoreHarness::new(2, &config());
    let write = |key: usize, seconds: u64| json!({"type": "gcounter", "key": key.to_string(), "increment": 1, "expires_in": seconds});
    for first in (0..KEYS).step_by(100) {
        cluster.ok("POST", "/v1/batch", &(first..first + 100).map(|key| write(key, 5)).collect());
    }
    cluster.ok("POST", "/v1/batch", &(0..KEYS).step_by(100).map(|key| write(key, 600)).collect());
    let mut counts = vec![cluster.replica(0).store().key_count()];
    for _ in 0..60_000 {
        cluster.advance(1);
        counts.push(cluster.replica(0).store().key_count());
    }
    counts.dedup();
    assert_eq!((counts[0], counts[counts.len() - 1]), (KEYS, KEYS / 100));
    // The key count must fall gradually. The bound is loose because one virtual millisecond can
    // contain several garbage collection steps: one for the tick, and more for handling the frames
    // that it sends.
    assert!(counts.windows(2).all(|pair| pair[0] - pair[1] <= KEYS / 3), "{counts:?}");
    let values = cluster.get("/v1/data")["values"].take();
    let values: Vec<&Value> = values.as_array().unwrap().iter().map(|item| &item["value"]).collect();
    assert_eq!(values, [&json!(2); KEYS / 100]);
    assert_eq!(cluster.replica(0).store().root(), cluster.replica(1).store().root());
    cluster.assert_invariants();
}

#[test]
fn status_key_count_catches_up_after_mass_expiry() {
    let mut cluster = StoreHarness::new(1, &config());
    for key in 0..KEYS {
        cluster.ok("POST", &format!("/v1/data/gcounter/{key}"), &json!({"increment": 1, "expires_in": 5}));
    }
    cluster.advance(6_000);
    assert_eq!(cluster.get("/v1/data?count=true")["count"], 0);
    assert!(cluster.get("/v1/status")["keys"].as_u64().unwrap() < KEYS as u64);
    cluster.advance(30_000);
    assert_eq!(cluster.get("/v1/status")["keys"], 0);
}
