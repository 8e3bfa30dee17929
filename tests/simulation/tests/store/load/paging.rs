//! Tests reading values that exceed the response size limit page by page.

use dayfly_core::http::Response;
use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config, json_of, request};

const LIMIT: usize = 4 << 20;

fn get(cluster: &mut StoreHarness, target: &str) -> Response {
    cluster.send(0, &request("GET", target, &Value::Null, &[]))
}

fn write(cluster: &mut StoreHarness, path: &str, operation: Value) {
    let response = cluster.send(0, &request("POST", path, &operation, &[("prefer", "return=minimal")]));
    assert_eq!(response.status, 204, "{}", json_of(&response));
}

fn has_context(response: &Response) -> bool {
    response.headers.iter().any(|(name, _)| name == "dayfly-context")
}

/// Returns a 50 kB element. All such elements share a prefix that is longer than a cursor can hold.
fn element(number: usize) -> String {
    format!("{}{number:04}", "x".repeat(50_000))
}

fn merge(value: &mut Value, page: Value) {
    match (value, page) {
        (Value::Array(elements), Value::Array(more)) => elements.extend(more),
        (Value::Object(members), Value::Object(more)) => {
            more.into_iter().for_each(|(name, member)| merge(members.entry(name).or_insert(Value::Null), member));
        }
        (value, page) => assert!(std::mem::replace(value, page).is_null(), "an item is on two pages"),
    }
}

/// Reads and merges all pages from `cursor` on. `target` must end in `?` or `&`.
fn read_pages(cluster: &mut StoreHarness, target: &str, cursor: &str) -> Value {
    let (mut value, mut cursor) = (Value::Null, cursor.to_owned());
    loop {
        let response = get(cluster, &format!("{target}after={cursor}"));
        let mut body = json_of(&response);
        assert!(response.status == 200 && response.body.len() < LIMIT, "{} {}", response.status, body["error"]);
        assert!(cursor.is_empty() || !has_context(&response), "only the first page has a context");
        merge(&mut value, body["value"].take());
        let Some(next) = body["next"].as_str() else { return value };
        next.clone_into(&mut cursor);
    }
}

fn large_set(data_type: &str) -> (StoreHarness, String) {
    let (mut cluster, path) = (StoreHarness::new(1, &config()), format!("/v1/data/{data_type}/large"));
    (0..100).for_each(|number| write(&mut cluster, &path, json!({"add": [element(number)]})));
    (cluster, path)
}

/// Sends a request as the host of a platform that limits its responses to `LIMIT`.
fn send_limited(cluster: &mut StoreHarness, method: &str, path: &str, body: &Value) -> Response {
    cluster.send(0, &request(method, path, body, &[("dayfly-response-max", &LIMIT.to_string())]))
}

#[test]
fn large_set_is_read_whole_or_in_pages() {
    for data_type in ["gset", "orset", "rwset", "twopset"] {
        let (mut cluster, path) = large_set(data_type);
        assert!(cluster.get(&path)["value"] == json!((0..100).map(element).collect::<Vec<_>>()));
        let rejected = send_limited(&mut cluster, "GET", &path, &Value::Null);
        assert_eq!((rejected.status, &json_of(&rejected)["error"]["code"]), (413, &json!("answer_too_large")));
        assert!(json_of(&rejected)["error"]["message"].as_str().unwrap().contains("?after="));
        assert!(has_context(&get(&mut cluster, &format!("{path}?after="))));
        let mut expected: Vec<String> = (0..100).map(element).collect();
        if data_type != "gset" {
            write(&mut cluster, &path, json!({"remove": [expected.remove(20)]}));
        }
        assert!(read_pages(&mut cluster, &format!("{path}?"), "") == json!(expected), "{data_type}");
    }
}

#[test]
fn map_pages_split_nested_sets_and_omit_expired_items() {
    let (mut cluster, path) = (StoreHarness::new(1, &config()), "/v1/data/map/large");
    let mut expected = json!({});
    for number in 0..120 {
        let (field, expires) = (format!("field-{}", number % 7), number % 11 == 0);
        // Use a short element if it has a TTL. The entry that stores the deadline contains a second
        // copy of the element, and both copies must fit in one frame.
        let element = |number| if expires { "short".to_owned() } else { element(number) };
        let (mut update, value) = match number % 3 {
            0 => (json!({"type": "orset", "add": [element(number)]}), json!({"orset": [element(number)]})),
            1 => (
                json!({"type": "map", "update": {number.to_string(): {"type": "lwwregister", "set": element(number)}}}),
                json!({"map": {number.to_string(): {"lwwregister": element(number)}}}),
            ),
            _ => (
                json!({"type": "map", "update": {"\"": {"type": "map", "update": {"s": {"type": "gset", "add": [element(number)]}}}}}),
                json!({"map": {"\"": {"map": {"s": {"gset": [element(number)]}}}}}),
            ),
        };
        if expires {
            update["expires_in"] = 1.into();
        } else {
            merge(&mut expected, json!({&field: value}));
        }
        write(&mut cluster, path, json!({"update": {field: update}}));
    }
    cluster.advance(2_000);
    assert_eq!(send_limited(&mut cluster, "GET", path, &Value::Null).status, 413);
    assert!(read_pages(&mut cluster, &format!("{path}?"), "") == expected);
    let some = json!({"field-1": expected["field-1"], "field-4": expected["field-4"], "field-5": expected["field-5"]});
    assert!(read_pages(&mut cluster, &format!("{path}?fields=field-5,field-1,absent,field-4&"), "") == some);
}

#[test]
fn write_to_large_value_returns_all_of_it_or_an_error() {
    let (mut cluster, path) = large_set("orset");
    let rejected = send_limited(&mut cluster, "POST", &path, &json!({"add": [element(100)]}));
    assert_eq!((rejected.status, rejected.after.is_some()), (413, true));
    assert!(json_of(&rejected)["error"]["message"].as_str().unwrap().contains("was applied"));
    let written = cluster.ok("POST", &path, &json!({"add": [element(101)]}));
    assert!(written["value"] == json!((0..=101).map(element).collect::<Vec<_>>()) && written["next"].is_null());
}

#[test]
fn client_library_gets_the_first_page_of_a_written_value() {
    let (mut cluster, path) = large_set("orset");
    let key = [("idempotency-key", "dayfly-seq:0123456789abcdef:1")];
    let mut written = json_of(&cluster.send(0, &request("POST", &path, &json!({"add": [element(100)]}), &key)));
    let rest = read_pages(&mut cluster, &format!("{path}?"), written["next"].as_str().unwrap());
    merge(&mut written["value"], rest);
    assert!(written["value"] == json!((0..=100).map(element).collect::<Vec<_>>()));
}

#[test]
fn listing_returns_a_large_value_or_marks_it() {
    let (mut cluster, _) = large_set("orset");
    write(&mut cluster, "/v1/data/gcounter/small", json!({"increment": 1}));
    let listed =
        json!([{"key": "large", "type": "orset", "too_large": true}, {"key": "small", "type": "gcounter", "value": 1}]);
    assert_eq!(json_of(&send_limited(&mut cluster, "GET", "/v1/data", &Value::Null))["values"], listed);
    let first = cluster.get("/v1/data");
    assert!(first["values"][0]["value"] == json!((0..100).map(element).collect::<Vec<_>>()));
    assert_eq!(cluster.get(&format!("/v1/data?after={}", first["next"].as_str().unwrap()))["values"][0], listed[1]);
    let read = request("POST", "/v1/read", &json!([{"type": "orset", "key": "large"}]), &[]);
    assert_eq!(cluster.send(0, &read).status, 413);
}

#[test]
fn cursor_survives_element_removal_unless_ambiguous() {
    let distinct = |number: usize| format!("{number:04}{}", "x".repeat(50_000));
    for (element, is_ambiguous) in [(distinct as fn(usize) -> String, false), (element, true)] {
        let (mut cluster, path) = (StoreHarness::new(1, &config()), "/v1/data/orset/large");
        (0..30).for_each(|number| write(&mut cluster, path, json!({"add": [element(number)]})));
        let first = cluster.get(&format!("{path}?after="));
        let count = first["value"].as_array().unwrap().len();
        write(&mut cluster, path, json!({"remove": [element(count)]}));
        let target = format!("{path}?after={}", first["next"].as_str().unwrap());
        let second = get(&mut cluster, &target);
        assert_eq!(second.status, if is_ambiguous { 400 } else { 200 });
        assert!(is_ambiguous || json_of(&second)["value"] == json!((count + 1..30).map(element).collect::<Vec<_>>()));
        cluster.ok("DELETE", path, &Value::Null);
        assert_eq!(cluster.get(&target)["value"], json!([]));
    }
}

#[test]
fn writes_between_pages_do_not_repeat_or_skip_other_elements() {
    let (mut cluster, path) = large_set("orset");
    let mut first = cluster.get(&format!("{path}?after="));
    write(&mut cluster, &path, json!({"add": ["a", "z"]}));
    for number in [0, 99] {
        write(&mut cluster, &path, json!({"remove": [element(number)]}));
    }
    let rest = read_pages(&mut cluster, &format!("{path}?"), first["next"].as_str().unwrap());
    merge(&mut first["value"], rest);
    assert!(first["value"] == (0..99).map(element).chain(["z".to_owned()]).collect::<Value>());
}
