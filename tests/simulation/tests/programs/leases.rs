//! Edge cases of bounded counters and their leases. The tests treat the counter as stock, and call
//! a decrement a sale.

use dayfly_core::http::Request;
use dayfly_simulation::node::NodeId;
use dayfly_simulation::plan::Plan;
use serde_json::json;

use super::{Fault, OVER_MS, World, batch, change, keyed, plan, request};

const RETENTION_MS: u64 = 120_000;

fn by(amount: i64) -> Request {
    batch([change("bcounter", "k", amount)])
}

fn with_retention() -> Plan {
    let mut plan = plan();
    plan.config.retention_ms = RETENTION_MS;
    plan
}

/// Creates a cluster in which every replica has the bounded counter `k` with the value `stock`.
fn shop<const N: usize>(seed: u64, plan: Plan, stock: i64) -> (World, [NodeId; N]) {
    let (mut world, nodes) = World::new(seed, plan);
    world.write(nodes[0], by(stock));
    world.pass(1_000);
    (world, nodes)
}

impl World {
    #[track_caller]
    fn sell(&mut self, node: NodeId, amount: i64) -> u16 {
        let ticket = self.send(node, by(-amount));
        self.status_of(ticket)
    }

    /// Starts a decrement, and runs until its counter lease has been published.
    fn lease(&mut self, node: NodeId, amount: i64) {
        self.send(node, by(-amount));
        self.until("the lease is published", |world| world.cluster.node(node).outgoing.is_empty());
    }
}

#[test]
fn of_those_who_want_the_last_rights_as_many_get_them_as_there_are() {
    for seed in 0..40 {
        let mut plan = Plan { lateness: 300, late_ms: 30, confirm_ms: 10, ..plan() };
        plan.config.combine_above = [32, 0][seed as usize % 2];
        let (mut world, nodes) = shop::<4>(seed, plan, 7);
        // A replica's first decrement waits for its peers, which would hide the race, so do that
        // one first.
        nodes.into_iter().for_each(|node| assert_eq!(world.sell(node, 1), 200));
        world.pass(1_000);
        // With slow polling, a replica's confirmation arrives before the competing leases in its
        // inbox.
        world.cluster.plan.poll_ms = [3, 3, 100][seed as usize % 3];
        let tickets = [nodes, nodes].concat().into_iter().map(|node| world.send(node, by(-1))).collect::<Vec<_>>();
        let mut statuses: Vec<u16> = tickets.into_iter().map(|ticket| world.status_of(ticket)).collect();
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 200, 200, 409, 409, 409, 409, 409], "seed {seed}");
    }
}

#[test]
fn batches_that_cross_do_not_wait_for_each_other() {
    for seed in 0..10 {
        let (mut world, [a, b]) = shop(seed, plan(), 1);
        world.write(b, batch([change("bcounter", "l", 1)]));
        world.pass(1_000);
        let both = |names: [&str; 2]| batch(names.map(|name| change("bcounter", name, -1)));
        let tickets = [world.send(a, both(["k", "l"])), world.send(b, both(["l", "k"]))];
        let statuses = tickets.map(|ticket| world.status_of(ticket));
        assert!(statuses == [200, 409] || statuses == [409, 200], "seed {seed}: {statuses:?}");
    }
}

#[test]
fn whatever_befalls_a_holder_at_any_step_the_last_right_is_sold_once() {
    for (fault, events) in Fault::ALL.into_iter().flat_map(|fault| (0..24).map(move |events| (fault, events))) {
        let case = format!("{fault:?} after {events} events");
        let (mut world, [holder, other]) = shop(events, plan(), 1);
        let first = world.send(holder, by(-1));
        (0..events).for_each(|_| _ = world.step(u64::MAX));
        fault.begin(&mut world, holder);
        world.pass(OVER_MS);
        let [_, locked] = world.stock(other, "k");
        assert!(locked == 0 || !matches!(fault, Fault::Suspend | Fault::Leave), "{case}: it has kept its lease");
        let mut statuses = vec![world.sell(other, 1)];
        fault.end(&mut world, holder);
        world.pass(OVER_MS);
        statuses.extend(world.answers.get(&first).map(|answer| answer.status));
        statuses.push(world.sell(other, 1));
        let (sold, [_, locked]) = (statuses.iter().filter(|status| **status == 200).count(), world.stock(other, "k"));
        assert!(sold + locked as usize >= 1 && sold <= 1, "{case}: {statuses:?}");
        assert!(locked == 0 || fault == Fault::Kill, "{case}: it stays locked");
    }
}

#[test]
fn the_rights_of_a_stalled_holder_stay_locked_until_its_decrement_arrives() {
    let (mut world, [other, holder]) = shop(1, plan(), 5);
    assert_eq!(world.sell(holder, 2), 200);
    world.cluster.stall(holder);
    assert_eq!(world.sell(other, 4), 503, "the lease is not over");
    world.pass(OVER_MS);
    assert_eq!(world.stock(other, "k"), [5, 2]);
    assert_eq!([world.sell(other, 4), world.sell(other, 3)], [409, 200]);
    world.thaw(holder);
    world.pass(1_000);
    assert_eq!(world.stock(other, "k"), [0, 0]);
}

#[test]
fn unlock_frees_the_rights_of_the_dead_once_and_no_others() {
    let (mut world, [a, b, dead]) = shop(1, plan(), 5);
    let unlock = || request("POST", "/v1/data/bcounter/k", &json!({ "unlock": true }));
    world.sell(dead, 2);
    world.cluster.kill(dead);
    world.write(a, unlock());
    world.pass(OVER_MS);
    assert_eq!(world.stock(a, "k"), [5, 2], "a lease was dropped before its end");
    [a, b].into_iter().for_each(|node| world.write(node, unlock()));
    world.pass(1_000);
    assert_eq!([world.sell(a, 6), world.sell(b, 5)], [409, 200]);
}

#[test]
fn a_holder_that_sleeps_beyond_the_retention_settles_its_leases() {
    for has_sold in [false, true] {
        let (mut world, [holder, other]) = shop(1, with_retention(), 5);
        if has_sold {
            _ = world.sell(holder, 2)
        } else {
            world.lease(holder, 2)
        }
        world.cluster.freeze(holder);
        world.pass(2 * RETENTION_MS);
        assert_eq!(world.stock(other, "k"), [5, 2]);
        world.thaw(holder);
        world.pass(OVER_MS);
        assert_eq!(world.stock(other, "k"), [if has_sold { 3 } else { 5 }, 0]);
    }
}

#[test]
fn a_decrement_that_arrives_after_its_writer_was_folded_frees_no_rights() {
    let (mut world, [other, holder]) = shop(1, with_retention(), 6);
    world.sell(holder, 1);
    world.pass(1_000);
    assert_eq!(world.sell(holder, 2), 200);
    world.cluster.disconnect(holder);
    for _ in 0..6 {
        world.write(other, batch([change("gcounter", "n", 1)]));
        world.pass(RETENTION_MS);
    }
    assert!(world.read(other, "/v1/status")["folding"]["folded"].as_u64() > Some(0));
    world.cluster.reconnect(holder);
    for _ in 0..300 {
        assert_ne!([world.sell(other, 4), world.sell(holder, 4)].into_iter().min(), Some(200));
        world.pass(100);
    }
    assert_eq!(world.stock(other, "k"), [3, 0]);
}

#[test]
fn a_repeated_increment_is_not_sold_twice() {
    let (mut world, [c, a, b]) = World::new(1, plan());
    for node in [a, b] {
        world.write(node, keyed(by(5), "delivery"));
    }
    world.until("both are published", |world| [a, b].iter().all(|node| world.cluster.node(*node).outgoing.is_empty()));
    [a, b].into_iter().for_each(|node| world.cluster.kill(node));
    world.pass(20);
    assert_eq!(world.stock(c, "k"), [10, 0], "it was corrected too early for this test");
    assert_eq!([world.sell(c, 6), world.sell(c, 5)], [409, 200]);
}

/// Sells the whole stock at the first replica while `fault` makes `count` other replicas miss the
/// frames. Then checks that each of those rejects a further decrement.
fn sell_behind_the_backs_of(count: usize, fault: Fault) {
    for seed in 0..8 {
        let (mut world, [seller, others @ ..]) = shop::<4>(seed, plan(), 2);
        let absent = &others[..count];
        // Let each replica decrement once, so that its later decrements take the normal path.
        for node in others {
            world.write(node, by(1));
            assert_eq!(world.sell(node, 1), 200);
        }
        world.pass(1_000);
        absent.iter().for_each(|node| fault.begin(&mut world, *node));
        if fault == Fault::CutOff {
            // Drop their frames, as if the broker had delivered them to connections that are
            // already dead.
            let names: Vec<String> = absent.iter().map(|node| world.cluster.node(*node).name.clone()).collect();
            world.cluster.filter = Some(Box::new(move |passing| names.iter().all(|name| passing.to != Some(name))));
        }
        assert_eq!(world.sell(seller, 2), 200);
        world.pass(1_000);
        if fault == Fault::Stall {
            world.flood(seller);
        }
        world.cluster.filter = None;
        absent.iter().for_each(|node| fault.end(&mut world, *node));
        let tickets: Vec<_> = absent.iter().map(|node| world.send(*node, by(-1))).collect();
        tickets.into_iter().for_each(|ticket| assert_eq!(world.status_of(ticket), 409, "{fault:?}, seed {seed}"));
    }
}

#[test]
fn a_replica_that_may_have_missed_frames_compares_before_it_sells() {
    [Fault::CutOff, Fault::Stall, Fault::Leave].into_iter().for_each(|fault| sell_behind_the_backs_of(1, fault));
}

#[test]
fn replicas_that_missed_the_same_frames_do_not_vouch_for_each_other() {
    [Fault::CutOff, Fault::Stall, Fault::Leave].into_iter().for_each(|fault| sell_behind_the_backs_of(3, fault));
}

#[test]
fn a_newcomer_that_was_filled_by_a_peer_that_lags_does_not_sell_again() {
    let (mut world, [_lagging, seller]) = shop(1, plan(), 1);
    // The first replica stops receiving from its inbox. It still serves bootstrap requests, which
    // arrive through the `anyone` queue, and so hands out stale state.
    world.cluster.filter = Some(Box::new(|passing| passing.to != Some("r0")));
    assert_eq!(world.sell(seller, 1), 200);
    world.pass(100);
    world.cluster.freeze(seller);
    let newcomer = world.start(0);
    world.until("the new replica has bootstrapped", |world| world.cluster.node(newcomer).serve_anyone);
    assert_eq!(world.stock(newcomer, "k"), [1, 0]);
    let ticket = world.send(newcomer, by(-1));
    world.pass(100);
    world.thaw(seller);
    assert_eq!(world.status_of(ticket), 409);
}

#[test]
fn after_a_restart_of_the_broker_all_sell_again_though_one_is_dead() {
    let (mut world, [dead, living @ ..]) = shop::<4>(1, plan(), 3);
    world.cluster.kill(dead);
    living.into_iter().for_each(|node| world.cluster.disconnect(node));
    world.pass(500);
    living.into_iter().for_each(|node| world.cluster.reconnect(node));
    world.pass(500);
    assert_eq!(living.map(|node| world.sell(node, 1)), [200; 3]);
}

#[test]
fn a_decrement_is_not_rejected_because_its_own_lease_has_ended() {
    // A counter lease expires with the awake period in which it was acquired, which may be before
    // its request times out.
    for (offset_ms, events) in (0..20).flat_map(|step| (0..8).map(move |events| (step * 500, events))) {
        let (mut world, [seller, _]) = shop(0, plan(), 4);
        assert_eq!(world.sell(seller, 1), 200);
        world.pass(offset_ms);
        let ticket = world.send(seller, by(-3));
        (0..events).for_each(|_| _ = world.step(u64::MAX));
        world.cluster.disconnect(seller);
        let status = world.status_of(ticket);
        assert!(matches!(status, 200 | 503), "{status} at {offset_ms} ms after {events} events");
    }
}
