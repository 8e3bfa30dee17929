//! A deleted TTL stays deleted when no replica that saw the race is left.

use dayfly_core::config::Config;
use dayfly_simulation::node::SimNodeId;
use serde_json::{Value, json};

use super::{Pair, writes_around_a_deletion};
use crate::{AWAKE_MS, join, status};

impl Pair {
    /// Writes and suspends the replica. Returns the frames, for the caller to deliver.
    pub(super) fn last_write(&mut self, node: SimNodeId, data_type: &str, operation: Value) -> Vec<Vec<u8>> {
        let response = self.cluster.query(node, &super::batch(data_type, &[operation], &[])).expect("a call");
        assert_eq!(response.status, 200);
        let flushed = self.cluster.with_core(node, |replica, turn| replica.suspend(turn)).expect("a call");
        response.effects.frames.into_iter().chain(flushed.frames).map(|it| it.body).collect()
    }
}

#[test]
fn deleted_ttl_does_not_return_after_all_witnesses_have_died() {
    let mut lost = Vec::new();
    for meeting in ["frame", "write first", "deletion first"] {
        for (data_type, first, concurrent, new) in writes_around_a_deletion(40) {
            let mut pair = Pair::new();
            let (active, other) = (pair.active, pair.other);
            pair.write(active, data_type, &first);
            pair.cluster.stall(other);
            pair.write(active, data_type, &[json!({"delete": true})]);
            pair.write(active, data_type, &[new]);
            let deletion = pair.cluster.save_whole(active).expect("a save");
            pair.cluster.kill(active);

            // The stale replica writes and dies before it reads its inbox.
            let running = (meeting == "frame").then(|| pair.restart(&deletion));
            pair.run(8_000);
            pair.cluster.thaw(other).expect("a thaw");
            let frames = pair.last_write(other, data_type, concurrent);
            let write = pair.cluster.save_whole(other).expect("a save");
            pair.cluster.kill(other);
            running.into_iter().for_each(|it| pair.cluster.receive(it, &frames).expect("a call"));
            let survivor = running.unwrap_or_else(|| match meeting {
                "write first" => pair.restart(&[write, deletion].concat()),
                _ => pair.restart(&[deletion, write].concat()),
            });
            pair.run(80_000);
            let value = pair.read(survivor, data_type).to_string();
            // The concurrent write has kept its deadline.
            if value.replace(|it: char| !it.is_ascii_digit(), "") != "500" {
                lost.push(format!("{meeting}: {} reads {value}", json!(first)));
            }
        }
    }
    assert!(lost.is_empty(), "{lost:#?}");
}

#[test]
fn deleted_ttls_of_a_large_key_spare_its_new_items() {
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    let field = |by: u64| json!({"type": "gcounter", "increment": by});
    let fields: serde_json::Map<String, Value> = (0..200).map(|it| (it.to_string(), field(1))).collect();
    pair.write(active, "map", &[json!({"update": fields, "expires_in": 40})]);
    pair.cluster.disconnect(other);
    pair.write(other, "map", &[json!({"update": {"7": field(2)}})]);
    pair.write(active, "map", &[json!({"delete": true})]);
    pair.write(active, "map", &[json!({"update": {"7": field(500)}})]);
    let saved = [active, other].map(|it| pair.cluster.save_whole(it).expect("a save")).concat();
    [active, other].into_iter().for_each(|it| pair.cluster.kill(it));
    let restarted = pair.restart(&saved);
    pair.run(80_000);
    assert_eq!(pair.read(restarted, "map"), json!({"7": {"gcounter": 500}}));
}

#[test]
fn concurrent_writes_expire_with_a_first_ttl() {
    for (data_type, first, later, _) in writes_around_a_deletion(40) {
        let mut pair = Pair::new();
        let (active, other) = (pair.active, pair.other);
        pair.cluster.disconnect(other);
        pair.write(active, data_type, &first);
        for node in [other, active] {
            pair.write(node, data_type, std::slice::from_ref(&later));
        }
        pair.cluster.reconnect(other);
        pair.run(3_000);
        let third = join(&mut pair.cluster, "third", false);
        pair.run(3_000);
        pair.write(third, data_type, &[later]);
        assert_ne!(pair.read(active, data_type), Value::Null);
        pair.run(35_000);
        assert_eq!([active, other, third].map(|it| pair.read(it, data_type)), [const { Value::Null }; 3], "{first:?}");
    }
}

#[test]
fn deletion_leaves_no_entry() {
    let mut pair = Pair::new();
    for node in [pair.active, pair.other].repeat(5) {
        pair.write(node, "lwwregister", &[json!({"set": 1, "expires_in": 60})]);
        pair.write(node, "lwwregister", &[json!({"delete": true})]);
    }
    assert_eq!(status(&mut pair.cluster, pair.active, "entries"), 0);
}

#[test]
fn key_keeps_its_ttl_if_its_cover_is_loaded_last() {
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    pair.write(other, "orset", &[json!({"add": [1]})]);
    let first_value = pair.cluster.save_whole(other).expect("a save");
    pair.write(active, "orset", &[json!({"expire": true, "expires_in": 40})]);
    pair.write(active, "orset", &[json!({"add": [2]})]);
    let mut saved = pair.cluster.save_whole(active).expect("a save");
    saved.reverse();
    [active, other].into_iter().for_each(|it| pair.cluster.kill(it));
    let restarted = pair.restart(&[first_value, saved].concat());
    pair.run(20_000);
    assert_eq!(pair.read(restarted, "orset"), json!([1, 2]));
    pair.run(20_000);
    assert_eq!(pair.read(restarted, "orset"), Value::Null);
}

#[test]
fn value_that_overtakes_a_stored_deletion_does_not_get_the_old_ttl() {
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    pair.write(active, "mvregister", &[json!({"set": 1, "expires_in": 40})]);
    pair.cluster.plan.loss = 1_000;
    pair.write(other, "mvregister", &[json!({"set": 2})]);
    pair.write(active, "mvregister", &[json!({"delete": true})]);
    let frames = pair.last_write(active, "mvregister", json!({"set": 500}));
    let saved = pair.cluster.save_whole(active).expect("a save");
    pair.cluster.kill(active);
    pair.cluster.plan.loss = 0;
    pair.cluster.receive(other, &frames).expect("a call");
    pair.run(1_000);
    saved.iter().for_each(|part| pair.cluster.load(other, part).expect("a load"));
    pair.run(60_000);
    assert_eq!(pair.read(other, "mvregister"), json!([500]));
}

#[test]
fn ivar_keeps_its_ttl_when_a_concurrent_value_is_deleted() {
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    pair.cluster.disconnect(other);
    pair.write(other, "ivar", &[json!({"set": "first", "expires_in": 20})]);
    pair.write(active, "ivar", &[json!({"set": "deleted", "expires_in": 20})]);
    pair.write(active, "ivar", &[json!({"delete": true})]);
    pair.write(active, "ivar", &[json!({"set": "last", "expires_in": 20})]);
    pair.cluster.reconnect(other);
    pair.run(10_000);
    assert_eq!(pair.read(active, "ivar"), "first");
    pair.run(20_000);
    assert_eq!(pair.read(active, "ivar"), Value::Null);
}

#[test]
fn stale_expire_spares_the_next_value_if_a_faster_clock_began_the_deleted_ttl() {
    let mut pair = Pair::new();
    let config = Config { name: Some("ahead".into()), ..pair.cluster.plan.config.clone() };
    let (active, other, ahead) = (pair.active, pair.other, pair.cluster.start(config, 500).expect("a start"));
    pair.cluster.wake(ahead, AWAKE_MS).expect("a wake");
    pair.run(2_000);
    pair.write(ahead, "lwwregister", &[json!({"set": 1, "expires_in": 50})]);
    pair.cluster.disconnect(other);
    pair.write(active, "lwwregister", &[json!({"delete": true})]);
    pair.write(active, "lwwregister", &[json!({"set": 2, "expires_in": 100})]);
    pair.run(1_000);
    pair.write(other, "lwwregister", &[json!({"expire": true, "expires_in": 10})]);
    pair.cluster.reconnect(other);
    pair.run(20_000);
    assert_eq!(pair.read_both("lwwregister"), [2, 2]);
}
