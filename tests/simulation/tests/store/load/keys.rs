//! Tests that the memory for idempotency records depends on the number of active clients, not on
//! the number of writes. `DAYFLY_WRITES` sets the number of writes per run.

use dayfly_common::Rng;
use dayfly_core::config::{Config, KeyLimits};
use serde_json::json;

use crate::store::cluster::{StoreHarness, config, json_of, request};

const DAY_MS: u64 = 24 * 3_600_000;

fn increment(cluster: &mut StoreHarness, counter: u64, headers: &[(&str, &str)]) -> (u16, serde_json::Value) {
    let path = format!("/v1/data/gcounter/{counter}");
    let response = cluster.send(0, &request("POST", &path, &json!({"increment": 1}), headers));
    (response.status, json_of(&response))
}

/// Increments 1,000 counters evenly over `duration_ms`, and asserts that the store grows by at most
/// 10% after the first fifth of the writes.
fn assert_store_does_not_grow(duration_ms: u64, key_of: impl Fn(u64) -> String) {
    let writes: u64 =
        std::env::var("DAYFLY_WRITES").map_or(200_000, |text| text.parse().expect("DAYFLY_WRITES is a number"));
    let (mut cluster, mut random, mut sizes) = (StoreHarness::new(1, &config()), Rng::new(1), Vec::new());
    let start = cluster.now();
    for number in 1..=writes {
        cluster.advance(start + number * duration_ms / writes - cluster.now());
        let (status, body) =
            increment(&mut cluster, random.next_u64() % 1_000, &[("idempotency-key", &key_of(number))]);
        assert_eq!(status, 200, "write {number}: {body}");
        sizes.extend((number % (writes / 5) == 0).then(|| cluster.replica(0).store().bytes()));
    }
    println!("store bytes after each fifth of {writes} writes: {sizes:?}");
    assert!(sizes[4] <= sizes[0] + sizes[0] / 10, "{sizes:?}");
    let values = cluster.get("/v1/data?limit=1000");
    let counts =
        values["values"].as_array().expect("values is an array").iter().filter_map(|row| row["value"].as_u64());
    assert_eq!(counts.sum::<u64>(), writes);
}

#[test]
fn store_is_bounded_with_long_lived_clients() {
    assert_store_does_not_grow(200_000, |number| format!("dayfly-seq:{:024x}:{}", number % 128, number / 128));
}

#[test]
fn store_is_bounded_with_one_shot_clients() {
    assert_store_does_not_grow(DAY_MS, |number| format!("dayfly-seq:{number:024x}:1"));
}

#[test]
fn retried_key_lasts_a_day_and_stale_key_is_rejected() {
    let mut cluster = StoreHarness::new(2, &config());
    let key = |client: u8, number: u8| format!("dayfly-seq:{client:024x}:{number}");
    let retry = |cluster: &mut StoreHarness| {
        increment(cluster, 0, &[("idempotency-key", &key(1, 1)), ("dayfly-retry", "true")]).1["value"].clone()
    };
    for key in [key(1, 1), key(2, 1), key(2, 2)] {
        assert_eq!(increment(&mut cluster, 0, &[("idempotency-key", &key)]).0, 200);
    }
    let (status, body) = increment(&mut cluster, 0, &[("idempotency-key", &key(2, 1))]);
    assert_eq!((status, &body["error"]["code"]), (422, &json!("key_reused")));
    assert_eq!(increment(&mut cluster, 0, &[("idempotency-key", &key(3, 1)), ("dayfly-retry", "false")]).0, 400);
    assert_eq!(retry(&mut cluster), 3);
    cluster.advance(DAY_MS - 60_000);
    assert_eq!(retry(&mut cluster), 3);
    cluster.advance(120_000);
    assert_eq!([0, 1].map(|index| cluster.replica(index).store().sequenced_key_bytes()), [0, 0]);
}

#[test]
fn caller_keys_have_separate_budget_and_window() {
    let mut cluster = StoreHarness::new(1, &Config { store_bytes: 1 << 20, ..config() });
    cluster.replica(0).limit_keys(KeyLimits { window_ms: 60_000, budget_bytes: None });
    let keyed =
        |cluster: &mut StoreHarness, number: u64| increment(cluster, 0, &[("idempotency-key", &number.to_string())]);
    let (_, error) = (0..20_000).map(|number| keyed(&mut cluster, number)).find(|(status, _)| *status == 507).unwrap();
    assert!(error["error"]["message"].as_str().unwrap().contains("idempotency-mib"), "{error}");
    let usage = cluster.get("/v1/status")["usage"].clone();
    assert!(usage["caller_keys"].as_u64() > Some(1_000_000) && usage["data"].as_u64() < Some(1_000), "{usage}");
    for key in 0..15 {
        cluster.ok("POST", &format!("/v1/data/lwwregister/{key}"), &json!({"set": "x".repeat(60_000)}));
    }
    cluster.advance(61_000);
    assert_eq!(keyed(&mut cluster, 20_000).0, 200);
}

#[test]
fn usage_lists_the_largest_keys_and_prefixes() {
    let mut cluster = StoreHarness::new(1, &config());
    for (key, bytes) in [("a%2F1", 3_000), ("a%2Fb:1", 2_000), ("big", 9_000), ("c:1", 4_000), ("d%2F1", 10)] {
        cluster.ok("POST", &format!("/v1/data/lwwregister/{key}"), &json!({"set": "x".repeat(bytes)}));
    }
    increment(&mut cluster, 0, &[("idempotency-key", &"k".repeat(200))]);
    let mut names = |query: &str, list: &str, name: &str| {
        let usage = cluster.get(&format!("/v1/usage?{query}"));
        usage[list].as_array().unwrap().iter().map(|row| row[name].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(names("limit=100", "keys", "key"), ["big", "c:1", "a/1", "a/b:1", "d/1", "0"]);
    assert_eq!(names("limit=2", "prefixes", "prefix"), ["a/", "c:"]);
    assert_eq!(names("prefix=a/", "prefixes", "prefix"), ["a/b:"]);
}
