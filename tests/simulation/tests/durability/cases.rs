//! One example of each way in which an acknowledged write could be lost.

mod absent_peers;
mod deleted_counters;
mod deleted_ttls;
mod expiring_values;
mod failed_frames;
mod folded_retries;
mod folded_ttls;
mod late_deletions;
mod late_ttls;
mod missed_deletions;
mod overtaken_ttls;
mod retries;
mod rewritten_keys;
mod unseen_attempts;
mod withheld_writes;

use dayfly_core::config::Config;
use dayfly_core::http::Request;
use dayfly_simulation::client::get_request;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use serde_json::{Value, json};

use crate::{AWAKE_MS, cluster, join};

const RETENTION_MS: u64 = 120_000;

struct Pair {
    cluster: SimCluster<'static>,
    active: SimNodeId,
    /// The replica that gets cut off.
    other: SimNodeId,
}

/// Returns a batch of operations on the key `k`.
fn batch(data_type: &str, operations: &[Value], headers: &[(&str, &str)]) -> Request {
    let mut operations = operations.to_vec();
    operations.iter_mut().for_each(|it| (it["type"], it["key"]) = (data_type.into(), "k".into()));
    let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let body = json!(operations).to_string().into_bytes();
    Request { method: "POST".into(), path: "/v1/batch".into(), headers, body, ..Request::default() }
}

impl Pair {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(configure: impl FnOnce(&mut Config)) -> Self {
        let mut plan = SimPlan { folds: true, ..SimPlan::fault_free() };
        plan.config.retention_ms = RETENTION_MS;
        configure(&mut plan.config);
        let mut cluster = cluster(plan);
        let (active, other) = (join(&mut cluster, "active", true), join(&mut cluster, "other", false));
        cluster.run_for(2_000).expect("a run");
        Self { cluster, active, other }
    }

    /// Sends operations on the key `k` as a batch, and returns the response's error code.
    fn send(&mut self, node: SimNodeId, data_type: &str, operations: &[Value], headers: &[(&str, &str)]) -> Value {
        let response = self.cluster.query(node, &batch(data_type, operations, headers)).expect("a call");
        self.run(100);
        serde_json::from_slice::<Value>(&response.body).expect("JSON")["error"]["code"].clone()
    }

    fn write(&mut self, node: SimNodeId, data_type: &str, operations: &[Value]) {
        assert_eq!(self.send(node, data_type, operations, &[]), Value::Null);
    }

    /// Sets and deletes the TTLs of 12,000 other items.
    fn change_many_ttls(&mut self, node: SimNodeId) {
        for round in 0..60 {
            let elements: Vec<String> = (0..200).map(|it| format!("{node:?} {round} {it}")).collect();
            self.write(node, "gset", &[json!({"add": elements, "expires_in": 1_000})]);
            self.write(node, "gset", &[json!({"delete": true})]);
        }
    }

    /// Starts a replica from the parts of a checkpoint.
    fn restart(&mut self, saved: &[Vec<u8>]) -> SimNodeId {
        let node = self.cluster.start(crate::config(&self.cluster.plan, "restarted", false), 0).expect("a start");
        saved.iter().for_each(|part| self.cluster.load(node, part).map(drop).expect("a load"));
        self.cluster.wake(node, AWAKE_MS).expect("a wake");
        node
    }

    fn run(&mut self, ms: u64) {
        self.cluster.run_for(ms).expect("a run");
    }

    fn read(&mut self, node: SimNodeId, data_type: &str) -> Value {
        let response = self.cluster.query(node, &get_request(&format!("/v1/data/{data_type}/k"))).expect("a call");
        serde_json::from_slice::<Value>(&response.body).expect("JSON")["value"].clone()
    }

    fn read_both(&mut self, data_type: &str) -> [Value; 2] {
        [self.active, self.other].map(|node| self.read(node, data_type))
    }
}

#[test]
fn replica_that_may_lack_the_first_attempt_rejects_a_key() {
    let (mut pair, set) = (Pair::new(), [json!({"set": 1})]);
    let (active, other) = (pair.active, pair.other);
    assert_eq!(pair.send(active, "lwwregister", &set, &[("idempotency-key", "known")]), Value::Null);
    let starting = join(&mut pair.cluster, "starting", false);
    assert_eq!(pair.send(starting, "mvregister", &set, &[("idempotency-key", "a")]), "not_yet");
    assert_eq!(pair.send(other, "mvregister", &set, &[("idempotency-key", "b"), ("dayfly-broker", "down")]), "not_yet");
    pair.cluster.disconnect(other);
    pair.write(other, "gcounter", &[json!({"increment": 1})]);
    assert_eq!(pair.send(other, "mvregister", &set, &[("idempotency-key", "c")]), "not_yet");
    assert_eq!(pair.read(other, "mvregister"), Value::Null);
    assert_eq!(pair.send(other, "lwwregister", &set, &[("idempotency-key", "known")]), Value::Null);
    let local = [("idempotency-key", "d"), ("dayfly-broker", "optional")];
    assert_eq!(pair.send(other, "mvregister", &set, &local), Value::Null);
}

#[test]
fn write_from_before_a_long_freeze_leaves_later_ones_alone() {
    // The longer freezes let the cluster fold the writers in between.
    for retentions in [1, 2, 3, 6] {
        for (data_type, [old, stale, later], expected) in [
            (
                "lwwregister",
                [json!({"set": "user"}), json!({"set": "admin"}), json!({"set": "banned"})],
                json!("banned"),
            ),
            ("orset", [json!({"add": ["old"]}), json!({"delete": true}), json!({"add": ["new"]})], json!(["new"])),
            ("pncounter", [json!({"increment": 1}), json!({"increment": 2}), json!({"increment": 4})], json!(7)),
        ] {
            let mut pair = Pair::new();
            let (active, other) = (pair.active, pair.other);
            pair.write(active, data_type, &[old]);
            pair.cluster.disconnect(other);
            pair.write(other, data_type, &[stale]);
            pair.cluster.freeze(other);
            pair.run(retentions * RETENTION_MS + 1_000);
            pair.write(active, data_type, &[later]);
            pair.cluster.reconnect(other);
            pair.cluster.wake(other, AWAKE_MS).expect("a wake");
            pair.run(RETENTION_MS);
            assert_eq!(
                [active, other].map(|it| pair.read(it, data_type)),
                [&expected; 2].map(Value::clone),
                "{retentions}"
            );
        }
    }
}

#[test]
fn replica_that_wakes_last_keeps_the_writes_that_only_it_has() {
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    pair.write(active, "orset", &[json!({"add": ["shared"]})]);
    pair.cluster.freeze(other);
    pair.write(active, "orset", &[json!({"add": ["latest"]})]);
    pair.cluster.freeze(active);
    for node in [other, active] {
        pair.run(2 * RETENTION_MS);
        pair.cluster.wake(node, AWAKE_MS).expect("a wake");
    }
    pair.run(20_000);
    assert_eq!([active, other].map(|it| pair.read(it, "orset")), [0; 2].map(|_| json!(["latest", "shared"])));
}

#[test]
fn deletion_from_a_long_outage_leaves_later_increments_alone() {
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    pair.write(active, "pncounter", &[json!({"increment": 1})]);
    pair.run(2_000);
    // This total has the newer writer, so it will anchor the sum.
    pair.write(other, "pncounter", &[json!({"increment": 2})]);
    pair.cluster.disconnect(other);
    pair.write(other, "pncounter", &[json!({"delete": true})]);
    pair.write(active, "pncounter", &[json!({"increment": 500})]);
    pair.run(4 * RETENTION_MS);
    pair.cluster.reconnect(other);
    pair.run(RETENTION_MS);
    for value in [active, other].map(|it| pair.read(it, "pncounter")) {
        assert!(value.as_u64().is_some_and(|it| (500..=503).contains(&it)), "{value}");
    }
}

#[test]
fn overwrite_from_a_long_outage_leaves_a_value_if_its_replica_dies() {
    for lifetime_ms in (0..12_000).step_by(400) {
        let mut pair = Pair::new();
        let (active, other) = (pair.active, pair.other);
        pair.write(active, "lwwregister", &[json!({"set": "acknowledged"})]);
        pair.write(other, "gset", &[json!({"add": [1]})]);
        pair.write(other, "gset", &[json!({"delete": true})]);
        pair.cluster.disconnect(other);
        pair.write(other, "lwwregister", &[json!({"set": "late"})]);
        pair.run(5 * RETENTION_MS);
        pair.cluster.reconnect(other);
        pair.run(lifetime_ms);
        pair.cluster.kill(other);
        pair.run(5_000);
        assert_ne!(pair.read(active, "lwwregister"), Value::Null, "killed after {lifetime_ms} ms");
    }
}

#[test]
fn total_passed_on_during_a_long_outage_is_not_taken_for_deleted() {
    let mut pair = Pair::new();
    let (active, other, key) = (pair.active, pair.other, [("idempotency-key", "retried")]);
    // A replica that has an attempt only from a repair sends it again when it gets a retry.
    pair.cluster.plan.loss = 1_000;
    assert_eq!(pair.send(active, "gcounter", &[json!({"increment": 1})], &key), Value::Null);
    pair.cluster.plan.loss = 0;
    pair.run(5_000);
    pair.cluster.disconnect(other);
    assert_eq!(pair.send(other, "gcounter", &[json!({"increment": 1})], &key), Value::Null);
    pair.write(active, "gcounter", &[json!({"increment": 2})]);
    pair.run(RETENTION_MS);
    pair.cluster.reconnect(other);
    pair.run(20_000);
    assert_eq!([active, other].map(|it| pair.read(it, "gcounter")), [3, 3].map(Value::from));
}

#[test]
fn missed_replacement_of_a_zero_total_does_not_cancel_an_increment() {
    let mut pair = Pair::new();
    let (active, other, key) = (pair.active, pair.other, [("idempotency-key", "retried")]);
    pair.cluster.stall(other);
    assert_eq!(pair.send(active, "pncounter", &[json!({"increment": 4})], &key), Value::Null);
    pair.cluster.thaw(other).expect("a thaw");
    assert_eq!(pair.send(other, "pncounter", &[json!({"increment": 4})], &key), Value::Null);
    pair.run(2_000);
    // Either writer's copy may be the one that counts, so both totals pass through 0.
    for node in [active, other] {
        pair.write(node, "pncounter", &[json!({"decrement": 4})]);
        pair.cluster.plan.loss = 1_000;
        pair.write(node, "pncounter", &[json!({"increment": 3})]);
        pair.cluster.plan.loss = 0;
        pair.write(node, "pncounter", &[json!({"increment": 1})]);
        pair.run(10_000);
    }
    assert_eq!([active, other].map(|it| pair.read(it, "pncounter")), [4, 4].map(Value::from));
}

#[test]
fn deleted_ttl_does_not_meet_the_ttl_of_a_slower_clock() {
    let mut pair = Pair::new();
    let config = Config { name: Some("ahead".into()), ..pair.cluster.plan.config.clone() };
    let (active, other, ahead) = (pair.active, pair.other, pair.cluster.start(config, 1_500).expect("a start"));
    pair.cluster.wake(ahead, AWAKE_MS).expect("a wake");
    pair.run(2_000);
    let count = |by: u64, seconds: u64| [json!({"increment": by, "expires_in": seconds, "ttl_if_none": true})];
    pair.write(ahead, "gcounter", &count(1, 20));
    pair.cluster.disconnect(other);
    pair.write(other, "gcounter", &count(2, 20));
    pair.write(active, "gcounter", &[json!({"delete": true})]);
    pair.write(active, "gcounter", &count(500, 100));
    pair.cluster.reconnect(other);
    pair.run(60_000);
    for value in [active, other].map(|it| pair.read(it, "gcounter")) {
        assert!(value.as_u64() >= Some(500), "{value}");
    }
}

/// Returns writes that create an item with a TTL of `seconds`, a write that is concurrent with its
/// deletion, and the write of 500 that follows the deletion.
fn writes_around_a_deletion(seconds: u64) -> [(&'static str, Vec<Value>, Value, Value); 5] {
    let field = |by: u64| json!({"update": {"f": {"type": "gcounter", "increment": by}}});
    let with = |mut write: Value, seconds: u64, if_none: bool| {
        (write["expires_in"], write["ttl_if_none"]) = (seconds.into(), if_none.into());
        write
    };
    let (count, expire) = (|by: u64| json!({"increment": by}), || with(json!({"expire": true}), seconds, false));
    let limit = |by: u64, seconds: u64| with(count(by), seconds, true);
    [
        ("pncounter", vec![with(count(1), seconds, false)], count(2), count(500)),
        ("gcounter", vec![limit(1, seconds)], limit(2, seconds), limit(500, 5 * seconds)),
        ("map", vec![with(field(1), seconds, false)], field(2), field(500)),
        ("map", vec![field(1), expire()], field(2), field(500)),
        ("orset", vec![json!({"add": [1]}), expire()], json!({"add": [2]}), json!({"add": [500]})),
    ]
}

#[test]
fn deleted_ttl_does_not_return_with_a_concurrent_write() {
    for is_retried in [true, false] {
        for (data_type, first, concurrent, new) in writes_around_a_deletion(20) {
            let mut pair = Pair::new();
            let (active, other, key) = (pair.active, pair.other, [("idempotency-key", "retried")]);
            pair.write(active, data_type, &first);
            pair.cluster.disconnect(other);
            for node in [other].into_iter().chain(is_retried.then_some(active)) {
                assert_eq!(pair.send(node, data_type, std::slice::from_ref(&concurrent), &key), Value::Null);
            }
            pair.write(active, data_type, &[json!({"delete": true})]);
            pair.write(active, data_type, &[new]);
            pair.cluster.reconnect(other);
            pair.run(60_000);
            for value in [active, other].map(|it| pair.read(it, data_type).to_string()) {
                assert!(value.contains("50"), "{first:?}, retried: {is_retried}, reads {value}");
            }
        }
    }
}

#[test]
fn deleted_ttl_does_not_return_after_a_short_outage_with_many_ttl_changes() {
    let mut lost = Vec::new();
    for (data_type, first, concurrent, new) in writes_around_a_deletion(100) {
        let mut pair = Pair::new();
        let (active, other) = (pair.active, pair.other);
        pair.write(active, data_type, &first);
        pair.cluster.disconnect(other);
        pair.write(other, data_type, &[concurrent]);
        pair.change_many_ttls(other);
        pair.write(active, data_type, &[json!({"delete": true})]);
        pair.change_many_ttls(active);
        pair.write(active, data_type, &[new]);
        pair.cluster.reconnect(other);
        pair.run(120_000);
        let values = [active, other].map(|it| pair.read(it, data_type).to_string());
        lost.extend(values.into_iter().filter(|it| !it.contains("50")).map(|_| first[0].clone()));
    }
    assert!(lost.is_empty(), "{lost:#?}");
}

#[test]
fn deleted_ttl_does_not_return_after_all_replicas_that_saw_the_deletion_have_gone() {
    let mut lost = Vec::new();
    for absence in ["freeze", "outage", "restart"] {
        for (data_type, first, concurrent, new) in writes_around_a_deletion(400) {
            let mut pair = Pair::new();
            let (active, mut other) = (pair.active, pair.other);
            pair.write(active, data_type, &first);
            pair.cluster.disconnect(other);
            pair.write(other, data_type, &[concurrent]);
            let saved = pair.cluster.save_whole(other).expect("a save");
            match absence {
                "freeze" => pair.cluster.freeze(other),
                "restart" => pair.cluster.kill(other),
                _ => {}
            }
            pair.run(RETENTION_MS + 1_000);
            pair.write(active, data_type, &[json!({"delete": true})]);
            pair.write(active, data_type, &[new]);
            let successor = join(&mut pair.cluster, "successor", false);
            pair.run(3_000);
            pair.cluster.kill(active);

            if absence == "restart" {
                other = pair.restart(&saved);
            } else {
                pair.cluster.reconnect(other);
                pair.cluster.wake(other, AWAKE_MS).expect("a wake");
            }
            pair.run(300_000);
            let values = [successor, other].map(|it| pair.read(it, data_type).to_string());
            lost.extend(values.into_iter().filter(|it| !it.contains("50")).map(|_| format!("{absence}: {}", first[0])));
        }
    }
    assert!(lost.is_empty(), "{lost:#?}");
}

#[test]
fn deletion_ends_the_ttl_of_a_key_whose_values_are_in_transit() {
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    pair.cluster.plan.loss = 1_000;
    pair.write(other, "orset", &[json!({"add": [1]})]);
    pair.cluster.plan.loss = 0;
    pair.write(other, "orset", &[json!({"add": [2]}), json!({"expire": true, "expires_in": 20})]);
    pair.cluster.disconnect(other);
    assert_eq!(pair.read(active, "orset"), json!([2]));
    pair.write(active, "orset", &[json!({"delete": true})]);
    pair.write(active, "orset", &[json!({"add": [500]})]);
    pair.cluster.reconnect(other);
    pair.run(15_000);
    assert_eq!([active, other].map(|it| pair.read(it, "orset")), [0; 2].map(|_| json!([1, 500])));
    pair.run(45_000);
    assert_eq!([active, other].map(|it| pair.read(it, "orset")), [0; 2].map(|_| json!([500])));
}

#[test]
fn deleted_ttl_does_not_meet_a_later_one_that_was_deleted_too() {
    let mut pair = Pair::new();
    let (active, other, third) = (pair.active, pair.other, join(&mut pair.cluster, "third", false));
    pair.run(2_000);
    let count = |by: u64, seconds: u64| [json!({"increment": by, "expires_in": seconds, "ttl_if_none": true})];
    for (node, by, seconds) in [(other, 2, 20), (third, 500, 100)] {
        pair.write(active, "gcounter", &count(1, seconds));
        pair.cluster.disconnect(node);
        pair.write(node, "gcounter", &count(by, seconds));
        pair.write(active, "gcounter", &[json!({"delete": true})]);
    }
    for node in [third, other] {
        pair.cluster.reconnect(node);
        pair.run(3_000);
    }
    pair.run(54_000);
    for value in [active, other, third].map(|it| pair.read(it, "gcounter")) {
        assert!(value.as_u64() >= Some(500), "{value}");
    }
}

#[test]
fn value_that_overtakes_a_deletion_does_not_get_the_old_ttl() {
    let field = |by: u64| json!({"update": {"f": {"type": "gcounter", "increment": by}}});
    let expire = |target: Value| json!({"expire": target, "expires_in": 20});
    for (data_type, old, expire, new) in [
        ("orset", json!({"add": [1]}), expire(json!(true)), json!({"add": [500]})),
        ("mvregister", json!({"set": 1}), expire(json!(true)), json!({"set": 500})),
        ("map", field(1), expire(json!(true)), field(500)),
        ("map", field(1), expire(json!(["f"])), field(500)),
    ] {
        let mut pair = Pair::new();
        let (active, other) = (pair.active, pair.other);
        pair.write(active, data_type, &[old]);
        pair.cluster.disconnect(active);
        pair.write(active, data_type, &[json!({"delete": true})]);
        pair.write(other, data_type, std::slice::from_ref(&expire));
        // The deletion's frame now waits seconds for its next retry.
        pair.run(4_000);
        pair.cluster.reconnect(active);
        pair.write(active, data_type, &[new]);
        pair.run(60_000);
        for value in [active, other].map(|it| pair.read(it, data_type).to_string()) {
            assert!(value.contains("500"), "{data_type} with {expire} reads {value}");
        }
    }
}

#[test]
fn captured_item_keeps_the_ttl_of_its_key_unless_the_others_are_removed() {
    for (is_removed, own_ttl) in [(false, None), (true, None), (false, Some(10))] {
        let mut pair = Pair::new();
        let (active, other) = (pair.active, pair.other);
        pair.cluster.disconnect(other);
        let first = own_ttl.map_or(json!({"add": [1]}), |seconds| json!({"add": [1], "expires_in": seconds}));
        pair.write(active, "orset", &[first, json!({"expire": true, "expires_in": 50})]);
        pair.write(other, "orset", &[json!({"add": [2]})]);
        pair.cluster.reconnect(other);
        pair.run(3_000);
        if is_removed {
            pair.write(other, "orset", &[json!({"remove": [1]})]);
        }
        pair.run(40_000);
        let is_alone = is_removed || own_ttl.is_some();
        assert_eq!(pair.read(active, "orset"), if is_alone { json!([2]) } else { json!([1, 2]) });
        pair.run(10_000);
        let expected = if is_alone { json!([2]) } else { Value::Null };
        assert_eq!(pair.read_both("orset"), [expected.clone(), expected], "{is_removed} {own_ttl:?}");
    }
}

#[test]
fn unacknowledged_write_in_an_old_checkpoint_removes_nothing() {
    for retentions in [1, 2, 3, 4, 6] {
        for data_type in ["pncounter", "lwwregister"] {
            let mut pair = Pair::new();
            let (active, other, is_counter) = (pair.active, pair.other, data_type == "pncounter");
            pair.write(active, data_type, &[if is_counter { json!({"increment": 1}) } else { json!({"set": 1}) }]);
            pair.run(2_000);
            // This total has the newer writer, so it will anchor the sum.
            pair.write(other, "pncounter", &[json!({"increment": if is_counter { 2 } else { 1 }})]);
            if !is_counter {
                pair.write(other, "pncounter", &[json!({"delete": true})]);
            }
            pair.cluster.disconnect(other);
            pair.write(other, data_type, &[if is_counter { json!({"delete": true}) } else { json!({"set": 2}) }]);
            let saved = pair.cluster.save_whole(other).expect("a save");
            pair.cluster.kill(other);
            pair.write(active, "pncounter", &[json!({"increment": 500})]);
            pair.run(retentions * RETENTION_MS);

            let restarted = pair.restart(&saved);
            pair.run(20_000);
            let [first, second] = [active, restarted].map(|it| pair.read(it, data_type).as_u64());
            let least = Some(if is_counter { 500 } else { 1 });
            assert!(first == second && first >= least, "{data_type} after {retentions}: {first:?}, {second:?}");
        }
    }
}

/// Makes writes that reach `other` only through a repair, while a third replica is frozen. Then
/// sends `last` to `other`, kills both holders, and returns the value at the third replica.
fn value_after_both_holders_die(data_type: &str, unconfirmed: &[(Value, &str)], last: (Value, Option<&str>)) -> Value {
    let mut pair = Pair::new();
    let (active, other, survivor) = (pair.active, pair.other, join(&mut pair.cluster, "survivor", false));
    pair.run(2_000);
    pair.cluster.suspend(survivor).expect("a suspension");
    pair.cluster.freeze(survivor);
    pair.cluster.plan.loss = 1_000;
    for (operation, key) in unconfirmed {
        let operations = std::slice::from_ref(operation);
        assert_eq!(pair.send(active, data_type, operations, &[("idempotency-key", key)]), Value::Null);
    }
    pair.cluster.plan.loss = 0;
    pair.run(5_000);
    assert_eq!(pair.read(other, data_type), pair.read(active, data_type));
    pair.cluster.kill(active);
    let key = last.1.map(|key| ("idempotency-key", key));
    assert_eq!(pair.send(other, data_type, &[last.0], key.as_slice()), Value::Null);
    pair.cluster.kill(other);
    pair.cluster.thaw(survivor).expect("a thaw");
    pair.run(2_000);
    pair.read(survivor, data_type)
}

#[test]
fn retry_passes_on_the_value_that_replaced_its_own() {
    let field = |value| json!({"update": {"f": {"type": "lwwregister", "set": value}}});
    for (data_type, first, second, expected) in [
        ("mvregister", json!({"set": 1, "expires_in": 60}), json!({"set": 2}), json!([2])),
        ("orset", json!({"add": [1, 2]}), json!({"add": [2]}), json!([1, 2])),
        ("map", field(1), field(2), json!({"f": {"lwwregister": 2}})),
    ] {
        let unconfirmed = [(first.clone(), "first"), (second, "second")];
        assert_eq!(value_after_both_holders_die(data_type, &unconfirmed, (first, Some("first"))), expected);
    }
}

#[test]
fn write_that_changes_nothing_passes_on_the_value_that_it_found() {
    for (data_type, first, second, expected) in [
        ("gset", json!({"add": [1]}), json!({"add": [1]}), json!([1])),
        ("maxregister", json!({"set": 5}), json!({"set": 3}), json!(5)),
        ("ivar", json!({"set": 1}), json!({"set": 1}), json!(1)),
    ] {
        for key in [None, Some("second")] {
            let value = value_after_both_holders_die(data_type, &[(first.clone(), "first")], (second.clone(), key));
            assert_eq!(value, expected, "{data_type}, key {key:?}");
        }
    }
}
