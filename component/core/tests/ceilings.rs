//! Writes with the preference `if-at-most`.

use dayfly_core::http::Request;
use dayfly_core::time::Timestamp;
use serde_json::{Value, json};

use crate::stepped::{BEGIN, SteppedReplica};

const COUNTER: &str = "/v1/data/pncounter/hits";

fn start() -> SteppedReplica {
    let mut stepped = SteppedReplica::start("a", 32, 1);
    stepped.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 600_000), turn));
    stepped
}

fn post(stepped: &mut SteppedReplica, at: u64, path: &str, headers: &[(&str, &str)], body: &Value) -> Value {
    let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let body = body.to_string().into();
    let request = Request { method: "POST".into(), path: path.into(), headers, body, ..Request::default() };
    let response = stepped.call(at, |replica, turn| replica.invoke(&request, turn));
    serde_json::from_slice(&response.body).expect("the response is JSON")
}

fn outcome(body: &Value) -> (&Value, bool) {
    (&body["value"], body["skipped"] == true)
}

#[test]
fn a_counter_above_the_ceiling_stays_as_it_is_until_it_expires() {
    let (mut stepped, hit) = (start(), json!({"increment": 2, "expires_in": 10, "ttl_if_none": true}));
    for (at, value, is_skipped) in [(1_000, 2, false), (1_001, 4, false), (1_002, 4, true), (12_000, 2, false)] {
        let body = post(&mut stepped, at, COUNTER, &[("prefer", "if-at-most=2")], &hit);
        assert_eq!(outcome(&body), (&json!(value), is_skipped), "at {at}");
    }
}

#[test]
fn the_retry_of_an_applied_write_is_not_reported_as_skipped() {
    let (mut stepped, hit) = (start(), json!({"increment": 1}));
    for (key, is_skipped) in [("first", false), ("second", true), ("first", false), ("second", true)] {
        let body = post(&mut stepped, 1_000, COUNTER, &[("prefer", "if-at-most=0"), ("idempotency-key", key)], &hit);
        assert_eq!(outcome(&body), (&json!(1), is_skipped), "{key}");
    }
}

#[test]
fn a_map_counts_the_positive_counters_in_the_range() {
    let (mut stepped, path) = (start(), "/v1/data/map/slots");
    let count = |amount| json!({"type": "pncounter", "increment": amount});
    let negative = json!({"type": "pncounter", "decrement": 50});
    let fields = json!({"9": count(1), "10": count(2), "11": negative, "12": count(4), "x": count(8)});
    post(&mut stepped, 1_000, path, &[], &json!({"update": fields}));
    for (fields, total) in [("", 15), (", count-fields=10-12", 6), (", count-fields=9-11", 3)] {
        for (at_most, is_skipped) in [(total, false), (total - 1, true)] {
            let prefer = format!("if-at-most={at_most}{fields}");
            let body = post(&mut stepped, 1_000, path, &[("prefer", &prefer)], &json!({"update": {}}));
            assert_eq!(outcome(&body).1, is_skipped, "{prefer}");
        }
    }
}

#[test]
fn a_ceiling_that_cannot_apply_is_rejected() {
    let (mut stepped, hit) = (start(), json!({"increment": 1}));
    for (path, prefer, body) in [
        (COUNTER, "if-at-most=-1", &hit),
        (COUNTER, "if-at-most=1, count-fields=5", &hit),
        (COUNTER, "if-at-most=1, return=minimal", &hit),
        ("/v1/data/gset/s", "if-at-most=1", &json!({"add": [1]})),
        ("/v1/batch", "if-at-most=1", &json!([{"type": "gcounter", "key": "k", "increment": 1}])),
    ] {
        let body = post(&mut stepped, 1_000, path, &[("prefer", prefer)], body);
        assert_eq!(body["error"]["code"], "bad_request", "{path} {prefer}");
    }
}
