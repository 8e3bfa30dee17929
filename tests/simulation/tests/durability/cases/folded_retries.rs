//! One attempt of a request is in flight when an outage begins, and the peers fold its writer
//! without it.

use dayfly_core::cell::{Cell, DataType};
use dayfly_core::frame::FrameBody;
use dayfly_simulation::node::SimNodeId;
use serde_json::{Value, json};

use super::{Pair, RETENTION_MS, batch};
use crate::join;

const KEY: [(&str, &str); 1] = [("idempotency-key", "retried")];

impl Pair {
    /// Returns how many sums folding has made in the `pncounter` without a TTL.
    pub(super) fn sums(&self, node: SimNodeId) -> usize {
        let store = self.cluster.node(node).instance.store().expect("a native replica exposes its store");
        store.sums(&Cell::of_key("k", DataType::PnCounter)).count()
    }

    fn attempt(&mut self, node: SimNodeId, data_type: &str, operation: &Value) {
        assert_eq!(self.send(node, data_type, std::slice::from_ref(operation), &KEY), Value::Null);
    }
}

#[test]
fn late_retry_of_a_forgotten_writer_removes_nothing() {
    for is_frozen in [false, true] {
        let mut pair = Pair::new();
        let (active, other, first) = (pair.active, pair.other, json!({"set": "first"}));
        // The other replica gets the second value, but not the record of the first.
        pair.deliver_if(|_, _, _| false);
        pair.attempt(active, "lwwregister", &first);
        pair.run(2_000);
        pair.deliver_if(|_, _, body| matches!(body, FrameBody::Delta(_)));
        pair.write(active, "lwwregister", &[json!({"set": "second"})]);
        pair.cluster.disconnect(other);
        pair.cluster.filter = None;
        pair.attempt(other, "lwwregister", &first);
        assert_eq!(pair.read_both("lwwregister"), ["second", "first"]);
        if is_frozen {
            pair.cluster.freeze(other);
        }
        // The peers forget a writer that they have never seen along with a newer, empty one.
        pair.run(2_000);
        let third = join(&mut pair.cluster, "third", false);
        pair.write(third, "gset", &[json!({"add": [1]}), json!({"delete": true})]);
        pair.run(5 * RETENTION_MS);
        assert_ne!(crate::status(&mut pair.cluster, active, "folding")["folded"], 0);
        pair.end_outage();
        pair.run(20_000);
        assert_eq!(pair.read_both("lwwregister"), ["second"; 2], "frozen: {is_frozen}");
    }
}

#[test]
fn retry_counts_again_if_folding_drops_the_attempt_that_it_was_cancelled_for() {
    // After the first outage the writer is summed, and after the second it is forgotten.
    for retentions in [2, 5] {
        let mut pair = Pair::new();
        let (active, other, increment) = (pair.active, pair.other, json!({"increment": 4}));
        pair.write(other, "pncounter", &[json!({"increment": 1})]);
        pair.run(2_000);
        // The other replica still receives, and cancels the retry because its own writer is older.
        pair.cluster.publish_filter = Some(Box::new(move |node, _| node != other));
        pair.attempt(other, "pncounter", &increment);
        pair.attempt(active, "pncounter", &increment);
        pair.run(2_000);
        assert_eq!(pair.read(other, "pncounter"), 5);
        pair.cluster.disconnect(other);
        pair.cluster.publish_filter = None;
        pair.run(retentions * RETENTION_MS);
        assert_eq!(pair.sums(active), 1);
        pair.end_outage();
        pair.run(20_000);
        assert_eq!(pair.read_both("pncounter"), [5, 5], "{retentions}");
    }
}

#[test]
fn peer_without_the_sum_does_not_take_a_folded_attempt_for_deleted() {
    let mut pair = Pair::new();
    let (active, other, third) = (pair.active, pair.other, join(&mut pair.cluster, "third", false));
    pair.write(other, "pncounter", &[json!({"increment": 1})]);
    pair.run(2_000);
    pair.cluster.disconnect(other);
    for node in [other, active] {
        pair.attempt(node, "pncounter", &json!({"increment": 4}));
    }
    pair.deliver_if(move |from, to, body| {
        to != Some("third") || (from == other && matches!(body, FrameBody::Delta(_)))
    });
    pair.run(2 * RETENTION_MS);
    assert_eq!([active, third].map(|it| pair.sums(it)), [1, 0]);
    pair.end_outage();
    pair.run(20_000);
    pair.cluster.filter = None;
    pair.run(20_000);
    assert_eq!([active, other, third].map(|it| pair.read(it, "pncounter")), [5; 3]);
}

#[test]
fn increment_that_is_written_again_keeps_the_deadline_of_a_later_retried_one() {
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    let count = |by: u64| json!({"increment": by, "expires_in": 30});
    pair.write(other, "gset", &[json!({"add": [1]}), json!({"delete": true})]);
    pair.cluster.disconnect(other);
    // Both writes precede the first failure, so the second replaces the deadline of the first.
    for request in [batch("gcounter", &[count(1)], &[]), batch("gcounter", &[count(2)], &KEY)] {
        assert_eq!(pair.cluster.query(other, &request).expect("a call").status, 200);
    }
    pair.run(2_000);
    pair.attempt(active, "gcounter", &count(2));
    pair.run(5 * RETENTION_MS);
    pair.end_outage();
    pair.run(20_000);
    assert_ne!(crate::status(&mut pair.cluster, other, "folding")["rescued"], 0);
    assert_eq!(pair.read_both("gcounter"), [Value::Null, Value::Null]);
}
