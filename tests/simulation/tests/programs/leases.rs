//! Edge cases of bounded counters and their leases. The tests treat the counter as stock, and call
//! a decrement a sale.

use dayfly_core::http::Request;
use dayfly_simulation::client::get_request;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use serde_json::json;

use super::{LEASE_EXPIRY_MS, ProgramHarness, ProtocolFault, RequestTicket, batch, change, keyed, plan, request};

const RETENTION_MS: u64 = 120_000;

fn by(amount: i64) -> Request {
    batch([change("bcounter", "k", amount)])
}

fn with_retention() -> SimPlan {
    let mut plan = plan();
    plan.config.retention_ms = RETENTION_MS;
    plan
}

/// Creates a cluster in which every replica has the bounded counter `k` with the value `stock`.
fn cluster_with_stock<const N: usize>(seed: u64, plan: SimPlan, stock: i64) -> (ProgramHarness, [SimNodeId; N]) {
    let (mut harness, nodes) = ProgramHarness::new(seed, plan);
    harness.write(nodes[0], by(stock));
    harness.advance(1_000);
    (harness, nodes)
}

impl ProgramHarness {
    #[track_caller]
    fn sell(&mut self, node: SimNodeId, amount: i64) -> u16 {
        let ticket = self.send(node, by(-amount));
        self.status_of(ticket)
    }

    /// Starts a decrement, and runs until the replica has published its counter lease.
    fn lease(&mut self, node: SimNodeId, amount: i64) {
        self.send(node, by(-amount));
        self.until("the lease is published", |harness| harness.cluster.node(node).outgoing.is_empty());
    }
}

#[test]
fn concurrent_decrements_sell_exactly_the_stock() {
    for seed in 0..40 {
        let mut plan = SimPlan { lateness: 300, late_ms: 30, confirm_ms: 10, ..plan() };
        plan.config.combine_above = [32, 0][seed as usize % 2];
        let (mut harness, nodes) = cluster_with_stock::<4>(seed, plan, 7);
        // Decrement once at every replica as a warm-up. A replica's first decrement waits for its
        // peers, which would hide the race tested below.
        nodes.into_iter().for_each(|node| assert_eq!(harness.sell(node, 1), 200));
        harness.advance(1_000);
        // A replica reserves an amount by publishing a claim. For some seeds, poll inboxes slowly,
        // so that the broker confirms a replica's claim before that replica has read the competing
        // claims.
        harness.cluster.plan.poll_ms = [3, 3, 100][seed as usize % 3];
        let tickets = [nodes, nodes].concat().into_iter().map(|node| harness.send(node, by(-1))).collect::<Vec<_>>();
        let mut statuses: Vec<u16> = tickets.into_iter().map(|ticket| harness.status_of(ticket)).collect();
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 200, 200, 409, 409, 409, 409, 409], "seed {seed}");
    }
}

fn sales(count: usize) -> Request {
    let sale = json!({"method": "POST", "path": "/v1/data/bcounter/k", "body": {"decrement": 1}});
    request("POST", "/v1/group/writes", &json!(vec![sale; count]))
}

impl ProgramHarness {
    fn frames_sent(&mut self, node: SimNodeId) -> u64 {
        let ticket = self.send(node, get_request("/v1/status"));
        let status: serde_json::Value = serde_json::from_slice(&self.responses[&ticket].body).unwrap();
        status["sent"]["frames"].as_u64().unwrap()
    }

    /// Returns how many sales of a group have succeeded, if it has a response.
    fn sold_in_group(&self, ticket: RequestTicket) -> usize {
        let Some(response) = self.responses.get(&ticket).filter(|response| response.status == 200) else { return 0 };
        let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
        body["results"].as_array().unwrap().iter().filter(|result| result["status"] == 200).count()
    }
}

#[test]
fn group_of_decrements_sends_no_more_frames_than_one() {
    let frames = [1, 16].map(|count| {
        let (mut harness, [node]) = cluster_with_stock(1, plan(), 100);
        assert_eq!(harness.sell(node, 1), 200);
        harness.advance(1_000);
        let before = harness.frames_sent(node);
        let ticket = harness.send(node, sales(count));
        harness.advance(1_000);
        assert_eq!((harness.sold_in_group(ticket), harness.stock(node, "k")), (count, [99 - count as i64, 0]));
        harness.frames_sent(node) - before
    });
    assert_eq!(frames[0], frames[1]);
}

#[test]
fn concurrent_groups_never_oversell_and_leave_no_lease() {
    let mut sold_in_groups = 0;
    for seed in 0..60 {
        let plan = SimPlan { lateness: 300, late_ms: 30, confirm_ms: 10, ..plan() };
        let (mut harness, nodes) = cluster_with_stock::<3>(seed, plan, 10);
        nodes.into_iter().for_each(|node| assert_eq!(harness.sell(node, 1), 200));
        harness.advance(1_000);
        harness.cluster.plan.poll_ms = [3, 3, 100][seed as usize % 3];
        let tickets = nodes.map(|node| harness.send(node, sales(3)));
        harness.advance(LEASE_EXPIRY_MS);
        let sold: usize = tickets.into_iter().map(|ticket| harness.sold_in_group(ticket)).sum();
        assert!(sold <= 7, "seed {seed}");
        assert_eq!(harness.stock(nodes[0], "k"), [7 - sold as i64, 0], "seed {seed}");
        sold_in_groups += sold;
    }
    assert!(sold_in_groups >= 3 * 60, "{sold_in_groups}");
}

#[test]
fn batches_in_opposite_order_do_not_deadlock() {
    for seed in 0..10 {
        let (mut harness, [a, b]) = cluster_with_stock(seed, plan(), 1);
        harness.write(b, batch([change("bcounter", "l", 1)]));
        harness.advance(1_000);
        let both = |names: [&str; 2]| batch(names.map(|name| change("bcounter", name, -1)));
        let tickets = [harness.send(a, both(["k", "l"])), harness.send(b, both(["l", "k"]))];
        let statuses = tickets.map(|ticket| harness.status_of(ticket));
        assert!(statuses == [200, 409] || statuses == [409, 200], "seed {seed}: {statuses:?}");
    }
}

#[test]
fn last_unit_is_sold_once_under_any_holder_fault() {
    for (fault, events) in ProtocolFault::ALL.into_iter().flat_map(|fault| (0..24).map(move |events| (fault, events))) {
        let case = format!("{fault:?} after {events} events");
        let (mut harness, [holder, other]) = cluster_with_stock(events, plan(), 1);
        let first = harness.send(holder, by(-1));
        (0..events).for_each(|_| _ = harness.step(u64::MAX));
        fault.begin(&mut harness, holder);
        harness.advance(LEASE_EXPIRY_MS);
        let [_, locked] = harness.stock(other, "k");
        assert!(
            locked == 0 || !matches!(fault, ProtocolFault::Suspend | ProtocolFault::Leave),
            "{case}: it has kept its lease"
        );
        let mut statuses = vec![harness.sell(other, 1)];
        fault.end(&mut harness, holder);
        harness.advance(LEASE_EXPIRY_MS);
        statuses.extend(harness.responses.get(&first).map(|response| response.status));
        statuses.push(harness.sell(other, 1));
        let (sold, [_, locked]) = (statuses.iter().filter(|status| **status == 200).count(), harness.stock(other, "k"));
        assert!(sold + locked as usize >= 1 && sold <= 1, "{case}: {statuses:?}");
        assert!(locked == 0 || fault == ProtocolFault::Kill, "{case}: it stays locked");
    }
}

#[test]
fn stalled_holder_keeps_its_rights_locked() {
    let (mut harness, [other, holder]) = cluster_with_stock(1, plan(), 5);
    assert_eq!(harness.sell(holder, 2), 200);
    harness.cluster.stall(holder);
    assert_eq!(harness.sell(other, 4), 503, "the lease is not over");
    harness.advance(LEASE_EXPIRY_MS);
    assert_eq!(harness.stock(other, "k"), [5, 2]);
    assert_eq!([harness.sell(other, 4), harness.sell(other, 3)], [409, 200]);
    harness.thaw(holder);
    harness.advance(1_000);
    assert_eq!(harness.stock(other, "k"), [0, 0]);
}

#[test]
fn unlock_frees_only_expired_leases_and_only_once() {
    let (mut harness, [a, b, dead]) = cluster_with_stock(1, plan(), 5);
    let unlock = || request("POST", "/v1/data/bcounter/k", &json!({ "unlock": true }));
    harness.sell(dead, 2);
    harness.cluster.kill(dead);
    harness.write(a, unlock());
    harness.advance(LEASE_EXPIRY_MS);
    assert_eq!(harness.stock(a, "k"), [5, 2], "a lease was dropped before its end");
    [a, b].into_iter().for_each(|node| harness.write(node, unlock()));
    harness.advance(1_000);
    assert_eq!([harness.sell(a, 6), harness.sell(b, 5)], [409, 200]);
}

#[test]
fn holder_frozen_beyond_retention_settles_its_leases() {
    for has_sold in [false, true] {
        let (mut harness, [holder, other]) = cluster_with_stock(1, with_retention(), 5);
        if has_sold {
            _ = harness.sell(holder, 2)
        } else {
            harness.lease(holder, 2)
        }
        harness.cluster.freeze(holder);
        harness.advance(2 * RETENTION_MS);
        assert_eq!(harness.stock(other, "k"), [5, 2]);
        harness.thaw(holder);
        harness.advance(LEASE_EXPIRY_MS);
        assert_eq!(harness.stock(other, "k"), [if has_sold { 3 } else { 5 }, 0]);
    }
}

#[test]
fn late_decrement_of_a_folded_writer_frees_no_rights() {
    let (mut harness, [other, holder]) = cluster_with_stock(1, with_retention(), 6);
    harness.sell(holder, 1);
    harness.advance(1_000);
    assert_eq!(harness.sell(holder, 2), 200);
    harness.cluster.disconnect(holder);
    for _ in 0..6 {
        harness.write(other, batch([change("gcounter", "n", 1)]));
        harness.advance(RETENTION_MS);
    }
    assert!(harness.read(other, "/v1/status")["folding"]["folded"].as_u64() > Some(0));
    harness.cluster.reconnect(holder);
    for _ in 0..300 {
        assert_ne!([harness.sell(other, 4), harness.sell(holder, 4)].into_iter().min(), Some(200));
        harness.advance(100);
    }
    assert_eq!(harness.stock(other, "k"), [3, 0]);
}

#[test]
fn retried_increment_is_not_sold_twice() {
    let (mut harness, [c, a, b]) = ProgramHarness::new(1, plan());
    for node in [a, b] {
        harness.write(node, keyed(by(5), "delivery"));
    }
    harness.until("both are published", |harness| {
        [a, b].iter().all(|node| harness.cluster.node(*node).outgoing.is_empty())
    });
    [a, b].into_iter().for_each(|node| harness.cluster.kill(node));
    harness.advance(20);
    assert_eq!(harness.stock(c, "k"), [10, 0], "it was corrected too early for this test");
    assert_eq!([harness.sell(c, 6), harness.sell(c, 5)], [409, 200]);
}

/// Decrements a bounded counter to zero at the first replica, while `fault` makes `count` other
/// replicas miss the frames. Then checks that each of those replicas rejects a further decrement.
fn check_missed_sale(count: usize, fault: ProtocolFault) {
    for seed in 0..8 {
        let (mut harness, [seller, others @ ..]) = cluster_with_stock::<4>(seed, plan(), 2);
        let absent = &others[..count];
        // Decrement once at each replica as a warm-up. A replica's first decrement always waits for
        // its peers, which would hide whether it notices missed frames.
        for node in others {
            harness.write(node, by(1));
            assert_eq!(harness.sell(node, 1), 200);
        }
        harness.advance(1_000);
        absent.iter().for_each(|node| fault.begin(&mut harness, *node));
        if fault == ProtocolFault::Disconnect {
            // Drop the frames addressed to the disconnected replicas, as if the broker had
            // delivered them to connections that are already dead.
            let names: Vec<String> = absent.iter().map(|node| harness.cluster.node(*node).name.clone()).collect();
            harness.cluster.filter =
                Some(Box::new(move |in_transit| names.iter().all(|name| in_transit.to != Some(name))));
        }
        assert_eq!(harness.sell(seller, 2), 200);
        harness.advance(1_000);
        if fault == ProtocolFault::Stall {
            harness.flood(seller);
        }
        harness.cluster.filter = None;
        absent.iter().for_each(|node| fault.end(&mut harness, *node));
        let tickets: Vec<_> = absent.iter().map(|node| harness.send(*node, by(-1))).collect();
        tickets.into_iter().for_each(|ticket| assert_eq!(harness.status_of(ticket), 409, "{fault:?}, seed {seed}"));
    }
}

#[test]
fn replica_that_missed_frames_syncs_before_selling() {
    [ProtocolFault::Disconnect, ProtocolFault::Stall, ProtocolFault::Leave]
        .into_iter()
        .for_each(|fault| check_missed_sale(1, fault));
}

#[test]
fn equally_stale_replicas_do_not_oversell() {
    [ProtocolFault::Disconnect, ProtocolFault::Stall, ProtocolFault::Leave]
        .into_iter()
        .for_each(|fault| check_missed_sale(3, fault));
}

#[test]
fn bootstrap_from_a_lagging_peer_does_not_oversell() {
    let (mut harness, [lagging, seller]) = cluster_with_stock(1, plan(), 1);
    // Drop all frames to the inbox of `r0`, so that it misses the decrement. Bootstrap requests
    // arrive on a separate, shared queue, so `r0` still serves them and sends the new replica an
    // outdated counter value.
    harness.cluster.filter = Some(Box::new(|in_transit| in_transit.to != Some("r0")));
    assert_eq!(harness.sell(seller, 1), 200);
    harness.advance(100);
    harness.cluster.freeze(seller);
    let joiner = harness.start(0);
    harness.advance(30_000);
    assert!(!harness.cluster.node(joiner).serve_anyone, "a running peer must confirm the copy");
    harness.cluster.freeze(lagging);
    harness.until("the new replica has bootstrapped", |harness| harness.cluster.node(joiner).serve_anyone);
    harness.thaw(lagging);
    harness.advance(100);
    assert_eq!(harness.stock(joiner, "k"), [1, 0]);
    let ticket = harness.send(joiner, by(-1));
    harness.advance(100);
    harness.thaw(seller);
    assert_eq!(harness.status_of(ticket), 409);
}

#[test]
fn sales_resume_after_broker_restart_with_dead_member() {
    let (mut harness, [dead, living @ ..]) = cluster_with_stock::<4>(1, plan(), 3);
    harness.cluster.kill(dead);
    living.into_iter().for_each(|node| harness.cluster.disconnect(node));
    harness.advance(500);
    living.into_iter().for_each(|node| harness.cluster.reconnect(node));
    harness.advance(500);
    assert_eq!(living.map(|node| harness.sell(node, 1)), [200; 3]);
}

#[test]
fn own_expired_lease_does_not_reject_a_decrement() {
    // Before a decrement, a replica reserves the amount. The reservation lasts only as long as the
    // replica's awake period, so it can expire while the request still waits. Vary the timing to
    // hit that case, which must not be rejected as `insufficient`.
    for (offset_ms, events) in (0..20).flat_map(|step| (0..8).map(move |events| (step * 500, events))) {
        let (mut harness, [seller, _]) = cluster_with_stock(0, plan(), 4);
        assert_eq!(harness.sell(seller, 1), 200);
        harness.advance(offset_ms);
        let ticket = harness.send(seller, by(-3));
        (0..events).for_each(|_| _ = harness.step(u64::MAX));
        harness.cluster.disconnect(seller);
        let status = harness.status_of(ticket);
        assert!(matches!(status, 200 | 503), "{status} at {offset_ms} ms after {events} events");
    }
}
