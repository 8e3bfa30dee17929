//! A counter is deleted while its writer adds to it, and neither replica learns of the other's
//! write.

use dayfly_core::cell::DataType;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::types::KeyAction;
use serde_json::{Value, json};

use super::{Pair, batch};
use crate::{cluster, join, operate};

/// Returns the frames of a write at `node`, which dies before the broker delivers anything.
fn write_and_die(pair: &mut Pair, node: SimNodeId, data_type: &str, operation: Value) -> Vec<Vec<u8>> {
    let request = batch(data_type, &[operation], &[]);
    let frames = pair.cluster.with_core(node, |replica, turn| {
        let response = replica.invoke(&request, turn);
        assert_eq!(response.status, 200);
        [response.effects.frames, replica.send_burst(turn).frames].concat()
    });
    pair.cluster.kill(node);
    frames.expect("a call").into_iter().map(|frame| frame.body).collect()
}

#[test]
fn third_replica_subtracts_the_deleted_amount() {
    let in_map = |amount: u64| json!({"update": {"n": {"type": "pncounter", "increment": amount}}});
    for (data_type, first, second, deletion, expected) in [
        ("gcounter", json!({"increment": 10}), json!({"increment": 1}), json!({"delete": true}), json!(1)),
        ("pncounter", json!({"increment": 10}), json!({"decrement": 1}), json!({"delete": true}), json!(-1)),
        (
            "gcounter",
            json!({"increment": 10, "expires_in": 900}),
            json!({"increment": 1}),
            json!({"delete": true}),
            json!(1),
        ),
        ("map", in_map(10), in_map(1), json!({"remove": ["n"]}), json!({"n": {"pncounter": 1}})),
    ] {
        for is_deletion_first in [false, true] {
            let mut pair = Pair::new();
            let (writer, deleter, third) = (pair.active, pair.other, join(&mut pair.cluster, "third", false));
            pair.run(2_000);
            pair.write(writer, data_type, std::slice::from_ref(&first));
            let mut writes = [
                write_and_die(&mut pair, writer, data_type, second.clone()),
                write_and_die(&mut pair, deleter, data_type, deletion.clone()),
            ];
            writes.rotate_left(is_deletion_first.into());
            writes.iter().for_each(|frames| pair.cluster.receive(third, frames).expect("a call"));
            // The first read must not have to wait for the correction.
            for _ in 0..2 {
                assert_eq!(pair.read(third, data_type), expected, "{first}, deletion first: {is_deletion_first}");
                pair.run(1_000);
            }
        }
    }
}

#[test]
fn replica_that_starts_after_the_deletion_subtracts_the_amount() {
    let mut pair = Pair::new();
    let (writer, deleter) = (pair.active, pair.other);
    pair.write(writer, "gcounter", &[json!({"increment": 10})]);
    pair.cluster.freeze(writer);
    pair.write(deleter, "gcounter", &[json!({"delete": true})]);
    pair.run(15_000);
    let successor = join(&mut pair.cluster, "successor", false);
    pair.run(2_000);
    pair.cluster.kill(deleter);
    let increment = write_and_die(&mut pair, writer, "gcounter", json!({"increment": 1}));
    pair.cluster.receive(successor, &increment).expect("a call");
    pair.run(1_000);
    assert_eq!(pair.read(successor, "gcounter"), 1);
}

#[test]
fn extension_that_arrives_after_the_collection_does_not_restore_the_deleted_amount() {
    let mut pair = Pair::new();
    let (deleter, writer) = (pair.active, pair.other);
    pair.write(writer, "gcounter", &[json!({"increment": 10, "expires_in": 30})]);
    pair.cluster.query(writer, &batch("gcounter", &[json!({"increment": 1})], &[])).expect("a call");
    pair.write(deleter, "gcounter", &[json!({"delete": true})]);
    pair.run(1_000);
    assert_eq!(pair.read_both("gcounter"), [1, 1]);

    pair.cluster.disconnect(writer);
    pair.write(writer, "gcounter", &[json!({"increment": 2, "expires_in": 900})]);
    pair.run(90_000);
    assert_eq!(pair.read(deleter, "gcounter"), Value::Null);
    pair.cluster.reconnect(writer);
    pair.run(60_000);
    assert_eq!(pair.read_both("gcounter"), [3, 3]);
}

#[test]
fn write_at_a_third_replica_follows_the_subtraction() {
    for (action, expected) in [(KeyAction::Count(2), json!(3)), (KeyAction::Delete, Value::Null)] {
        let mut cluster = cluster(SimPlan::fault_free());
        let [writer, deleter, third] = ["a", "b", "c"].map(|name| join(&mut cluster, name, name == "a"));
        cluster.run_for(2_000).expect("a run");
        let write = |cluster: &mut SimCluster<'_>, node, action| {
            let response = operate(cluster, node, "k", DataType::GCounter, action);
            cluster.run_for(100).expect("a run");
            response
        };
        write(&mut cluster, writer, KeyAction::Count(10));
        cluster.disconnect(deleter);
        write(&mut cluster, writer, KeyAction::Count(1));
        cluster.freeze(writer);
        cluster.reconnect(deleter);
        write(&mut cluster, deleter, KeyAction::Delete);
        assert_eq!(cluster.oracle.as_ref().map(|oracle| oracle.baselines), Some(0), "the wait is not over");
        let response = write(&mut cluster, third, action);
        assert_eq!(serde_json::from_slice::<Value>(&response.body).unwrap_or_default()["value"], expected);
    }
}
