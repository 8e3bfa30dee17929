//! Tests that a replica detects lost frames and repairs them with little traffic.

use std::cell::RefCell;
use std::rc::Rc;

use dayfly_core::cell::DataType;
use dayfly_core::digest::Digest;
use dayfly_core::dot::Era;
use dayfly_core::effect::Route;
use dayfly_core::frame::{Frame, FrameBody, REQUEST_AHEAD_MS, RepairQuery, RepairRequest};
use dayfly_core::member::MemberRecord;
use dayfly_core::snapshot::LogGrowth;
use dayfly_core::store::DotRanges;
use dayfly_simulation::client::write_request;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::types::{KeyAction, SimOperation};

use crate::{cluster, converge, join, operate, status, value};

/// Starts two converged replicas and begins capturing frames.
fn pair(plan: SimPlan) -> (SimCluster<'static>, SimNodeId, SimNodeId) {
    let mut cluster = cluster(plan);
    let first = join(&mut cluster, "first", true);
    let second = join(&mut cluster, "second", false);
    converge(&mut cluster);
    cluster.start_capture();
    (cluster, first, second)
}

/// Drops the deltas addressed to the inbox `to` whose zero-based positions are in `numbers`.
fn lose_deltas(cluster: &mut SimCluster<'_>, to: &'static str, numbers: &'static [usize]) {
    let name = cluster.plan.config.cluster.clone();
    let mut count = 0;
    cluster.filter = Some(Box::new(move |in_transit| {
        let is_delta =
            matches!(Frame::decode(in_transit.body, &name).expect("frames decode").body, FrameBody::Delta(_));
        if !is_delta || in_transit.to != Some(to) {
            return true;
        }
        count += 1;
        !numbers.contains(&(count - 1))
    }));
}

fn count(cluster: &mut SimCluster<'_>, id: SimNodeId) {
    operate(cluster, id, "k", DataType::GCounter, KeyAction::Count(1));
    cluster.run_for(50).expect("a run");
}

#[test]
fn closing_heartbeat_reveals_a_lost_last_frame() {
    let (mut cluster, first, second) = pair(SimPlan::fault_free());
    lose_deltas(&mut cluster, "second", &[2]);
    (0..3).for_each(|_| count(&mut cluster, first));
    assert_eq!(value(&mut cluster, second, "k", DataType::GCounter), 2);
    let took_ms = converge(&mut cluster);
    assert_eq!(value(&mut cluster, second, "k", DataType::GCounter), 3);
    // The upper bound adds three waits: 500 ms until the writer's heartbeat reveals the lost delta,
    // 1,250 ms until repair starts, and 500 ms until the repaired replica announces its new state
    // digest.
    assert!((400..=2_350).contains(&took_ms), "it took {took_ms} ms");
    let repairs = cluster.repairs(None);
    assert_eq!((repairs.requests, repairs.responses), (1, 1));
}

#[test]
fn gap_is_repaired_in_one_round_trip() {
    let (mut cluster, first, second) = pair(SimPlan::fault_free());
    lose_deltas(&mut cluster, "second", &[1]);
    for name in ["a", "b", "c"] {
        operate(&mut cluster, first, name, DataType::OrSet, KeyAction::Add(vec!["1".into()]));
        cluster.run_for(50).expect("a run");
    }
    assert!(value(&mut cluster, second, "b", DataType::OrSet).is_null());
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, second, "b", DataType::OrSet), serde_json::json!([1]));
    let repairs = cluster.repairs(None);
    assert_eq!((repairs.requests, repairs.responses, repairs.entries), (1, 1, 1));
}

#[test]
fn lost_removal_is_detected() {
    let (mut cluster, first, second) = pair(SimPlan::fault_free());
    operate(&mut cluster, first, "k", DataType::OrSet, KeyAction::Add(vec!["1".into(), "2".into()]));
    converge(&mut cluster);
    lose_deltas(&mut cluster, "second", &[0]);
    operate(&mut cluster, first, "k", DataType::OrSet, KeyAction::Remove(vec!["1".into()]));
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, second, "k", DataType::OrSet), serde_json::json!([2]));
}

#[test]
fn loss_is_repaired_even_if_other_peers_share_it() {
    let (mut cluster, first, second) = pair(SimPlan::fault_free());
    let third = join(&mut cluster, "third", false);
    converge(&mut cluster);
    let name = cluster.plan.config.cluster.clone();
    cluster.filter = Some(Box::new(move |in_transit| {
        let is_delta =
            matches!(Frame::decode(in_transit.body, &name).expect("frames decode").body, FrameBody::Delta(_));
        !is_delta || in_transit.to == Some("first")
    }));
    count(&mut cluster, first);
    cluster.filter = None;
    // `second` and `third` both missed the write, so their state digests are equal. Make them
    // announce these digests at about the time of the next heartbeat from `first`, the writer. They
    // must still repair from `first`, although they agree with each other.
    cluster.run_for(480).expect("a run");
    for id in [second, third] {
        cluster.wake(id, crate::AWAKE_MS).expect("a wake");
    }
    converge(&mut cluster);
    for id in [second, third] {
        assert_eq!(value(&mut cluster, id, "k", DataType::GCounter), 1);
    }
}

/// Starts a cluster's first replica, and a second replica that cannot bootstrap during its first
/// 800 ms. The second replica makes a write whose delta never reaches the first.
fn cluster_with_slow_joiner() -> (SimCluster<'static>, SimNodeId, SimNodeId) {
    let mut cluster = cluster(SimPlan::fault_free());
    let founder = join(&mut cluster, "founder", true);
    converge(&mut cluster);
    let name = cluster.plan.config.cluster.clone();
    let end = cluster.now + 800;
    let now = Rc::new(RefCell::new(cluster.now));
    let clock = now.clone();
    cluster.filter = Some(Box::new(move |in_transit| {
        let body = Frame::decode(in_transit.body, &name).expect("frames decode").body;
        let is_delta = matches!(body, FrameBody::Delta(_)) && in_transit.to == Some("founder");
        let is_early = matches!(body, FrameBody::RepairResponse(_)) && *clock.borrow() < end;
        !is_delta && !is_early
    }));
    let joiner = join(&mut cluster, "newcomer", false);
    operate(&mut cluster, joiner, "lost", DataType::GCounter, KeyAction::Count(1));
    while cluster.now < end {
        cluster.step(end).expect("a step");
        *now.borrow_mut() = cluster.now;
    }
    *now.borrow_mut() = end;
    assert!(!cluster.node(joiner).serve_anyone, "it is not yet complete");
    (cluster, founder, joiner)
}

#[test]
fn write_lost_during_bootstrap_is_repaired_afterwards() {
    let (mut cluster, founder, joiner) = cluster_with_slow_joiner();
    let until = cluster.now + 2_000;
    while !cluster.node(joiner).serve_anyone {
        assert!(cluster.step(until).expect("a step"), "the new replica has bootstrapped");
    }
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, founder, "lost", DataType::GCounter), 1);
}

#[test]
fn retransmission_is_not_mistaken_for_current_state() {
    let (mut cluster, founder, joiner) = cluster_with_slow_joiner();
    // Fail the new replica's deltas until `is_open` is set.
    let is_open = Rc::new(RefCell::new(false));
    let (gate, name) = (is_open.clone(), cluster.plan.config.cluster.clone());
    cluster.publish_filter = Some(Box::new(move |from, frame| {
        let body = Frame::decode(&frame.body, &name).expect("frames decode").body;
        from != joiner || !matches!(body, FrameBody::Delta(_)) || *gate.borrow()
    }));
    operate(&mut cluster, joiner, "failed", DataType::GCounter, KeyAction::Count(1));
    let until = cluster.now + 2_000;
    while !cluster.node(joiner).serve_anyone {
        assert!(cluster.step(until).expect("a step"), "the new replica has bootstrapped");
    }
    // Let the first replica learn that the new one has finished bootstrapping and has more data.
    // Only then let the new replica resend its failed delta, so that the outdated header of that
    // frame arrives last.
    cluster.run_for(100).expect("a run");
    assert!(!cluster.node(founder).quiet, "it has noticed");
    cluster.filter = None;
    cluster.start_capture();
    *is_open.borrow_mut() = true;
    let until = cluster.now + 5_000;
    while status(&mut cluster, joiner, "unsettled") != 0 {
        assert!(cluster.step(until).expect("a step"), "it is sent again");
    }
    cluster.run_for(600).expect("a run");
    let to_all = cluster.captured().into_iter().filter(|(published, _)| published.route == Route::Everyone);
    let (_, last) = to_all.rev().find(|(published, _)| published.from == joiner).expect("it was sent again");
    assert!(last.complete, "the new replica's last broadcast must report it as complete");
    converge(&mut cluster);
    for (id, name) in [(founder, "lost"), (founder, "failed"), (joiner, "failed")] {
        assert_eq!(value(&mut cluster, id, name, DataType::GCounter), 1, "{name}");
    }
}

#[test]
fn early_tick_does_nothing() {
    let (mut cluster, first, second) = pair(SimPlan::fault_free());
    count(&mut cluster, first);
    let sent = Rc::new(RefCell::new(0));
    for _ in 0..2_000 {
        for id in [first, second] {
            let node = cluster.node(id);
            let (due, now) = (node.tick_at, node.clock(cluster.now));
            if due.is_none_or(|due| now < due) {
                let effects = cluster.tick(id).expect("a tick");
                assert!(effects.frames.is_empty(), "{:?} were sent before {due:?}", effects.frames);
                assert_eq!(effects.next_tick.is_none(), due.is_none(), "a tick changed what is due");
                *sent.borrow_mut() += 1;
            }
        }
        cluster.run_for(1).expect("a run");
    }
    assert!(*sent.borrow() > 2_000, "hardly any tick was early");
}

#[test]
fn confirmed_write_survives_loss_of_the_next_frame() {
    let mut plan = SimPlan::fault_free();
    plan.config.frame_bytes = 4096;
    plan.config.burst_ms = 1_000;
    let mut cluster = cluster(plan);
    let writer = join(&mut cluster, "writer", true);
    let reader = join(&mut cluster, "reader", false);
    converge(&mut cluster);
    // The first write is published immediately. Writes within the next second are batched into one
    // frame.
    operate(&mut cluster, writer, "other", DataType::GCounter, KeyAction::Count(1));
    operate(&mut cluster, writer, "k", DataType::GCounter, KeyAction::Count(2));
    let batch = [
        SimOperation { name: "k".into(), data_type: DataType::GCounter, action: KeyAction::Count(9) },
        SimOperation {
            name: "long".into(),
            data_type: DataType::LwwRegister,
            action: KeyAction::Set(format!("\"{}\"", "x".repeat(4_000))),
        },
    ];
    let (response, _) = cluster.operate(writer, &write_request(&batch), &batch).expect("a batch");
    assert_eq!(response.status, 200);
    // Kill the writer after it has published the increment of `k` by 2, but before it publishes the
    // batch above, which increments `k` again. The reader must keep the value 2.
    cluster.run_for(100).expect("a run");
    cluster.kill(writer);
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, reader, "k", DataType::GCounter), 2);
}

#[test]
fn pending_write_is_published_before_a_repair_response() {
    let mut plan = SimPlan::fault_free();
    plan.config.burst_ms = 1_000;
    let (mut cluster, first, second) = pair(plan);
    count(&mut cluster, first);
    // Write again within `burst_ms` of the previous write, so that this delta is still unpublished
    // when the repair request arrives.
    count(&mut cluster, first);
    cluster.start_capture();
    let want = RepairQuery::All { ranges: DotRanges::all(), members: false };
    let request =
        RepairRequest { session: 1, budget_bytes: 65_536, until_ms: cluster.now + REQUEST_AHEAD_MS, query: want };
    let requester = cluster.node(second);
    let frame = Frame {
        era: Era(0),
        sender: MemberRecord {
            name: requester.name.clone(),
            incarnation: requester.instance.incarnation(),
            left: false,
            awake_until: requester.clock(cluster.now),
            host: "".into(),
            region: "".into(),
            zone: "".into(),
        },
        complete: true,
        root: Digest::default(),
        log: LogGrowth::default(),
        body: FrameBody::RepairRequest(request),
    };
    let body = frame.encode(&cluster.plan.config.cluster);
    cluster.receive(first, &[body]).expect("a request");
    cluster.run_for(10).expect("a run");
    let sent: Vec<FrameBody> = cluster.captured().into_iter().map(|(_, frame)| frame.body).collect();
    assert!(matches!(&sent[..], [FrameBody::Delta(_), FrameBody::RepairResponse(_)]), "{sent:?}");
}

#[test]
fn replicas_with_different_losses_converge_quickly() {
    let mut plan = SimPlan::fault_free();
    plan.publish_ms = 3;
    let mut cluster = cluster(plan);
    let ids: Vec<_> = (0..16).map(|nth| join(&mut cluster, &format!("member-{nth}"), nth == 0)).collect();
    converge(&mut cluster);
    cluster.plan.loss = 10;
    for round in 0..600 {
        for id in ids.iter().skip(round % 3).step_by(3) {
            operate(&mut cluster, *id, "k", DataType::GCounter, KeyAction::Count(1));
        }
        cluster.run_for(7).expect("a run");
    }
    cluster.plan.disable_faults();
    // Because frames were lost, each replica has announced a state digest that no other replica
    // ever had. Even so, convergence must be fast, without each replica querying every peer in
    // turn.
    let took_ms = converge(&mut cluster);
    assert!(took_ms < 2_500, "it took {took_ms} ms");
}
