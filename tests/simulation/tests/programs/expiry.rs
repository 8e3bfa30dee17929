//! The hard cases of TTLs that depend on the timing of frames.

use serde_json::json;

use super::{World, plan, request};
use crate::config;

fn increment(by: u64, expires_in: Option<u64>) -> dayfly_core::http::Request {
    let mut body = json!({ "increment": by });
    if let Some(seconds) = expires_in {
        body["expires_in"] = seconds.into();
    }
    request("POST", "/v1/data/gcounter/k", &body)
}

/// The frames of an outage are sent again one by one. A collection between two of them must not
/// remove the deadline that the total in the other depends on.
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
        // Other items expire at every round, so that a collection is always about to begin.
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
    // To `first`, this replica's single request looks the same as one that was 10 s late.
    world.start(-10_000);
    world.pass(1_000);
    assert_eq!(world.read(first, "/v1/status")["clocks_off"][0]["name"], "r1");
    world.write(first, increment(1, Some(1)));
    world.pass(1_000);
    assert_eq!(world.count(first, "k"), 0);
}

/// A replica writes TTLs in the older format until it knows all members.
#[test]
fn a_replica_that_starts_from_stored_state_learns_of_frozen_members() {
    let (mut world, [first, frozen]) = World::new(0, plan());
    world.write(first, increment(1, None));
    let now = world.cluster.node(first).clock(world.cluster.now);
    let saved = world.cluster.nodes[first.0].life.save(now, 0).expect("a checkpoint");
    world.cluster.freeze(frozen);
    world.pass(1_000);

    let restarted = world.cluster.start(config(&world.cluster.plan, "r2", false), 0).expect("a start");
    saved.parts.iter().for_each(|part| world.cluster.load(restarted, &part.chunk).expect("a load"));
    world.cluster.wake(restarted, 10_000).expect("a wake");
    world.pass(1_000);

    let listing = world.read(restarted, "/v1/members");
    let names: Vec<_> = listing["members"].as_array().expect("a list").iter().map(|it| &it["name"]).collect();
    assert_eq!(names, ["r0", "r1", "r2"]);
}
