//! A counter is deleted while its writer adds to it, and neither replica learns of the other's
//! write.

use dayfly_simulation::node::SimNodeId;
use serde_json::{Value, json};

use super::{Pair, batch};
use crate::join;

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
            pair.run(1_000);
            assert_eq!(pair.read(third, data_type), expected, "{first}, deletion first: {is_deletion_first}");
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
