//! A replica must not act as if it had the whole database while the peers that do are away.

use serde_json::{Value, json};

use super::{Pair, RETENTION_MS};
use crate::{AWAKE_MS, join};

#[test]
fn outage_does_not_end_a_search_that_only_a_new_replica_has_responded_to() {
    // The search has no open request between the response and the end of its first wait.
    for connected_ms in (0..1_000).step_by(100) {
        let mut pair = Pair::new();
        let (active, other) = (pair.active, pair.other);
        pair.write(active, "gset", &[json!({"add": [1]})]);
        [active, other].into_iter().for_each(|node| pair.cluster.freeze(node));
        let [cut_off, peer] = ["cut-off", "peer"].map(|name| join(&mut pair.cluster, name, false));
        pair.run(connected_ms);
        pair.cluster.disconnect(cut_off);
        pair.cluster.kill(peer);
        pair.run(30_000);
        assert!(!pair.cluster.node(cut_off).serve_anyone, "complete after {connected_ms} ms with the broker");
        pair.cluster.wake(active, AWAKE_MS).expect("a wake");
        pair.cluster.reconnect(cut_off);
        pair.run(10_000);
        assert_eq!(pair.read(cut_off, "gset"), json!([1]));
    }
}

#[test]
fn replica_does_not_fold_alone_after_a_freeze_just_beyond_the_retention() {
    let mut pair = Pair::new();
    let (active, other, third) = (pair.active, pair.other, join(&mut pair.cluster, "third", false));
    pair.write(active, "pncounter", &[json!({"increment": 1})]);
    pair.run(2_000);
    pair.write(third, "pncounter", &[json!({"increment": 2})]);
    pair.cluster.freeze(other);
    // A sum without this increment would drop the older writer's total.
    pair.write(active, "pncounter", &[json!({"increment": 4})]);
    [active, third].into_iter().for_each(|node| pair.cluster.freeze(node));
    pair.run(RETENTION_MS + 200);
    pair.cluster.wake(other, AWAKE_MS).expect("a wake");
    pair.run(4 * RETENTION_MS);
    pair.cluster.wake(active, AWAKE_MS).expect("a wake");
    pair.run(20_000);
    assert_eq!(pair.read_both("pncounter"), [7, 7]);
}

/// Its total may be a retry whose first attempt is in a sum that the replica lacks.
#[test]
fn deletion_of_a_counter_with_an_idempotency_key_waits_for_the_bootstrap() {
    let mut pair = Pair::new();
    let (increment, delete) = ([json!({"increment": 1})], [json!({"delete": true})]);
    let key = |key| [("idempotency-key", key), ("dayfly-broker", "optional")];
    assert_eq!(pair.send(pair.active, "gcounter", &increment, &key("increment")), Value::Null);
    pair.cluster.plan.loss = 1_000;
    let starting = join(&mut pair.cluster, "starting", false);
    assert_eq!(pair.send(starting, "gcounter", &increment, &key("increment")), Value::Null);
    assert_eq!(pair.send(starting, "gcounter", &delete, &key("delete")), "not_yet");
    pair.cluster.plan.loss = 0;
    pair.run(5_000);
    assert_eq!(pair.send(starting, "gcounter", &delete, &key("delete")), Value::Null);
    assert_eq!(pair.read_both("gcounter"), [Value::Null, Value::Null]);
}

#[test]
fn ttl_that_depends_on_the_stored_one_waits_for_the_bootstrap() {
    for operation in [json!({"expire": true}), json!({"increment": 1, "ttl_if_none": true})] {
        let (mut pair, mut operations) = (Pair::new(), [operation]);
        operations[0]["expires_in"] = json!(60);
        pair.write(pair.active, "gcounter", &[json!({"increment": 1})]);
        let starting = join(&mut pair.cluster, "starting", false);
        assert_eq!(pair.send(starting, "gcounter", &operations, &[]), "not_yet");
        pair.run(2_000);
        pair.write(starting, "gcounter", &operations);
        pair.run(61_000);
        assert_eq!(pair.read_both("gcounter"), [Value::Null, Value::Null]);
    }
}
