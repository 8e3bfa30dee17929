//! Tests that reading, collecting and deleting a large key take steps of bounded work.

use serde_json::{Map, Value, json};

use crate::store::cluster::{StoreHarness, config, json_of, request};

const ITEMS: usize = 15_000;
/// The most entries that may disappear in one virtual millisecond, which can hold several calls.
const STEP_MAX: usize = 5_000;

/// The type of a key, and the write that adds the given numbers to it.
type Shape = (&'static str, fn(&[usize]) -> Value);

const SHAPES: [Shape; 4] = [
    ("map", fields),
    ("map", |numbers| json!({"update": fields(numbers)["update"], "expires_in": 3_600})),
    ("orset", |numbers| json!({"add": numbers})),
    ("map", |numbers| json!({"update": {"all": {"type": "orset", "add": numbers}}})),
];

fn fields(numbers: &[usize]) -> Value {
    let field = |number: &usize| (format!("p{number}"), json!({"type": "gcounter", "increment": 1}));
    json!({"update": numbers.iter().map(field).collect::<Map<_, _>>()})
}

fn cluster_with((data_type, write): Shape) -> (StoreHarness, String) {
    let (mut cluster, path) = (StoreHarness::new(2, &config()), format!("/v1/data/{data_type}/large"));
    for numbers in (0..ITEMS).collect::<Vec<_>>().chunks(100) {
        let response = cluster.send(0, &request("POST", &path, &write(numbers), &[("prefer", "return=minimal")]));
        assert_eq!(response.status, 204, "{}", json_of(&response));
    }
    cluster.advance(1_000);
    (cluster, path)
}

fn entries(cluster: &mut StoreHarness) -> usize {
    cluster.replica(0).store().entry_count()
}

fn status(cluster: &mut StoreHarness, path: &str) -> u16 {
    cluster.send(0, &request("GET", path, &Value::Null, &[])).status
}

fn assert_gradual(counts: &[usize]) {
    assert!(counts.windows(2).all(|pair| pair[0].saturating_sub(pair[1]) <= STEP_MAX), "{counts:?}");
}

fn assert_converged(cluster: &mut StoreHarness, count: usize) {
    cluster.advance(60_000);
    assert_eq!(cluster.replica(0).store().root(), cluster.replica(1).store().root());
    cluster.assert_invariants();
    assert_eq!(entries(cluster), count);
}

#[test]
fn reads_of_an_expired_key_visit_only_what_was_written_since() {
    for shape in SHAPES {
        let (mut cluster, path) = cluster_with(shape);
        cluster.ok("POST", &path, &json!({"expire": true, "expires_in": 1}));
        cluster.advance(1_100);
        assert_eq!(status(&mut cluster, &path), 404);
        cluster.ok("POST", &path, &shape.1(&[7]));
        assert_eq!(cluster.get(&format!("{path}?size=true"))["size"], 1);
        // A set that has a new element is still scanned, but only by its dots.
        let is_scanned = shape.1(&[7]).to_string().contains("add");
        for target in ["?size=true", "?limit=10", "?top=10", "?fields=p1"].iter().filter(|_| !is_scanned) {
            cluster.get(&format!("{path}{target}"));
            assert!(cluster.replica(0).store().visits() < 100, "{target}");
        }
        assert_eq!(cluster.get("/v1/keys")["keys"].as_array().map(Vec::len), Some(1));
    }
}

#[test]
fn an_expired_key_is_collected_in_steps_and_stays_hidden() {
    for shape in SHAPES {
        let (mut cluster, path) = cluster_with(shape);
        cluster.ok("POST", &path, &json!({"expire": true, "expires_in": 1}));
        cluster.advance(1_100);
        let mut counts = vec![entries(&mut cluster)];
        for _ in 0..30_000 {
            cluster.advance(1);
            let count = entries(&mut cluster);
            if counts.last() != Some(&count) {
                assert_eq!(status(&mut cluster, &path), 404);
                counts.extend([count, entries(&mut cluster)]);
            }
        }
        assert_gradual(&counts);
        assert!(counts[counts.len() - 1] < 10, "{counts:?}");
        assert_converged(&mut cluster, 0);
    }
}

#[test]
fn a_large_key_is_deleted_in_steps_and_keeps_its_ttl_meanwhile() {
    for (shape, ttl_seconds) in SHAPES.into_iter().flat_map(|shape| [None, Some(1), Some(600)].map(|ttl| (shape, ttl)))
    {
        let (mut cluster, path) = cluster_with(shape);
        if let Some(seconds) = ttl_seconds {
            cluster.ok("POST", &path, &json!({"expire": true, "expires_in": seconds}));
            cluster.advance(1_100);
        }
        let mut counts = vec![entries(&mut cluster)];
        let response = cluster.send_parked(0, &request("DELETE", &path, &Value::Null, &[]), |cluster| {
            counts.push(entries(cluster));
            let read = cluster.send(0, &request("GET", &format!("{path}?limit=1"), &Value::Null, &[]));
            let has_ttl = json_of(&read)["expires_at"].is_number();
            assert!(read.status == 404 || (ttl_seconds != Some(1) && (has_ttl || ttl_seconds.is_none())));
        });
        assert_eq!((response.status, status(&mut cluster, &path)), (204, 404));
        counts.push(entries(&mut cluster));
        assert_gradual(&counts);
        assert_converged(&mut cluster, 0);
    }
}

#[test]
fn a_deletion_that_has_begun_finishes_without_its_request() {
    for suspends in [false, true] {
        let (mut cluster, path) = cluster_with(SHAPES[3]);
        cluster.ok("POST", &path, &fields(&[1]));
        assert_eq!(cluster.send(0, &request("POST", &path, &json!({"remove": ["all"]}), &[])).status, 503);
        match suspends {
            true => drop(cluster.call(0, |replica, turn| replica.suspend(turn))),
            false => cluster.advance(100),
        }
        assert_eq!(cluster.get(&path)["value"], json!({"p1": {"gcounter": 1}}));
    }
}

#[test]
fn a_sliced_deletion_removes_only_what_the_client_observed() {
    let (mut cluster, path) = cluster_with(SHAPES[2]);
    let read = cluster.send(0, &request("GET", &path, &Value::Null, &[]));
    let (_, observed) = read.headers.iter().find(|(name, _)| name == "dayfly-context").unwrap();
    for numbers in (ITEMS..2 * ITEMS).collect::<Vec<_>>().chunks(500) {
        cluster.send(0, &request("POST", &path, &json!({"add": numbers}), &[("prefer", "return=minimal")]));
    }
    let deletion = request("DELETE", &path, &Value::Null, &[("dayfly-observed", observed)]);
    assert_eq!(cluster.send_parked(0, &deletion, |_| ()).status, 204);
    assert_eq!(cluster.get(&format!("{path}?limit=1"))["value"], json!([ITEMS]));
    assert_converged(&mut cluster, ITEMS);
}
