//! Edge cases of TTLs that depend on the timing of frames.

use dayfly_core::effect::Part;
use dayfly_simulation::node::NodeId;
use serde_json::json;

use super::{World, change, plan, request};
use crate::config;

fn increment(by: u64, expires_in: Option<u64>) -> dayfly_core::http::Request {
    let mut body = json!({ "increment": by });
    if let Some(seconds) = expires_in {
        body["expires_in"] = seconds.into();
    }
    request("POST", "/v1/data/gcounter/k", &body)
}

/// Builds a trigger definition that increments `fired` once the counter `k` reaches 1.
fn trigger() -> dayfly_core::http::Request {
    let when = json!({ "type": "gcounter", "key": "k", "until": 1 });
    request("PUT", "/v1/triggers/t", &json!({ "when": when, "write": [change("gcounter", "fired", 1)] }))
}

impl World {
    fn checkpoint(&mut self, node: NodeId) -> Vec<Part> {
        let now = self.cluster.node(node).clock(self.cluster.now);
        self.cluster.nodes[node.0].life.save(now, 0).expect("a checkpoint").parts
    }

    fn load(&mut self, node: NodeId, parts: &[Part]) {
        parts.iter().for_each(|part| self.cluster.load(node, &part.chunk).expect("a load"));
    }
}

/// After an outage, the queued frames are retransmitted one by one. Garbage collection between two
/// of them must not remove the deadline in the first frame, which the second frame's total needs.
#[test]
fn a_backlog_of_expired_writes_leaves_nothing_behind() {
    for seed in 0..40 {
        let (mut world, [connected, _, cut_off]) = World::new(seed, plan());
        world.cluster.plan.failure = 100;
        world.cluster.disconnect(cut_off);
        for write in [increment(1, None), increment(2, Some(2))] {
            world.write(cut_off, write);
            world.pass(4_000);
        }
        // Keep other keys expiring, so that garbage collection is always about to run.
        for round in 0..12 {
            let write = json!({ "increment": 1, "expires_in": 1 });
            world.write(connected, request("POST", &format!("/v1/data/gcounter/other-{round}"), &write));
            world.pass(3_000 + 10 * seed);
        }
        world.cluster.reconnect(cut_off);
        world.pass(30_000);
        assert_eq!([connected, cut_off].map(|node| world.count(node, "k")), [0, 0], "seed {seed}");
    }
}

#[test]
fn an_offset_that_a_delayed_frame_suggests_does_not_postpone_expiry() {
    let (mut world, [first]) = World::new(0, plan());
    // For `first`, one frame from a replica whose clock is 10 s behind is indistinguishable from a
    // frame delayed by 10 s.
    world.start(-10_000);
    world.pass(1_000);
    assert_eq!(world.read(first, "/v1/status")["clocks_off"][0]["name"], "r1");
    world.write(first, increment(1, Some(1)));
    world.pass(1_000);
    assert_eq!(world.count(first, "k"), 0);
}

/// A Spin instance rereads its store after an outage, one part at a time. The intermediate states
/// may show expired values, and must not fire a trigger.
#[test]
fn a_trigger_ignores_the_state_between_two_loaded_parts() {
    for is_reversed in [false, true] {
        let (mut world, [first, second, loader]) = World::new(0, plan());
        world.write(first, increment(100, Some(1)));
        world.pass(100);
        world.write(second, increment(1, None));
        world.pass(2_000);
        world.write(first, trigger());
        world.pass(1_000);
        world.cluster.disconnect(loader);
        world.pass(45_000);

        let mut parts = world.checkpoint(first);
        if is_reversed {
            parts.reverse();
        }
        world.cluster.reconnect(loader);
        world.load(loader, &parts);
        world.pass(60_000);
        assert_eq!(world.count(first, "fired"), 0);
    }
}

#[test]
fn a_trigger_fires_on_loaded_state_without_peers() {
    let (mut other, [writer]) = World::new(1, plan());
    other.write(writer, increment(1, None));
    let parts = other.checkpoint(writer);

    let (mut world, [loader]) = World::new(0, plan());
    world.write(loader, trigger());
    world.load(loader, &parts);
    world.pass(1_000);
    assert_eq!(world.count(loader, "fired"), 1);
}

/// A replica writes TTLs in the older format until it knows all members, so it must also learn of
/// the frozen ones.
#[test]
fn a_replica_that_starts_from_stored_state_learns_of_frozen_members() {
    let (mut world, [first, frozen]) = World::new(0, plan());
    world.write(first, increment(1, None));
    let parts = world.checkpoint(first);
    world.cluster.freeze(frozen);
    world.pass(1_000);

    let restarted = world.cluster.start(config(&world.cluster.plan, "r2", false), 0).expect("a start");
    world.load(restarted, &parts);
    world.cluster.wake(restarted, 10_000).expect("a wake");
    world.pass(1_000);

    let listing = world.read(restarted, "/v1/members");
    let names: Vec<_> = listing["members"].as_array().expect("a list").iter().map(|it| &it["name"]).collect();
    assert_eq!(names, ["r0", "r1", "r2"]);
}
