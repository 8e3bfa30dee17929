//! Tests the reads that summarize a collection, on values beyond the response size limit.

use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config, request};

fn name(number: usize) -> String {
    format!("{number:04}{}", "x".repeat(1_000))
}

/// Returns a replica with an `rwset` and a `map` of 4,500 items each. The first 20 expire in 5 s.
fn large_collections() -> StoreHarness {
    let mut cluster = StoreHarness::new(1, &config());
    for from in (0..4_500).step_by(20) {
        let fields: Value = (from..from + 20).map(|at| (name(at), json!({"type": "maxregister", "set": at}))).collect();
        let elements: Value = (from..from + 20).map(name).collect();
        for mut write in [json!({"type": "map", "update": fields}), json!({"type": "rwset", "add": elements})] {
            write["key"] = "large".into();
            if from == 0 {
                write["expires_in"] = 5.into();
            }
            cluster.ok("POST", "/v1/batch", &json!([write]));
        }
    }
    cluster
}

#[test]
fn summaries_of_large_values_follow_expiry_and_removal() {
    for data_type in ["rwset", "map"] {
        let (mut cluster, path) = (large_collections(), format!("/v1/data/{data_type}/large"));
        assert!(cluster.send(0, &request("GET", &path, &Value::Null, &[])).body.len() > 4 << 20);
        let [size, contains, page] = ["size=true", &format!("contains={}", json!([0, 20, 21].map(name))), "limit=1"]
            .map(|query| format!("{path}?{query}"));
        let watches = [&size, &contains, &page]
            .map(|target| cluster.replica(0).watch(&request("GET", target, &Value::Null, &[])));
        let changed = |cluster: &mut StoreHarness| cluster.call(0, |it, turn| it.changed(turn));
        let check = |cluster: &mut StoreHarness, first: usize| {
            assert_eq!(cluster.get(&size)["size"], 4_500 - first);
            assert_eq!(cluster.get(&contains)["contains"], json!([0, 20, 21].map(|at| at >= first)));
            if data_type == "map" {
                assert_eq!(cluster.get(&page)["value"], json!({name(first): {"maxregister": first}}));
                assert_eq!(cluster.get(&format!("{path}?rank={}&order=asc", name(99)))["rank"], 100 - first);
            } else {
                assert_eq!(cluster.get(&page)["value"], json!([name(first)]));
            }
        };
        check(&mut cluster, 0);
        assert!(changed(&mut cluster).is_empty());
        cluster.advance(5_000);
        assert_eq!(changed(&mut cluster), watches);
        check(&mut cluster, 20);
        cluster.ok("POST", "/v1/batch", &json!([{"type": data_type, "key": "large", "remove": [name(20)]}]));
        assert_eq!(changed(&mut cluster), watches);
        check(&mut cluster, 21);

        let longest = cluster.send(0, &request("GET", &format!("{path}?limit=10000"), &Value::Null, &[]));
        assert!(longest.status == 200 && longest.body.len() < 2 << 20, "the byte limit still ends a page");
        assert!(longest.headers.iter().all(|(name, _)| name != "dayfly-context"), "it would cover unread items");
    }
}

#[test]
fn contains_takes_a_limited_number_of_items() {
    let mut cluster = StoreHarness::new(1, &config());
    for (count, status) in [(1_000, 200), (1_001, 400)] {
        let target = format!("/v1/data/gset/k?contains={}", json!(vec![0; count]));
        assert_eq!(cluster.send(0, &request("GET", &target, &Value::Null, &[])).status, status);
    }
}

#[test]
fn detailed_listing_has_sizes_and_only_small_values() {
    let mut cluster = large_collections();
    let fits = json!({"set": "x".repeat(254), "expires_in": 60});
    let mut expected = json!([
        cluster.ok("POST", "/v1/data/lwwregister/fits", &fits),
        {"key": "large", "type": "rwset", "size": 4_500},
        {"key": "large", "type": "map", "size": 4_500},
        {"key": "long", "type": "lwwregister"},
    ]);
    cluster.ok("POST", "/v1/data/lwwregister/long", &json!({"set": "x".repeat(255)}));
    let usage = cluster.get("/v1/usage");
    for key in expected.as_array_mut().unwrap() {
        let is_same = |it: &&Value| it["key"] == key["key"] && it["type"] == key["type"];
        key["bytes"] = usage["keys"].as_array().unwrap().iter().find(is_same).unwrap()["bytes"].clone();
    }
    assert!(expected[0]["expires_at"].is_u64());
    assert_eq!(cluster.get("/v1/keys?details=true")["keys"], expected);
}
