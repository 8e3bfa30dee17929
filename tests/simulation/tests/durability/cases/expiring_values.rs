//! A value that was written with a TTL expires, whatever it races with.

use dayfly_simulation::generate::pick;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::rng::SimRng;
use serde_json::{Value, json};

use super::{Pair, batch};
use crate::join;

fn hit(by: u64, seconds: u64) -> [Value; 1] {
    [json!({"increment": by, "expires_in": seconds, "ttl_if_none": true})]
}

impl Pair {
    fn send_without_waiting(&mut self, node: SimNodeId, operation: Value) {
        assert_eq!(self.cluster.query(node, &batch("pncounter", &[operation], &[])).expect("a call").status, 200);
    }

    /// Deletes the key at a third replica that has the write `later`, but not `first`. Returns that
    /// replica.
    fn delete_only_the_deadline(&mut self, data_type: &str, first: &[Value], later: Value) -> SimNodeId {
        let (active, other) = (self.active, self.other);
        let deleter = join(&mut self.cluster, "deleter", false);
        self.run(5_000);
        self.cluster.plan.loss = 1_000;
        self.write(active, data_type, first);
        let saved = self.cluster.save_whole(active).expect("a save");
        saved.iter().for_each(|part| self.cluster.load(other, part).expect("a load"));
        let frames = self.last_write(if data_type == "orset" { active } else { other }, data_type, later);
        self.cluster.receive(deleter, &frames).expect("a call");
        self.write(deleter, data_type, &[json!({"delete": true})]);
        self.cluster.plan.loss = 0;
        for node in [active, other] {
            self.cluster.wake(node, crate::AWAKE_MS).expect("a wake");
        }
        deleter
    }

    /// Delivers the write `concurrent` after the key was deleted and `new` was written.
    fn race_with_deletion(&mut self, data_type: &str, [first, concurrent, new]: [Value; 3]) {
        let (active, other) = (self.active, self.other);
        self.write(active, data_type, &[first]);
        self.cluster.disconnect(other);
        self.write(other, data_type, &[concurrent]);
        self.write(active, data_type, &[json!({"delete": true})]);
        self.write(active, data_type, &[new]);
        self.cluster.reconnect(other);
        self.run(10_000);
    }
}

#[test]
fn windows_from_an_outage_do_not_add_up() {
    let mut pair = Pair::new();
    let nodes = [pair.active, pair.other];
    pair.cluster.disconnect(pair.other);
    for round in 0..60 {
        if round == 40 {
            pair.cluster.reconnect(pair.other);
        }
        // The replicas' windows are out of phase, so each overlaps two of the other's.
        pair.write(nodes[usize::from(round > 2 && round % 2 == 1)], "pncounter", &hit(1, 7));
        for count in pair.read_both("pncounter") {
            assert!(count.as_u64().is_some_and(|it| it <= 7) || count.is_null(), "{count} in round {round}");
        }
        pair.run(900);
    }
}

#[test]
fn concurrent_windows_expire_separately_unless_a_ttl_replaces_both() {
    for is_renewed in [false, true] {
        let mut pair = Pair::new();
        let (active, other) = (pair.active, pair.other);
        pair.cluster.disconnect(other);
        pair.write(active, "gcounter", &hit(1, 40));
        pair.run(20_000);
        pair.write(other, "gcounter", &hit(10, 40));
        pair.cluster.reconnect(other);
        pair.run(10_000);
        pair.write(other, "gcounter", &hit(100, 40));
        if is_renewed {
            pair.write(active, "gcounter", &[json!({"expire": true, "expires_in": 100})]);
        }
        pair.run(15_000);
        assert_eq!(pair.read_both("gcounter"), [if is_renewed { 111 } else { 110 }; 2]);
        pair.run(60_000);
        assert_eq!(pair.read_both("gcounter")[0], if is_renewed { json!(111) } else { Value::Null });
    }
}

#[test]
fn write_that_races_with_a_deletion_keeps_its_deadline() {
    for (data_type, operation, before, after) in
        [("gcounter", "increment", json!(502), json!(500)), ("mvregister", "set", json!([2, 500]), json!([500]))]
    {
        let mut pair = Pair::new();
        let with_ttl = |value| json!({operation: value, "expires_in": 40, "ttl_if_none": true});
        pair.race_with_deletion(data_type, [with_ttl(1), with_ttl(2), json!({operation: 500})]);
        assert_eq!(pair.read_both(data_type), [before.clone(), before]);
        pair.run(35_000);
        assert_eq!(pair.read_both(data_type), [after.clone(), after.clone()]);
        pair.run(90_000);
        assert_eq!(pair.read_both(data_type), [after.clone(), after]);
        assert!(!pair.cluster.node(pair.active).instance.store().expect("the core runs natively").has_ttls());
    }
}

#[test]
fn write_that_races_with_a_deletion_follows_a_later_ttl() {
    for (seconds, at_last) in [(json!(100), Value::Null), (Value::Null, json!(503))] {
        let (mut pair, [first]) = (Pair::new(), hit(2, 40));
        pair.race_with_deletion("gcounter", [first.clone(), first, json!({"increment": 500})]);
        pair.write(pair.active, "gcounter", &[json!({"increment": 1, "expires_in": seconds})]);
        pair.run(90_000);
        assert_eq!(pair.read_both("gcounter"), [503, 503]);
        pair.run(60_000);
        assert_eq!(pair.read_both("gcounter"), [at_last.clone(), at_last]);
    }
}

#[test]
fn window_that_returns_after_its_deletion_and_its_deadline_stays_expired() {
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    pair.write(active, "pncounter", &hit(1, 4));
    pair.cluster.disconnect(other);
    pair.write(other, "pncounter", &hit(2, 4));
    pair.write(active, "pncounter", &[json!({"delete": true})]);
    pair.write(active, "pncounter", &hit(500, 2));
    pair.run(5_000);
    pair.cluster.reconnect(other);
    pair.run(10_000);
    assert_eq!(pair.read_both("pncounter"), [Value::Null, Value::Null]);
}

#[test]
fn of_two_windows_that_survive_a_deletion_the_newer_is_continued() {
    for data_type in ["gcounter", "bcounter"] {
        let mut pair = Pair::new();
        let (active, other) = (pair.active, pair.other);
        let third = join(&mut pair.cluster, "third", false);
        pair.run(5_000);
        pair.cluster.disconnect(third);
        pair.write(third, data_type, &hit(1, 60));
        pair.run(1_000);
        pair.write(active, data_type, &hit(2, 200));
        pair.cluster.disconnect(other);
        pair.write(other, data_type, &hit(10, 200));
        pair.write(active, data_type, &[json!({"delete": true})]);

        pair.cluster.reconnect(third);
        pair.run(10_000);
        pair.cluster.disconnect(third);
        pair.write(third, data_type, &hit(100, 60));
        pair.write(active, data_type, &[json!({"delete": true})]);

        pair.cluster.reconnect(other);
        pair.cluster.reconnect(third);
        pair.run(10_000);
        pair.write(active, data_type, &hit(1_000, 60));
        assert_eq!(pair.read_both(data_type), [1_110; 2], "{data_type}");
        pair.run(60_000);
        assert_eq!(pair.read_both(data_type), [1_010; 2], "{data_type}");
    }
}

/// Programs that are ported from Redis call `expire` only if the increment has returned 1.
#[test]
fn counter_resets_if_the_first_caller_sets_its_ttl() {
    const TTL_MS: u64 = 3_000;
    for seed in 0..50 {
        let (mut pair, mut rng) = (Pair::new(), SimRng::new(seed, "first caller"));
        pair.cluster.plan.latency_ms = 1..pick(&mut rng, &[4, 60, 400]);
        let nodes = [pair.active, pair.other, join(&mut pair.cluster, "third", false)];
        pair.run(5_000);
        for _ in 0..3 {
            for _ in 0..8 {
                let node = pick(&mut rng, &nodes);
                pair.send_without_waiting(node, json!({"increment": 1}));
                if pair.read(node, "pncounter") == 1 {
                    pair.run(rng.below(20));
                    pair.send_without_waiting(node, json!({"expire": true, "expires_in": TTL_MS / 1_000}));
                }
                pair.run(pick(&mut rng, &[0, 0, 2, 50]));
            }
            pair.run(TTL_MS + pick(&mut rng, &[0, 30_000]));
            assert!(nodes.iter().all(|node| pair.read(*node, "pncounter").is_null()), "seed {seed}");
        }
    }
}

/// Returns a write with a TTL of 40 s, and a later request that replaces its expiry entry.
fn replaced_deadlines() -> [(&'static str, Vec<Value>, Value); 4] {
    let expire = || json!({"expire": true, "expires_in": 40});
    [
        ("gcounter", hit(1, 40).into(), hit(2, 40)[0].clone()),
        ("pncounter", vec![json!({"increment": 1, "expires_in": 40})], json!({"increment": 2})),
        ("lwwregister", vec![json!({"set": 1, "expires_in": 40})], expire()),
        ("orset", vec![json!({"add": [1]}), expire()], json!({"add": [2]})),
    ]
}

#[test]
fn value_expires_although_a_deletion_had_only_its_deadline() {
    for (data_type, first, later) in replaced_deadlines() {
        let mut pair = Pair::new();
        let (active, other) = (pair.active, pair.other);
        let deleter = pair.delete_only_the_deadline(data_type, &first, later);
        pair.run(30_000);
        assert_ne!(pair.read(deleter, data_type), Value::Null, "{data_type}");
        pair.run(12_000);
        assert_eq!(
            [active, other, deleter].map(|it| pair.read(it, data_type)),
            [const { Value::Null }; 3],
            "{data_type}"
        );
    }
}

#[test]
fn window_that_survives_a_deletion_is_not_extended_by_the_next_hit() {
    let mut pair = Pair::new();
    pair.delete_only_the_deadline("gcounter", &hit(1, 40), hit(10, 40)[0].clone());
    pair.run(20_000);
    pair.write(pair.active, "gcounter", &hit(100, 40));
    assert_eq!(pair.read_both("gcounter"), [101, 101]);
    pair.run(25_000);
    assert_eq!(pair.read_both("gcounter"), [Value::Null, Value::Null]);
}

#[test]
fn value_expires_although_a_replica_that_missed_its_ttl_keeps_writing() {
    for (data_type, expected) in [("gcounter", json!(1_000)), ("orset", json!([1_000]))] {
        let write = |number: u64, seconds: Option<u64>| match (data_type, seconds) {
            ("orset", None) => vec![json!({"add": [number]})],
            ("orset", _) => vec![json!({"add": [number]}), json!({"expire": true, "expires_in": seconds})],
            (_, None) => vec![json!({"increment": number})],
            (_, _) => vec![json!({"increment": number, "expires_in": seconds})],
        };
        let mut pair = Pair::new();
        let (active, other) = (pair.active, pair.other);
        pair.write(active, data_type, &write(1, Some(1)));
        pair.run(2_000);
        pair.write(other, data_type, &write(10, None));
        pair.cluster.disconnect(other);
        pair.write(active, data_type, &write(100, Some(2)));
        pair.run(3_000);
        pair.write(other, data_type, &write(1_000, None));
        pair.cluster.reconnect(other);
        for ms in [6_000, 90_000] {
            pair.run(ms);
            assert_eq!(pair.read_both(data_type), [expected.clone(), expected.clone()]);
        }
    }
}

#[test]
fn folding_does_not_mix_a_surviving_total_with_newer_increments() {
    let field = |by: u64| json!({"update": {"f": {"type": "gcounter", "increment": by}}});
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    pair.write(active, "map", &[field(1), json!({"expire": true, "expires_in": 1_000})]);
    pair.cluster.plan.loss = 1_000;
    pair.write(other, "map", &[field(2)]);
    pair.write(active, "map", &[json!({"delete": true})]);
    pair.write(active, "map", &[field(500)]);
    pair.cluster.plan.loss = 0;
    for (ms, count) in [(900_000, 502), (200_000, 500)] {
        pair.run(ms);
        assert_eq!(pair.read(active, "map"), json!({"f": {"gcounter": count}}));
    }
}

#[test]
fn windows_of_a_bounded_counter_expire_separately_and_return_no_spent_unit() {
    for (spent, rest) in [(0, 10), (11, 0)] {
        let mut pair = Pair::new();
        let (active, other) = (pair.active, pair.other);
        pair.cluster.disconnect(other);
        pair.write(active, "bcounter", &hit(1, 40));
        pair.run(20_000);
        pair.write(other, "bcounter", &hit(10, 40));
        pair.cluster.reconnect(other);
        pair.run(10_000);
        assert_eq!(pair.retry("bcounter", json!({"decrement": spent}), "required").0, 200);
        pair.run(15_000);
        assert_eq!(pair.read_both("bcounter"), [rest; 2]);
    }
}
