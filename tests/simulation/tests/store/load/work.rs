//! Tests that no request scans without bound, or fills the store with records.

use dayfly_core::config::Config;
use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config, json_of, request};

const PLAYERS: usize = 5_000;

fn leaderboard() -> StoreHarness {
    let mut cluster = StoreHarness::new(1, &config());
    for first in (0..PLAYERS).step_by(500) {
        let score = |n: usize| (format!("p{n}"), json!({"type": "gcounter", "increment": 1 + n}));
        let update = json!({"update": (first..first + 500).map(score).collect::<Value>()});
        let written = cluster.send(0, &request("POST", "/v1/data/map/board", &update, &[("prefer", "return=minimal")]));
        assert_eq!(written.status, 204);
    }
    cluster
}

/// Polls 1,000 reads of the leaderboard once, and returns the changes.
fn watch(cluster: &mut StoreHarness, query: impl Fn(usize) -> String) -> Vec<Value> {
    let watches: Value = (0..1_000).map(|n| json!({"path": format!("/v1/data/map/board?{}", query(n))})).collect();
    cluster.ok("POST", "/v1/watch", &json!({"watches": watches}))["changes"].as_array().unwrap().clone()
}

#[test]
fn watched_ranks_share_their_scan() {
    let changes = watch(&mut leaderboard(), |n| format!("rank=p{n}"));
    let ranks: Vec<&Value> = changes.iter().map(|change| &change["body"]["rank"]).collect();
    assert_eq!(json!(ranks), json!((0..1_000).map(|n| PLAYERS - n).collect::<Vec<_>>()));
}

#[test]
fn sizes_and_rankings_need_no_scan_between_writes() {
    let mut cluster = leaderboard();
    for first in (0..PLAYERS).step_by(500) {
        let players = || first..first + 500;
        let scores = players().map(|n| json!({"type": "gcounter", "key": format!("p/{n}"), "increment": 1 + n}));
        cluster.ok("POST", "/v1/batch", &scores.collect());
        cluster.ok("POST", "/v1/data/orset/online", &json!({"add": players().collect::<Value>(), "expires_in": 60}));
    }
    let reads = [
        ("/v1/data/map/board?size=true", "/size", json!(PLAYERS + 1)),
        ("/v1/data/map/board?top=10", "/top/0/field", json!("new")),
        ("/v1/data/map/board?rank=p0", "/rank", json!(PLAYERS + 1)),
        ("/v1/data?prefix=p/&top=10", "/values/0/key", json!("p/new")),
        ("/v1/data?prefix=p/&rank=p/0", "/rank", json!(PLAYERS + 1)),
        ("/v1/data/orset/online?size=true", "/size", json!(PLAYERS - 1)),
    ];
    reads.iter().for_each(|(target, ..)| drop(cluster.get(target)));
    cluster.ok("POST", "/v1/data/map/board", &json!({"update": {"new": {"type": "gcounter", "increment": 9_000}}}));
    cluster.ok("POST", "/v1/data/gcounter/p%2Fnew", &json!({"increment": 9_000}));
    cluster.ok("POST", "/v1/data/orset/online", &json!({"add": [7], "expires_in": 1}));
    cluster.advance(2_000);
    for (target, pointer, expected) in reads {
        assert_eq!(cluster.get(target).pointer(pointer), Some(&expected), "{target}");
        let visits = cluster.replica(0).store().visits();
        assert!(visits < 100, "{target} has visited {visits} cells and entries");
    }
}

#[test]
fn watch_leaves_further_scans_to_the_next_request() {
    let mut cluster = StoreHarness::new(1, &config());
    for first in (0..5_000).step_by(1_000) {
        cluster.ok("POST", "/v1/data/rwset/removed", &json!({"remove": (first..first + 1_000).collect::<Vec<_>>()}));
    }
    let watches: Value = (1..=1_000).map(|n| json!({"path": format!("/v1/data/rwset/removed?limit={n}")})).collect();
    let changes = cluster.ok("POST", "/v1/watch", &json!({"watches": watches}))["changes"].as_array().unwrap().clone();
    assert!((1..500).contains(&changes.len()), "{} reads in one request", changes.len());
    let stream = request("POST", "/v1/watch", &json!({"watches": watches}), &[("accept", "text/event-stream")]);
    assert_eq!(json_of(&cluster.send(0, &stream))["more"], true);
}

#[test]
fn batch_that_rescans_a_key_is_rejected() {
    let (mut cluster, path) = (StoreHarness::new(1, &config()), "/v1/data/rwset/removed");
    for first in (0..5_000).step_by(1_000) {
        cluster.ok("POST", path, &json!({"remove": (first..first + 1_000).collect::<Vec<_>>()}));
    }
    let keys = json!(vec![json!({"type": "rwset", "key": "removed"}); 1_000]);
    let response = cluster.send(0, &request("POST", "/v1/read", &keys, &[]));
    assert_eq!((response.status, &json_of(&response)["error"]["code"]), (413, &json!("batch_too_large")));
}

#[test]
fn retry_records_leave_room_for_data() {
    let mut cluster = StoreHarness::new(1, &Config { store_bytes: 1 << 20, ..config() });
    let mut send = |method, body: Value, client: usize, is_retry: bool| {
        let key = format!("dayfly-seq:{client:024}:1");
        let headers = [("idempotency-key", &*key), ("dayfly-retry", "true")];
        let write = request(method, "/v1/data/gcounter/n", &body, &headers[..=usize::from(is_retry)]);
        let response = cluster.send_parked(0, &write, |_| {});
        assert!(response.status < 300, "client {client}: {}", json_of(&response));
        (!response.body.is_empty()).then(|| json_of(&response)["value"].clone())
    };
    assert_eq!(send("POST", json!({"increment": 1}), 0, false), Some(json!(1)));
    (1..8_000).for_each(|client| drop(send("POST", json!({"increment": 0}), client, true)));
    assert_eq!(send("POST", json!({"increment": 1}), 0, true), Some(json!(1)), "a recent record outlasts the flood");
}
