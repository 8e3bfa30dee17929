//! Checks that grouped and single calls give the same results, and that the frame which
//! a group's response waits for has all of its writes.

use dayfly_common::Rng;
use dayfly_core::http::{Request, Response};
use dayfly_core::time::Timestamp;
use serde_json::{Value, json};

use crate::stepped::{BEGIN, SteppedReplica, bodies};

const READS: &str = "/v1/group/reads";
const WRITES: &str = "/v1/group/writes";
const MIXED: &str = "/v1/group/mixed";

fn start(name: &str, seed: u64) -> SteppedReplica {
    let mut stepped = SteppedReplica::start(name, 32, seed);
    stepped.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 600_000), turn));
    stepped
}

fn to_request(call: &Value) -> Request {
    let text = |value: &Value| value.as_str().expect("this is a string").to_owned();
    let target = text(&call["path"]);
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    let headers = call["headers"].as_object().into_iter().flatten();
    Request {
        method: text(&call["method"]),
        path: path.into(),
        query: query.into(),
        headers: headers.map(|(name, value)| (name.clone(), text(value))).collect(),
        body: call.get("body").map_or_else(Vec::new, |body| body.to_string().into()),
    }
}

fn send_alone(stepped: &mut SteppedReplica, at: u64, call: &Value) -> Value {
    let response = stepped.call(at, |replica, turn| replica.invoke(&to_request(call), turn));
    json!([response.status, serde_json::from_slice::<Value>(&response.body).ok()])
}

fn send_group(stepped: &mut SteppedReplica, at: u64, path: &str, calls: &[Value]) -> (Response, Vec<Value>) {
    let response = stepped.request(at, "POST", path, &Value::from(calls).to_string());
    let body: Value = serde_json::from_slice(&response.body).expect("the response is JSON");
    let results = body["results"].as_array().unwrap_or_else(|| panic!("{body}")).clone();
    assert_eq!(results.len(), calls.len());
    (response, results)
}

fn is_deferred(result: &Value) -> bool {
    result["body"]["error"]["code"] == "not_grouped"
}

fn below(rng: &mut Rng, bound: u64) -> u64 {
    rng.next_u64() % bound
}

fn random_write(rng: &mut Rng) -> Value {
    let (key, number) = (format!("k{}", below(rng, 3)), below(rng, 4));
    let (data_type, mut body) = match below(rng, 8) {
        0 => ("pncounter", json!({"increment": number})),
        1 => ("gcounter", json!({"decrement": number})),
        2 => ("orset", json!({"add": [number]})),
        3 => ("orset", json!({"remove": [number]})),
        4 => ("lwwregister", json!({"set": "x".repeat(9_000 * number as usize)})),
        5 => ("map", json!({"update": {"f": {"type": "gcounter", "increment": number}}})),
        6 => ("ivar", json!({"set": number})),
        _ => ("bcounter", json!({"increment": number})),
    };
    if below(rng, 4) == 0 {
        body["expires_in"] = json!(1 + number);
    }
    let path = format!("/v1/data/{data_type}/{key}");
    match below(rng, 8) {
        0 => json!({"method": "DELETE", "path": path}),
        1 => {
            (body["type"], body["key"]) = (json!(data_type), json!(key));
            json!({"method": "POST", "path": "/v1/batch", "body": [body]})
        }
        2 => json!({"method": "POST", "path": path, "body": body, "headers": {"prefer": "return=minimal"}}),
        3 => {
            let headers = json!({"idempotency-key": format!("{key}-{number}")});
            json!({"method": "POST", "path": "/v1/data/gcounter/keyed", "body": {"increment": 1}, "headers": headers})
        }
        _ => json!({"method": "POST", "path": path, "body": body}),
    }
}

fn random_read(rng: &mut Rng) -> Value {
    let data_type = ["pncounter", "orset", "lwwregister", "map", "ivar", "nonsense"][below(rng, 6) as usize];
    let key = format!("k{}", below(rng, 4));
    match below(rng, 4) {
        0 => json!({"method": "POST", "path": "/v1/read", "body": [{"type": data_type, "key": key}]}),
        1 => json!({"method": "GET", "path": format!("/v1/data/{data_type}/{key}?size=true")}),
        _ => json!({"method": "GET", "path": format!("/v1/data/{data_type}/{key}")}),
    }
}

fn random_call(rng: &mut Rng, path: &str) -> Value {
    let is_read = path == READS || (path == MIXED && below(rng, 2) == 0);
    if is_read { random_read(rng) } else { random_write(rng) }
}

#[test]
fn grouped_and_single_calls_give_the_same_results() {
    let (mut grouped_count, mut deferred_count) = (0, 0);
    for seed in 0..20 {
        let (mut rng, mut grouped, mut single) = (Rng::new(seed), start("a", seed), start("a", seed));
        for round in 0..16 {
            let (at, path) = (round * 400, [WRITES, READS, MIXED][round as usize % 3]);
            let calls = Vec::from_iter((0..=below(&mut rng, 30)).map(|_| random_call(&mut rng, path)));
            let (_, results) = send_group(&mut grouped, at, path, &calls);
            let (deferred, served): (Vec<_>, Vec<_>) = calls.iter().zip(&results).partition(|it| is_deferred(it.1));
            (grouped_count, deferred_count) = (grouped_count + served.len(), deferred_count + deferred.len());
            for (call, result) in served {
                let expected = send_alone(&mut single, at, call);
                assert_eq!(json!([result["status"], result["body"]]), expected, "seed {seed}, round {round}");
            }
            for (call, _) in deferred {
                let expected = send_alone(&mut single, at, call);
                assert_eq!(send_alone(&mut grouped, at, call), expected, "seed {seed}, round {round}");
            }
        }
    }
    assert!(deferred_count > 0 && grouped_count > 5 * deferred_count, "{grouped_count} and {deferred_count}");
}

#[test]
fn awaited_frame_has_every_applied_write() {
    let (mut writer, mut peer) = (start("a", 1), start("b", 2));
    let path = |index| format!("/v1/data/lwwregister/k{index}");
    let set = |index: usize| json!({"method": "POST", "path": path(index), "body": {"set": "x".repeat([20_000, 5][index % 2])}});
    let (mut response, results) = send_group(&mut writer, 1, WRITES, &Vec::from_iter((0..12).map(set)));
    response.effects.frames.retain(|frame| Some(frame.id) == response.after);
    peer.call(2, |replica, turn| replica.receive(&bodies(&response.effects), turn));
    assert_eq!(results.iter().filter(|result| is_deferred(result)).count(), 3);
    for (index, result) in results.iter().enumerate() {
        let expected = if is_deferred(result) { 404 } else { 200 };
        assert_eq!([&mut writer, &mut peer].map(|it| it.request(3, "GET", &path(index), "").status), [expected; 2]);
    }
}

#[test]
fn overwritten_values_take_no_room_in_the_frame() {
    let (mut writer, mut peer) = (start("a", 1), start("b", 2));
    let path = |key| format!("/v1/data/lwwregister/{key}");
    let set = |key, letter: &str| json!({"method": "POST", "path": path(key), "body": {"set": letter.repeat(40_000)}});
    // This value is in an earlier frame, so overwriting it makes no room.
    send_alone(&mut writer, 1, &set("other", "x"));
    let calls = [set("k", "a"), set("k", "b"), set("k", "c"), set("other", "y")];
    let (mut response, results) = send_group(&mut writer, 2, WRITES, &calls);
    assert_eq!(Vec::from_iter(results.iter().map(is_deferred)), [false, false, false, true]);
    response.effects.frames.retain(|frame| Some(frame.id) == response.after);
    peer.call(3, |replica, turn| replica.receive(&bodies(&response.effects), turn));
    let read = send_alone(&mut peer, 4, &json!({"method": "GET", "path": path("k")}));
    assert_eq!(read[1]["value"], "c".repeat(40_000));
}

#[test]
fn write_does_not_overtake_a_deferred_one() {
    let mut stepped = start("a", 1);
    let set = |key: &str, value: Value| json!({"type": "lwwregister", "key": key, "set": value});
    let batch = |operations: &[Value]| json!({"method": "POST", "path": "/v1/batch", "body": operations});
    let large = |key| batch(&[set(key, "x".repeat(40_000).into())]);
    let calls = [
        large("a"),
        large("b"),
        batch(&[set("b", 1.into()), set("c", 1.into())]),
        batch(&[set("c", 2.into())]),
        batch(&[set("a", 3.into())]),
    ];
    let (response, results) = send_group(&mut stepped, 1, WRITES, &calls);
    assert_eq!(Vec::from_iter(results.iter().map(is_deferred)), [false, true, true, true, false]);
    assert_eq!(serde_json::from_slice::<Value>(&response.body).unwrap()["ordered"], true);
}

#[test]
fn write_does_not_overtake_a_rejected_one() {
    let mut stepped = start("a", 1);
    let post = |path: &str, body: Value| json!({"method": "POST", "path": path, "body": body});
    let calls = [
        post("/v1/data/pncounter/a", json!({"increment": i64::MAX})),
        post("/v1/data/pncounter/a", json!({"increment": 1})),
        post("/v1/data/pncounter/a", json!({"decrement": 1})),
        // No retry of an invalid call succeeds.
        post("/v1/data/pncounter/b", json!({"increment": "x"})),
        post("/v1/data/pncounter/b", json!({"increment": 1})),
    ];
    let (_, results) = send_group(&mut stepped, 1, WRITES, &calls);
    assert_eq!(results[1]["body"]["error"]["code"], "overflow");
    assert_eq!(Vec::from_iter(results.iter().map(is_deferred)), [false, false, true, false, false]);
}

#[test]
fn write_does_not_overtake_a_read_unless_that_has_its_result() {
    let mut stepped = start("a", 1);
    let get = |key: &str| json!({"method": "GET", "path": format!("/v1/data/gcounter/{key}")});
    let add =
        |key: &str| json!({"method": "POST", "path": format!("/v1/data/gcounter/{key}"), "body": {"increment": 1}});
    let calls = [get("new"), add("new"), get("new"), get("new?until=2"), add("new"), add("other")];
    let (response, results) = send_group(&mut stepped, 1, MIXED, &calls);
    assert_eq!(Vec::from_iter(results.iter().map(|result| &result["status"])), [404, 200, 200, 503, 503, 200]);
    assert_eq!(results[2]["body"]["value"], 1);
    assert!(response.after.is_some(), "the response does not wait for the writes");
}

#[test]
fn decrements_that_exceed_the_counter_together_start_nothing() {
    let mut stepped = start("a", 1);
    stepped.request(1, "POST", "/v1/data/bcounter/stock", r#"{"increment":5}"#);
    let call = json!({"method": "POST", "path": "/v1/data/bcounter/stock", "body": {"decrement": 3}});
    let root = stepped.replica.store().root();
    let (_, results) = send_group(&mut stepped, 2, WRITES, &[call.clone(), call]);
    assert!(results.iter().all(is_deferred));
    assert_eq!(stepped.replica.store().root(), root);
}

#[test]
fn misplaced_headers_and_nested_groups_are_rejected() {
    let mut stepped = start("a", 1);
    let with = |headers| json!({"method": "DELETE", "path": "/v1/data/gset/k", "headers": headers});
    let calls = [
        with(json!({"prefer": "confirm=stored"})),
        with(json!({"dayfly-lease": "0"})),
        json!({"method": "DELETE", "path": format!("/v1/data/gset/k?dayfly-scope={}", "0".repeat(32))}),
        json!({"method": "POST", "path": WRITES, "body": [with(json!({}))]}),
        json!({"method": "DELETE", "path": "/v1/views/v"}),
    ];
    for result in send_group(&mut stepped, 1, WRITES, &calls).1 {
        assert_eq!(result["body"]["error"]["code"], "bad_request", "{result}");
    }
}
