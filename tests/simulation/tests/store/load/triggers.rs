//! Tests that a write fires exactly the triggers whose thresholds it reaches, and that a hanging
//! endpoint delays only the calls to that endpoint.

use dayfly_core::triggers::url::TriggerHosts;
use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config};

fn define(cluster: &mut StoreHarness, name: &str, when: Value, (kind, action): (&str, Value)) {
    cluster.ok("PUT", &format!("/v1/triggers/{name}"), &json!({"when": when, kind: action}));
}

fn mark(name: &str) -> (&'static str, Value) {
    ("write", json!([{"type": "gset", "key": "fired", "add": [name]}]))
}

#[test]
fn a_change_fires_exactly_the_thresholds_that_it_has_passed() {
    let mut cluster = StoreHarness::new(1, &config());
    for (data_type, sign) in [("maxregister", "max"), ("minregister", "min")] {
        for bound in [9, 10, 11, 100] {
            let name = format!("{sign}{bound}");
            define(&mut cluster, &name, json!({"type": data_type, "key": "k", "until": bound}), mark(&name));
        }
    }
    cluster.advance(1_000);
    cluster.ok("POST", "/v1/data/maxregister/k", &json!({"set": 10}));
    cluster.ok("POST", "/v1/data/minregister/k", &json!({"set": 10.5}));
    cluster.advance(1_000);
    assert_eq!(cluster.get("/v1/data/gset/fired")["value"], json!(["max10", "max9", "min100", "min11"]));
    assert_eq!(cluster.get("/v1/status")["triggers"]["waiting"], 4);
}

#[test]
fn calls_that_hang_do_not_delay_other_triggers() {
    let mut cluster = StoreHarness::new(1, &config());
    cluster.replica(0).allow_calls(TriggerHosts::parse("slow.example,quick.example").unwrap());
    let when = |key| json!({"type": "gcounter", "key": key, "until": 1});
    let call = |url| ("call", json!({"url": url}));
    for number in 0..100 {
        define(&mut cluster, &format!("a{number}"), when("first"), call("http://slow.example/hang"));
    }
    define(&mut cluster, "path", when("second"), call("http://slow.example/other"));
    define(&mut cluster, "host", when("second"), call("http://quick.example/hang"));
    define(&mut cluster, "write", when("second"), mark("write"));
    let mut calls_after = |key: &str| {
        cluster.ok("POST", &format!("/v1/data/gcounter/{key}"), &json!({"increment": 1}));
        cluster.advance(1_000);
        cluster.replica(0).take_calls().into_iter().map(|call| call.url).collect::<Vec<_>>()
    };
    assert_eq!(calls_after("first"), ["http://slow.example/hang"; 16]);
    assert_eq!(calls_after("second"), ["http://quick.example/hang", "http://slow.example/other"]);
    assert_eq!(cluster.get("/v1/data/gset/fired")["value"], json!(["write"]));
}
