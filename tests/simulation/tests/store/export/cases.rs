//! Cases that random databases do not reach: large values, definitions and long delays.

use dayfly_core::config::Config;
use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config, json_of, request};

#[test]
fn large_values_span_pages_and_batches() {
    let (mut source, mut target) = (StoreHarness::of_two(), StoreHarness::of_two());
    for number in 0..40 {
        // The long elements share more than a cursor holds of them.
        let long = format!("{}{number}", "x".repeat(30_000));
        let short: Vec<u32> = (number * 200..).take(200).collect();
        let fields = json!({"long": {"type": "orset", "add": [long]}, "short": {"type": "gset", "add": short, "expires_in": 900}});
        source.ok("POST", "/v1/batch", &json!([{"type": "map", "key": "m", "update": fields}]));
    }
    for replica in 0..2 {
        source.lose_broadcast(0);
        source.post(replica, "/v1/data/mvregister/r", &json!({"set": replica.to_string().repeat(65_534)}).to_string());
    }
    for number in 0..150 {
        let when = json!({"type": "ivar", "key": "k", "until": "x".repeat(8_000)});
        let trigger = json!({"when": when, "write": [{"type": "ivar", "key": "k", "delete": true}]});
        source.ok("PUT", &format!("/v1/triggers/{number}"), &trigger);
    }
    source.converge();
    let lines = source.export();
    assert_eq!(lines.len(), 2 + 40 + 8_000 / 64 + 2 + 150);
    for replica in 0..2 {
        target.import(replica, &lines);
        assert!(target.get("/v1/data") == source.get("/v1/data"));
        assert!(target.get("/v1/triggers?limit=1000") == source.get("/v1/triggers?limit=1000"));
    }
}

#[test]
fn export_continues_after_its_next_element_was_removed() {
    let mut cluster = StoreHarness::of_two();
    let element = |number: usize| format!("{}{number:02}", "x".repeat(60_000));
    for number in 0..10 {
        cluster.ok("POST", "/v1/batch", &json!([{"type": "orset", "key": "s", "add": [element(number)]}]));
    }
    cluster.ok("POST", "/v1/data/orset/s", &json!({"add": [element(10)]}));
    let first = cluster.get("/v1/export");
    assert_eq!(first["lines"].as_array().unwrap().len(), 1 + 9);
    for number in [0, 9] {
        cluster.ok("POST", "/v1/data/orset/s", &json!({"remove": [element(number)]}));
    }
    assert!(cluster.text(0, &format!("/v1/export?after={}", first["next"].as_str().unwrap())).contains(&element(10)));
}

#[test]
fn counters_are_set_after_deletion_folding_and_the_idempotency_window() {
    let mut cluster = StoreHarness::of_two();
    let counters = [("gcounter", 0), ("pncounter", -1_i128 << 68), ("bcounter", 5), ("lexcounter", 1 << 64)];
    let lines = counters.map(|(name, value)| format!(r#"{{"type":"{name}","key":"c","value":{value}}}"#));
    for (round, pause_ms) in [1_000, 1_000, 26 * 3_600_000, 1_000].into_iter().enumerate() {
        cluster.import(round % 2, &lines);
        cluster.advance(pause_ms);
        assert_eq!(cluster.export()[1..5], lines);
        cluster.ok("DELETE", "/v1/data/bcounter/c", &Value::Null);
        cluster.ok("POST", "/v1/data/gcounter/c", &json!({"increment": 3}));
    }
}

#[test]
fn only_waiting_triggers_fire_after_an_import() {
    let (mut source, mut target) = (StoreHarness::of_two(), StoreHarness::of_two());
    source.ok("PUT", "/v1/views/z", &json!({"from": {"prefix": "n"}, "steps": []}));
    source.ok("PUT", "/v1/views/a", &json!({"from": {"view": "z"}, "steps": [{"sum": "/value"}]}));
    source.ok("POST", "/v1/data/pncounter/n2", &json!({"decrement": 9}));
    source.ok("POST", "/v1/data/pncounter/n1", &json!({"increment": 10}));
    for until in [1, 2] {
        let write = json!([{"type": "gcounter", "key": "fired", "increment": 1}]);
        source.ok(
            "PUT",
            &format!("/v1/triggers/{until}"),
            &json!({"when": {"view": "a", "until": until}, "write": write}),
        );
    }
    source.converge();
    let lines = source.export();
    // The second round restores the backup into the cluster in which the trigger has fired since.
    for _ in 0..2 {
        for line in lines.chunks(1) {
            target.import(0, line);
            target.advance(5_000);
        }
        assert_eq!(target.get("/v1/triggers/1"), source.get("/v1/triggers/1"));
        assert_eq!(target.get("/v1/views/a")["value"], 1);
        assert_eq!(target.get("/v1/data/gcounter/fired")["value"], 1);
        target.ok("POST", "/v1/data/pncounter/n1", &json!({"increment": 1}));
        target.converge();
        target.import(1, &lines[lines.len() - 3..]);
        target.converge();
        assert_eq!(target.get("/v1/data/gcounter/fired")["value"], 2);
        target.ok("DELETE", "/v1/triggers/2", &Value::Null);
    }
}

#[test]
fn unfinished_trigger_resumes_but_cannot_call_a_forbidden_host() {
    let mut cluster = StoreHarness::of_two();
    let line = |action: &str, argument: Value| {
        let definition = json!({"when": {"type": "gcounter", "key": "c", "until": 1}, action: argument});
        [json!({"trigger": "t", "id": "00000000000000ab", "state": "retrying", "attempts": 3, "error": "e", "definition": definition}).to_string()]
    };
    let call = json!(line("call", json!({"url": "http://hooks.example/"})));
    assert_eq!(cluster.post(0, "/v1/import", &call.to_string()).status, 403);
    cluster.import(0, &line("write", json!([{"type": "ewflag", "key": "f", "enable": true}])));
    cluster.converge();
    let trigger = cluster.get("/v1/triggers/t");
    assert_eq!(json!([trigger["id"], trigger["state"], trigger["attempts"]]), json!(["00000000000000ab", "done", 4]));
}

#[test]
fn bootstrapping_replica_neither_exports_nor_imports() {
    let mut cluster = StoreHarness::new(1, &Config { bootstrap_ms: 5_000, ..config() });
    for (method, path, body) in [("GET", "/v1/export", Value::Null), ("POST", "/v1/import", json!([]))] {
        assert_eq!(json_of(&cluster.send(0, &request(method, path, &body, &[])))["error"]["code"], "not_yet");
    }
}
