//! A counter is deleted while its writer adds to it, and neither replica learns of the other's
//! write.

use dayfly_core::cell::DataType;
use dayfly_core::payload::deleted_totals;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::types::KeyAction;
use serde_json::{Map, Value, json};

use super::{Pair, RETENTION_MS, batch};
use crate::{cluster, join, operate};

/// Returns the frames of a write at `node`, which the broker does not deliver.
pub(super) fn frames_of(pair: &mut Pair, node: SimNodeId, data_type: &str, operation: Value) -> Vec<Vec<u8>> {
    let request = batch(data_type, &[operation], &[]);
    let frames = pair.cluster.with_core(node, |replica, turn| {
        let response = replica.invoke(&request, turn);
        assert_eq!(response.status, 200);
        [response.effects.frames, replica.send_burst(turn).frames].concat()
    });
    frames.expect("a call").into_iter().map(|frame| frame.body).collect()
}

pub(super) fn write_and_die(pair: &mut Pair, node: SimNodeId, data_type: &str, operation: Value) -> Vec<Vec<u8>> {
    let frames = frames_of(pair, node, data_type, operation);
    pair.cluster.kill(node);
    frames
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

#[test]
fn subtraction_waits_for_a_missing_write_of_the_same_writer() {
    let mut pair = Pair::new();
    let (writer, deleter) = (pair.active, pair.other);
    pair.write(writer, "gcounter", &[json!({"increment": 10})]);
    let missing = frames_of(&mut pair, writer, "gset", json!({"add": [1]}));
    let increment = write_and_die(&mut pair, writer, "gcounter", json!({"increment": 1}));
    pair.write(deleter, "gcounter", &[json!({"delete": true})]);
    pair.cluster.receive(deleter, &increment).expect("a call");
    pair.run(60_000);
    pair.cluster.receive(deleter, &missing).expect("a call");
    assert_eq!(pair.read(deleter, "gcounter"), 1);
}

#[test]
fn old_deletion_is_not_subtracted_after_the_restart_marker_has_expired() {
    let mut pair = Pair::new();
    let (deleter, writer) = (pair.active, pair.other);
    pair.write(writer, "gcounter", &[json!({"increment": 1})]);
    pair.write(deleter, "gcounter", &[json!({"delete": true})]);
    pair.write(writer, "gcounter", &[json!({"increment": 10})]);
    pair.cluster.disconnect(writer);
    pair.write(writer, "gcounter", &[json!({"increment": 100})]);
    pair.write(deleter, "gcounter", &[json!({"expire": true, "expires_in": 1})]);
    pair.run(50_000);
    pair.cluster.reconnect(writer);
    pair.run(30_000);
    let (before, successor) = (pair.read(deleter, "gcounter"), join(&mut pair.cluster, "successor", false));
    pair.run(2_000);
    assert_eq!([before, pair.read(successor, "gcounter")], [110, 110]);
}

/// Creates 1,000 counters, in the nested map `name`.
fn create_counters(pair: &mut Pair, writer: SimNodeId, name: &str) {
    for part in 0..5 {
        let field = |it| (format!("{part} {it}"), json!({"type": "gcounter", "increment": 1}));
        let fields: Map<_, _> = (0..200).map(field).collect();
        pair.write(writer, "map", &[json!({"update": {name: {"type": "map", "update": fields}}})]);
    }
}

fn churn(pair: &mut Pair, writer: SimNodeId, deleter: SimNodeId, name: &str) {
    create_counters(pair, writer, name);
    pair.write(deleter, "map", &[json!({"delete": true})]);
}

fn record_bytes(pair: &mut Pair, node: SimNodeId) -> usize {
    pair.cluster.with_core(node, |replica, _| replica.store().deleted_total_bytes()).expect("a call")
}

#[test]
fn increment_that_arrives_after_a_long_outage_does_not_restore_the_deleted_amount() {
    // Folding passes the writer after two retentions, and retires it after three unless it has
    // another value.
    for (half_retentions, has_other_value) in (1..=8).flat_map(|it| [(it, false), (it, true)]) {
        let mut pair = Pair::new();
        let (deleter, writer) = (pair.active, pair.other);
        pair.write(writer, "gcounter", &[json!({"increment": 10})]);
        if has_other_value {
            pair.write(writer, "gset", &[json!({"add": [1]})]);
        }
        pair.cluster.disconnect(writer);
        pair.write(writer, "gcounter", &[json!({"increment": 1})]);
        pair.write(deleter, "gcounter", &[json!({"delete": true})]);
        pair.run(1_000);
        let successor = join(&mut pair.cluster, "successor", false);
        pair.run(2_000);
        pair.cluster.kill(deleter);
        pair.active = successor;
        pair.run(half_retentions * RETENTION_MS / 2);
        pair.cluster.reconnect(writer);
        pair.run(60_000);
        assert_eq!(pair.read_both("gcounter"), [1, 1], "{half_retentions} halves, other value: {has_other_value}");
    }
}

#[test]
fn amount_outlasts_many_later_deletions_whose_records_are_released() {
    let mut pair = Pair::new();
    let (deleter, busy, writer) = (pair.active, pair.other, join(&mut pair.cluster, "writer", false));
    pair.run(2_000);
    pair.write(writer, "gcounter", &[json!({"increment": 10})]);
    let increment = write_and_die(&mut pair, writer, "gcounter", json!({"increment": 1}));
    pair.write(deleter, "gcounter", &[json!({"delete": true})]);
    for round in 0..100 {
        churn(&mut pair, busy, deleter, &round.to_string());
        assert!(record_bytes(&mut pair, deleter) < 256 << 10, "round {round}");
    }
    pair.cluster.receive(busy, &increment).expect("a call");
    assert_eq!(pair.read(busy, "gcounter"), 1);
}

#[test]
fn writer_keeps_the_record_of_a_deletion_that_it_has_raced_with() {
    let mut pair = Pair::new();
    let (deleter, writer) = (pair.active, pair.other);
    pair.write(writer, "gcounter", &[json!({"increment": 10})]);
    pair.cluster.query(writer, &batch("gcounter", &[json!({"increment": 1})], &[])).expect("a call");
    pair.write(deleter, "gcounter", &[json!({"delete": true})]);
    (0..4).for_each(|round| churn(&mut pair, writer, deleter, &round.to_string()));
    let has_record = pair.cluster.with_core(deleter, |replica, _| {
        let store = replica.store();
        let records = store.find(&deleted_totals::cell()).into_iter().flat_map(|found| store.entries(found));
        let mut totals = records.flat_map(|record| deleted_totals::parse(store.payload(record)));
        totals.any(|(_, deleted)| deleted.total == 10)
    });
    assert!(has_record.expect("a call"), "the subtraction may not have reached every replica");
    assert_eq!(pair.read_both("gcounter"), [1, 1]);
}

#[test]
fn records_of_a_dead_writer_fill_the_store_until_it_is_folded() {
    let mut pair = Pair::new();
    let (deleter, writer) = (pair.active, pair.other);
    pair.write(writer, "gset", &[json!({"add": ["keeps the writer from being retired"]})]);
    (0..60).for_each(|round| create_counters(&mut pair, writer, &round.to_string()));
    pair.cluster.kill(writer);
    let limited_bytes =
        |pair: &mut Pair| pair.cluster.with_core(deleter, |it, _| it.store().limited_bytes()).expect("a call");
    let before = limited_bytes(&mut pair);
    for round in 0..60 {
        pair.write(deleter, "map", &[json!({"remove": [round.to_string()]})]);
    }
    assert!((100_000..before / 4).contains(&limited_bytes(&mut pair)), "{} of {before}", limited_bytes(&mut pair));
    pair.run(3 * RETENTION_MS);
    assert!(limited_bytes(&mut pair) < 10_000);
}

#[test]
fn records_end_when_their_writer_is_retired() {
    let mut pair = Pair::new();
    let (deleter, writer) = (pair.active, pair.other);
    churn(&mut pair, writer, deleter, "counters");
    pair.cluster.kill(writer);
    assert!(record_bytes(&mut pair, deleter) > 0);
    pair.run(5 * RETENTION_MS);
    assert_eq!(record_bytes(&mut pair, deleter), 0);
}
