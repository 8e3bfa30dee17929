//! The writes that failed during an outage, between its end and their arrival at the peers.

use std::cell::Cell;
use std::rc::Rc;

use dayfly_core::frame::{Frame, FrameBody};
use dayfly_simulation::client::{get_request, header};
use dayfly_simulation::node::SimNodeId;
use serde_json::{Value, json};

use super::{Pair, RETENTION_MS};
use crate::{AWAKE_MS, join};

/// An outage after which writes are withheld, although no writer has been folded yet.
const LONG_MS: u64 = RETENTION_MS * 2 / 3;

impl Pair {
    /// Loses each frame that `passes` rejects, given its sender, its inbox and its body.
    pub(super) fn deliver_if(&mut self, passes: impl Fn(SimNodeId, Option<&str>, &FrameBody) -> bool + 'static) {
        self.cluster.filter = Some(Box::new(move |it| {
            passes(it.from, it.to, &Frame::decode(it.body, "simulated").expect("a frame").body)
        }));
    }

    /// Reconnects the other replica, and makes it publish so that it notices.
    pub(super) fn end_outage(&mut self) {
        self.cluster.reconnect(self.other);
        self.cluster.wake(self.other, AWAKE_MS).expect("a wake");
    }

    /// Ends a long outage of the other replica and shuts it down. Returns its last frames, which
    /// carry the withheld writes. No repair makes up for what they lack.
    fn withheld_frames(&mut self) -> Vec<Vec<u8>> {
        self.run(LONG_MS);
        self.cluster.plan.loss = 1_000;
        self.end_outage();
        self.run(200);
        let effects = self.cluster.with_core(self.other, |replica, turn| replica.leave(turn)).expect("a call");
        self.cluster.kill(self.other);
        self.cluster.plan.loss = 0;
        effects.frames.into_iter().map(|it| it.body).collect()
    }
}

#[test]
fn failed_write_is_resent_as_soon_as_a_short_outage_ends() {
    // The backoff has reached seconds, and the outages end at different points of it.
    for outage_ms in [20_000, 22_000] {
        let mut pair = Pair::new();
        pair.cluster.disconnect(pair.other);
        pair.write(pair.other, "orset", &[json!({"add": [1]})]);
        pair.run(outage_ms);
        pair.deliver_if(|_, _, body| matches!(body, FrameBody::Delta(_)));
        pair.end_outage();
        pair.run(50);
        assert_eq!(pair.read(pair.active, "orset"), json!([1]), "{outage_ms}");
    }
}

#[test]
fn repair_does_not_restore_a_value_that_an_offline_write_has_overwritten() {
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    pair.write(active, "mvregister", &[json!({"set": "old"})]);
    pair.cluster.disconnect(other);
    // The first failure begins the outage, so the next write has an offline writer.
    pair.write(other, "ewflag", &[json!({"enable": true})]);
    pair.write(other, "mvregister", &[json!({"set": "new"})]);
    pair.run(LONG_MS);
    // Without a response to its probe, the replica withholds the write even after a repair.
    pair.deliver_if(move |from, _, body| from == other || !matches!(body, FrameBody::Probe(_)));
    pair.end_outage();
    for _ in 0..1_000 {
        pair.run(10);
        assert_eq!(pair.read(other, "mvregister"), json!(["new"]));
    }
    assert_eq!(pair.read(active, "mvregister"), json!(["new"]));
}

#[test]
fn withheld_deletion_does_not_wait_for_a_repair_with_an_unreachable_peer() {
    // The replica picks the peer of each repair at random, so the length of the outage varies.
    for outage_ms in (LONG_MS..).step_by(500).take(64) {
        let mut pair = Pair::new();
        let (active, other, third) = (pair.active, pair.other, join(&mut pair.cluster, "third", false));
        pair.run(2_000);
        pair.write(active, "gcounter", &[json!({"increment": 1})]);
        pair.cluster.disconnect(other);
        pair.write(other, "gcounter", &[json!({"delete": true})]);
        pair.run(outage_ms);
        pair.write(third, "gset", &[json!({"add": [1]})]);
        pair.write(active, "gset", &[json!({"add": [2]})]);
        pair.cluster.freeze(third);
        // The responses to probes are lost until a repair request goes to the frozen replica.
        let has_asked = Rc::new(Cell::new(false));
        let is_open = has_asked.clone();
        pair.deliver_if(move |from, to, body| {
            is_open.update(|it| {
                it || (from == other && to == Some("third") && matches!(body, FrameBody::RepairRequest(_)))
            });
            is_open.get() || from == other || !matches!(body, FrameBody::Probe(_))
        });
        pair.end_outage();
        let end = pair.cluster.now + 4_000;
        while !has_asked.get() && pair.cluster.step(end).expect("an event") {}
        // An earlier repair with the active replica has restored the total, which reads now show.
        if has_asked.get() && pair.read(other, "gcounter") == 1 {
            pair.run(1_000);
            return assert_eq!(pair.read_both("gcounter"), [Value::Null, Value::Null]);
        }
    }
    panic!("no repair with the frozen replica follows one with the active replica");
}

#[test]
fn token_of_a_read_covers_a_withheld_write() {
    let mut pair = Pair::new();
    let (other, add) = (pair.other, [json!({"add": [1]})]);
    pair.write(other, "orset", &add);
    pair.cluster.disconnect(other);
    // The store forgets that this write removed the first dot, which leaves a gap before its own.
    pair.write(other, "orset", &add);
    pair.run(LONG_MS);
    pair.deliver_if(move |from, _, _| from == other);
    pair.end_outage();
    pair.run(200);
    let read = pair.cluster.query(other, &get_request("/v1/data/orset/k")).expect("a call");
    let token = header(&read, "dayfly-context").expect("a token");
    pair.cluster.filter = None;
    pair.run(20_000);
    assert_eq!(pair.send(other, "orset", &[json!({"delete": true})], &[("dayfly-observed", token)]), Value::Null);
    assert_eq!(pair.read_both("orset"), [Value::Null, Value::Null]);
}

#[test]
fn withheld_write_that_found_its_value_brings_its_own_ttl() {
    let mut pair = Pair::new();
    let active = pair.active;
    pair.write(active, "maxregister", &[json!({"set": 5, "expires_in": 200})]);
    // This replica has the value from its bootstrap, so its write passes the whole item on.
    pair.other = join(&mut pair.cluster, "late", false);
    pair.run(2_000);
    pair.cluster.disconnect(pair.other);
    pair.write(pair.other, "maxregister", &[json!({"set": 3, "expires_in": 400})]);
    let frames = pair.withheld_frames();
    pair.cluster.receive(active, &frames).expect("a call");
    pair.run(200_000);
    assert_eq!(pair.read(active, "maxregister"), 5);
    pair.run(200_000);
    assert_eq!(pair.read(active, "maxregister"), Value::Null);
}

#[test]
fn overwritten_write_shares_a_frame_with_its_successor() {
    // The earlier writes leave room in their frame for both, for one or for neither.
    for earlier in 0..8 {
        let mut pair = Pair::with(|config| config.frame_bytes = 4_096);
        let (active, other) = (pair.active, pair.other);
        pair.write(active, "lwwregister", &[json!({"set": "acknowledged"})]);
        pair.cluster.disconnect(other);
        (0..earlier).for_each(|it| pair.write(other, "gset", &[json!({"add": [format!("{it:400}")]})]));
        (1..=2).for_each(|it| pair.write(other, "lwwregister", &[json!({"set": format!("{it:1000}")})]));
        for frame in pair.withheld_frames() {
            pair.cluster.receive(active, &[frame]).expect("a call");
            assert_ne!(pair.read(active, "lwwregister"), Value::Null, "{earlier}");
        }
        assert_eq!(pair.read(active, "lwwregister"), format!("{:1000}", 2));
    }
}

#[test]
fn register_keeps_a_value_if_a_repair_overtakes_the_confirm_that_ends_the_outage() {
    let mut pair = Pair::new();
    // A replica that is still bootstrapping keeps sending repair requests during its outage.
    pair.deliver_if(|_, _, body| !matches!(body, FrameBody::RepairResponse(_) | FrameBody::FastRepair(_)));
    pair.other = join(&mut pair.cluster, "starting", false);
    pair.run(100);
    pair.write(pair.active, "lwwregister", &[json!({"set": "old"})]);
    // Writers of the same second are retired together, and the old value keeps its writer.
    pair.run(3_000);
    pair.cluster.disconnect(pair.other);
    pair.write(pair.other, "lwwregister", &[json!({"set": "new"})]);
    pair.cluster.filter = None;
    // An idle cluster would not get as far as retiring the new value's writer.
    for _ in 0..6 {
        pair.run(RETENTION_MS);
        pair.cluster.wake(pair.active, AWAKE_MS).expect("a wake");
        pair.cluster.wake(pair.other, AWAKE_MS).expect("a wake");
        pair.write(pair.active, "gcounter", &[json!({"increment": 1})]);
    }
    pair.cluster.plan.confirm_ms = 20_000;
    pair.end_outage();
    for ms in 0..20_000 {
        pair.run(1);
        assert_ne!(pair.read(pair.other, "lwwregister"), Value::Null, "after {ms} ms");
    }
    assert_eq!(pair.read_both("lwwregister"), ["new", "new"]);
}
