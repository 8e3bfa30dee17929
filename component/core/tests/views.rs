//! Checks incrementally maintained views against a reference model that recomputes each query from
//! the same replica's keys.

use std::collections::BTreeMap;

use dayfly_common::Rng;
use dayfly_core::config::Config;
use dayfly_core::http::Request;
use dayfly_core::time::Timestamp;
use serde_json::{Value, json};

use crate::stepped::{BEGIN, CLUSTER, SteppedReplica, bodies};

fn awake(mut stepped: SteppedReplica) -> SteppedReplica {
    stepped.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 3_000_000), turn));
    stepped
}

impl SteppedReplica {
    fn get(&mut self, at: u64, path: &str, query: &str) -> (u16, Value) {
        let request = Request { method: "GET".into(), path: path.into(), query: query.into(), ..Request::default() };
        let response = self.call(at, |replica, turn| replica.invoke(&request, turn));
        (response.status, serde_json::from_slice(&response.body).expect("responses are JSON"))
    }

    /// Sends a write request, asserts that it succeeds, and returns the frames that it produced.
    fn change(&mut self, at: u64, method: &str, path: &str, body: &Value) -> Vec<Vec<u8>> {
        let response = self.request(at, method, path, &body.to_string());
        assert!(response.status < 300, "{body}: {}", String::from_utf8_lossy(&response.body));
        bodies(&response.effects)
    }
}

/// Evaluates a query from scratch. `keys` is the listing returned by `GET /v1/data`.
fn rows(query: &Value, keys: &[Value], views: &[Value]) -> Vec<Value> {
    let from = &query["from"];
    let first = match (from["view"].as_str(), from["prefix"].as_str()) {
        (Some(name), _) => rows(&views[name.parse::<usize>().unwrap()], keys, views),
        (_, Some(prefix)) => {
            let fits = |key: &&Value| {
                key["key"].as_str().unwrap().starts_with(prefix)
                    && (from["type"].is_null() || key["type"] == from["type"])
            };
            keys.iter()
                .filter(fits)
                .map(|key| json!({"key": key["key"], "type": key["type"], "value": key["value"]}))
                .collect()
        }
        _ => match keys
            .iter()
            .find(|key| key["key"] == from["key"] && key["type"] == from["type"])
            .map(|key| &key["value"])
        {
            Some(Value::Array(elements)) => elements.clone(),
            Some(Value::Object(fields)) => {
                let types = fields
                    .iter()
                    .flat_map(|(name, types)| types.as_object().unwrap().iter().map(move |typed| (name, typed)));
                types
                    .map(|(name, (data_type, value))| json!({"key": name, "type": data_type, "value": value}))
                    .collect()
            }
            value => value.cloned().into_iter().collect(),
        },
    };
    query["steps"]
        .as_array()
        .unwrap()
        .iter()
        .fold(first, |rows_so_far, step_value| step(step_value, rows_so_far, &|other| rows(other, keys, views)))
}

fn step(step: &Value, mut rows: Vec<Value>, of: &dyn Fn(&Value) -> Vec<Value>) -> Vec<Value> {
    let member = |row: &Value, pointer: &Value| row.pointer(pointer.as_str().unwrap()).cloned();
    let distinct = |mut rows: Vec<Value>| {
        rows.sort_by_key(Value::to_string);
        rows.dedup();
        rows
    };
    let (name, argument) =
        step.as_object().unwrap().iter().find(|(name, _)| !name.ends_with("by") && *name != "order").unwrap();
    match &**name {
        "filter" => {
            let (pointer, tests) = argument.as_object().unwrap().iter().next().unwrap();
            let (test, value) = tests.as_object().unwrap().iter().next().unwrap();
            rows.retain(|row| {
                row.pointer(pointer).is_some_and(|found| match &**test {
                    "gte" => found.as_i64().is_some_and(|number| Some(number) >= value.as_i64()),
                    "lt" => found.as_i64().is_some_and(|number| Some(number) < value.as_i64()),
                    "eq" => found == value,
                    "ne" => found != value,
                    "contains" => found.as_array().is_some_and(|elements| elements.contains(value)),
                    _ => member(row, value).as_ref() == Some(found),
                })
            });
            rows
        }
        "map" => rows.iter().filter_map(|row| member(row, argument)).collect(),
        "distinct" => distinct(rows),
        "top" => {
            rows.sort_by_key(Value::to_string);
            let ranked = best_first(rows, |row| member(row, &step["by"]), step["order"] == "asc");
            ranked.into_iter().take(argument.as_u64().unwrap() as usize).collect()
        }
        "union" => distinct([rows, of(argument)].concat()),
        "intersection" => distinct(of(argument).into_iter().filter(|row| rows.contains(row)).collect()),
        "product" => of(argument).iter().flat_map(|right| rows.iter().map(move |left| json!([left, right]))).collect(),
        function => {
            let input = |row: &Value| match function {
                "count" => Some(json!(1)),
                _ => member(row, argument).filter(|it| it.is_number() || (it.is_string() && function != "sum")),
            };
            let result = |inputs: Vec<Value>| match function {
                "min" | "max" => best_first(inputs, |it| Some(it.clone()), function == "min").into_iter().next(),
                _ => Some(inputs.iter().filter_map(Value::as_i64).sum::<i64>().into()),
            };
            let Some(by) = step.get("group_by") else {
                return result(rows.iter().filter_map(input).collect()).into_iter().collect();
            };
            let mut groups: BTreeMap<String, (Value, Vec<Value>)> = BTreeMap::new();
            for (group, number) in rows.iter().filter_map(|row| member(row, by).zip(input(row))) {
                groups.entry(group.to_string()).or_insert((group, Vec::new())).1.push(number);
            }
            groups.into_values().map(|(group, numbers)| json!({"key": group, "value": result(numbers)})).collect()
        }
    }
}

/// Orders the rows whose `by` is a number, and then those where it is a string. Ties keep their
/// order.
fn best_first(mut rows: Vec<Value>, by: impl Fn(&Value) -> Option<Value>, is_ascending: bool) -> Vec<Value> {
    rows.retain(|row| by(row).is_some_and(|it| it.is_number() || it.is_string()));
    rows.sort_by(|one, other| {
        let [one, other] = [one, other].map(|row| by(row).unwrap());
        let order = (one.as_i64(), one.as_str()).cmp(&(other.as_i64(), other.as_str()));
        one.is_string().cmp(&other.is_string()).then(if is_ascending { order } else { order.reverse() })
    });
    rows
}

/// Replaces each number with its integer, so that the model never sees a notation such as `2.0`.
fn as_integers(value: &Value) -> Value {
    match value {
        Value::Number(number) => json!(number.as_f64().unwrap() as i64),
        Value::Array(values) => values.iter().map(as_integers).collect(),
        Value::Object(members) => members.iter().map(|(name, member)| (name, as_integers(member))).collect(),
        other => other.clone(),
    }
}

struct QueryGenerator(Rng);

impl QueryGenerator {
    fn below(&mut self, end: usize) -> usize {
        self.0.next_u64() as usize % end
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    fn key(&mut self) -> (&'static str, &'static str) {
        (
            self.pick(&["pncounter", "pncounter", "orset", "rwset", "twopset", "mvregister", "map"]),
            self.pick(&["a", "a1", "a2", "b"]),
        )
    }

    /// Returns a small number in either notation, or sometimes a string or a nested number.
    fn value(&mut self) -> Value {
        let number = self.below(4);
        let number = self.pick(&[json!(number), json!(number as f64)]);
        match self.below(6) {
            0 => json!([number]),
            1 => json!(number.to_string()),
            _ => number,
        }
    }

    fn operation(&mut self) -> Value {
        let ((data_type, key), number, undoes) = (self.key(), self.below(4), self.below(3) == 0);
        let field = self.pick(&["f", "g"]);
        let (name, argument) = match data_type {
            _ if self.below(12) == 0 => ("delete", json!(true)),
            "pncounter" => (if undoes { "decrement" } else { "increment" }, json!(number)),
            "mvregister" => ("set", self.value()),
            "map" if undoes => ("remove", json!([field])),
            "map" => ("update", json!({field: {"type": self.pick(&["gcounter", "lexcounter"]), "increment": number}})),
            _ => (if undoes { "remove" } else { "add" }, json!([self.value(), self.value()])),
        };
        let mut operation = json!({"type": data_type, "key": key, name: argument});
        if ["add", "set", "update"].contains(&name) && self.below(5) == 0 {
            operation["expires_in"] = json!(2);
        }
        operation
    }

    /// Generates a random query that may reference the first `views` views.
    fn query(&mut self, views: usize, depth: usize) -> Value {
        let (data_type, key) = self.key();
        let from = match self.below(5) {
            0 if views > 0 => json!({"view": self.below(views).to_string()}),
            1 => json!({"prefix": key, "type": data_type}),
            2 => json!({"type": data_type, "key": key}),
            _ => json!({"prefix": self.pick(&["", "a"])}),
        };
        json!({"from": from, "steps": (0..self.below(3)).map(|_| self.step(depth)).collect::<Vec<_>>()})
    }

    fn step(&mut self, depth: usize) -> Value {
        let pointer = self.pick(&["/value", "/value", "/value", "", "", "/0/value", "/value/0", "/key"]);
        let mut step = match self.below(if depth > 0 { 10 } else { 7 }) {
            0 if self.below(2) == 0 => {
                json!({"filter": {pointer: {self.pick(&["eq", "ne", "contains"]): self.value()}}})
            }
            0 => json!({"filter": {pointer: {self.pick(&["gte", "lt", "eq", "ne", "contains"]): self.below(3)}}}),
            1 if self.below(2) == 0 => json!({"filter": {"/0/value": {"same_as": "/1/value"}}}),
            1 => json!({"filter": {"/0/key": {"same_as": "/1/key"}}}),
            2 => json!({"map": pointer}),
            3 => json!({self.pick(&["distinct", "count"]): true}),
            4 => json!({"top": 1 + self.below(3), "by": pointer, "order": self.pick(&["asc", "desc"])}),
            5 | 6 => json!({self.pick(&["sum", "min", "max"]): pointer}),
            _ => json!({self.pick(&["union", "intersection", "product"]): self.query(0, depth - 1)}),
        };
        if ["count", "sum", "min", "max"].iter().any(|name| step.get(name).is_some()) && self.below(2) == 0 {
            step["group_by"] = json!(self.pick(&["/key", "/type", "/value", ""]));
        }
        step
    }
}

/// Returns the rows of a view's result in sorted order, for comparison.
fn sorted(value: Value) -> Vec<String> {
    let mut rows: Vec<String> = match value {
        Value::Array(rows) => rows.iter().map(Value::to_string).collect(),
        Value::Null => Vec::new(),
        number => vec![number.to_string()],
    };
    rows.sort();
    rows
}

#[test]
fn views_equal_the_model_under_random_changes() {
    let (mut compared, mut with_rows) = (0, 0);
    for seed in 0..150 {
        let mut generator = QueryGenerator(Rng::new(seed));
        let mut replicas =
            [awake(SteppedReplica::start("one", 32, seed)), awake(SteppedReplica::start("two", 32, !seed))];
        let (mut in_flight, mut views) = ([Vec::new(), Vec::new()], Vec::new());
        for at in (1..60).map(|step| step * 100) {
            let side = generator.below(2);
            let batch: Value = (0..=generator.below(3)).map(|_| generator.operation()).collect();
            in_flight[1 - side].extend(replicas[side].change(at, "POST", "/v1/batch", &batch));
            if views.len() < 4 && generator.below(5) == 0 {
                let query = generator.query(views.len(), 1);
                in_flight[1].extend(replicas[0].change(at, "PUT", &format!("/v1/views/{}", views.len()), &query));
                views.push(as_integers(&query));
            }
            // Deliver frames in random order, and occasionally twice.
            for _ in 0..generator.below(4).min(in_flight[side].len()) {
                let which = generator.below(in_flight[side].len());
                let frame = if generator.below(8) == 0 {
                    in_flight[side][which].clone()
                } else {
                    in_flight[side].remove(which)
                };
                replicas[side].call(at, |replica, turn| replica.receive(&[frame], turn));
            }
            let keys = as_integers(&replicas[side].get(at, "/v1/data", "").1["values"]);
            for (name, query) in views.iter().enumerate() {
                let (status, response) = replicas[side].get(at, &format!("/v1/views/{name}"), "");
                if side == 1 && [404, 409].contains(&status) {
                    // The view's definition, or one that it references, has not reached this
                    // replica yet.
                    continue;
                }
                assert!(status == 200 && response["filling"].is_null(), "seed {seed}: {response}");
                let expected = rows(query, keys.as_array().unwrap(), &views);
                (compared, with_rows) = (compared + 1, with_rows + usize::from(!expected.is_empty()));
                assert_eq!(
                    sorted(as_integers(&response["value"])),
                    sorted(expected.into()),
                    "seed {seed}, at {at}: {query} of {keys}"
                );
            }
        }
        // A new view sees the rows in key order and no removals. It must choose the same notations.
        for (name, query) in views.iter().enumerate() {
            replicas[0].change(6_000, "PUT", &format!("/v1/views/new{name}"), query);
            let [old, new] =
                ["", "new"].map(|prefix| replicas[0].get(6_000, &format!("/v1/views/{prefix}{name}"), "").1);
            assert_eq!(old["value"], new["value"], "seed {seed}: {query}");
        }
    }
    assert!(with_rows * 3 > compared && compared > 20_000, "{with_rows} of {compared} had rows");
}

fn counters(from: usize, to: usize) -> Value {
    (from..to).map(|number| json!({"type": "gcounter", "key": format!("k{number:05}"), "increment": 1})).collect()
}

fn with_counters(count: usize, store_bytes: u64) -> SteppedReplica {
    let config = Config { bootstrap_ms: 0, store_bytes, ..Config::with_defaults(CLUSTER) };
    let mut stepped = awake(SteppedReplica::with("it", config, 1));
    for from in (0..count).step_by(500) {
        stepped.change(1, "POST", "/v1/batch", &counters(from, from + 500));
    }
    stepped
}

#[test]
fn large_view_backfills_then_updates_incrementally() {
    let mut subject = with_counters(40_000, 64 << 20);
    let is_backfilling = |subject: &mut SteppedReplica| subject.get(2, "/v1/status", "").1["views"]["filling"] == 1;
    subject.change(2, "PUT", "/v1/views/all", &json!({"from": {"prefix": "k"}, "steps": [{"sum": "/value"}]}));
    let watched =
        subject.replica.watch(&Request { method: "GET".into(), path: "/v1/views/all".into(), ..Request::default() });
    let first = subject.request(2, "GET", "/v1/views/all", "");
    assert!(
        first.headers.contains(&("dayfly-complete".into(), "false".into()))
            && first.body.ends_with(br#""filling":true}"#)
    );
    assert!(first.effects.next_tick == Some(Timestamp(BEGIN + 2)) && !first.effects.quiet);
    // The view is still scanning the existing keys. Update one key that it has already scanned and
    // one that it has not reached.
    subject.change(2, "POST", "/v1/batch", &json!([counters(0, 1)[0], counters(39_999, 40_000)[0]]));
    assert!(is_backfilling(&mut subject) && subject.call(2, |replica, turn| replica.changed(turn)).is_empty());
    while is_backfilling(&mut subject) {
        subject.call(2, |replica, turn| replica.tick(turn));
    }
    assert_eq!(subject.call(2, |replica, turn| replica.changed(turn)), [watched]);
    assert_eq!(subject.get(2, "/v1/views/all", "until=40002"), (200, json!({"view": "all", "value": 40_002})));
    // The view must reflect the write within this one call. Recomputing it from scratch would take
    // hundreds of calls.
    subject.change(2, "POST", "/v1/batch", &counters(7, 8));
    assert_eq!(subject.call(2, |replica, turn| replica.changed(turn)), [watched]);
    assert_eq!(subject.get(2, "/v1/views/all", "until=40004").0, 503);
}

#[test]
fn oversized_view_does_not_affect_others() {
    let mut subject = with_counters(2_000, 1 << 20);
    let all = json!({"from": {"prefix": ""}, "steps": [{"map": "/key"}]});
    subject.change(2, "PUT", "/v1/views/small", &json!({"from": {"prefix": ""}, "steps": [{"count": true}]}));
    subject.change(2, "PUT", "/v1/views/pairs", &json!({"from": {"prefix": ""}, "steps": [{"product": all}]}));
    let (status, response) = subject.get(2, "/v1/views/pairs", "");
    assert_eq!((status, &response["error"]["code"]), (507, &json!("view_too_large")));
    assert_eq!(subject.get(2, "/v1/views/small", "").1["value"], 2_000);
}

#[test]
fn sums_stay_exact_after_removals() {
    let mut subject = awake(SteppedReplica::start("it", 32, 1));
    subject.change(1, "PUT", "/v1/views/sum", &json!({"from": {"type": "orset", "key": "k"}, "steps": [{"sum": ""}]}));
    let cases = [
        (r#"{"add":[0.1,0.2,"x"]}"#, "0.3"),
        (r#"{"add":[1e27,-1]}"#, "999999999999999999999999999.3"),
        (r#"{"add":[1e40]}"#, "null"),
        (r#"{"remove":[1e27,1e40]}"#, "-0.7"),
    ];
    for (operation, sum) in cases {
        assert_eq!(subject.request(1, "POST", "/v1/data/orset/k", operation).status, 200);
        assert_eq!(
            String::from_utf8(subject.request(1, "GET", "/v1/views/sum", "").body).unwrap(),
            format!(r#"{{"view":"sum","value":{sum}}}"#)
        );
    }
}
