//! Tests combining, in which one replica merges all deltas into a single broadcast, including
//! combiners that die or freeze at any point.

use std::collections::{BTreeMap, BTreeSet};

use dayfly_core::cell::DataType;
use dayfly_core::dot::Dot;
use dayfly_core::effect::Route;
use dayfly_core::frame::{Body, Frame};
use dayfly_host::memory_broker::Source;
use dayfly_simulation::client::write_request;
use dayfly_simulation::cluster::Cluster;
use dayfly_simulation::node::NodeId;
use dayfly_simulation::plan::Plan;
use dayfly_simulation::stock::Stock;
use dayfly_simulation::types::{Deed, Operation};
use dayfly_simulation::witness::spoken;

use crate::{agree, cluster, join, operate, status, stocked, value};

/// Returns a plan in which every broadcast goes through the combiner.
fn combining() -> Plan {
    let mut plan = Plan::calm();
    plan.config.combine_above = 0;
    plan.config.combine_ms = 50;
    plan
}

/// Starts a converged cluster of `count` replicas. The first one is the combiner.
fn members(plan: Plan, count: usize) -> (Cluster<'static>, Vec<NodeId>) {
    let mut cluster = cluster(plan);
    let mut ids = Vec::new();
    for nth in 0..count {
        ids.push(join(&mut cluster, &format!("member-{nth}"), nth == 0));
        agree(&mut cluster);
    }
    (cluster, ids)
}

/// Increments the counter `all` by one at each of the given replicas.
fn all_write(cluster: &mut Cluster<'_>, ids: &[NodeId]) {
    for id in ids {
        operate(cluster, *id, "all", DataType::GCounter, Deed::Count(1));
    }
}

/// Returns the numbers of captured shares with writes, combined frames with writes, and repair
/// requests. Panics if a delta bypassed the combiner.
fn counts(cluster: &Cluster<'_>) -> (usize, usize, usize) {
    let (mut shares, mut combined, mut asks) = (0, 0, 0);
    for (published, frame) in cluster.tapped() {
        match frame.body {
            Body::Share(chunk) if !chunk.is_empty() => shares += 1,
            Body::Combined(told) if told.has_writes() => combined += 1,
            Body::Delta(_) => panic!("a write goes to {:?} by itself", published.route),
            Body::Ask(_) => asks += 1,
            _ => {}
        }
    }
    (shares, combined, asks)
}

#[test]
fn a_round_of_writes_takes_a_share_each_and_one_frame_for_all() {
    const COUNT: usize = 40;
    let (mut cluster, ids) = members(combining(), COUNT);
    cluster.run_for(10_000).expect("a run");
    cluster.tap();
    let received: Vec<u64> = ids.iter().map(|id| cluster.node(*id).received).collect();
    all_write(&mut cluster, &ids);
    cluster.run_for(200).expect("a run");
    let (shares, combined, asks) = counts(&cluster);
    assert_eq!((shares, combined, asks), (COUNT, 1, 0), "shares, combined frames and requests for repair");
    let got = |id: &NodeId| cluster.node(*id).received;
    let deliveries: Vec<u64> = ids.iter().zip(received).map(|(id, before)| got(id) - before).collect();
    assert_eq!(deliveries.iter().sum::<u64>(), 2 * COUNT as u64, "{deliveries:?}");
    for id in &ids {
        assert_eq!(value(&mut cluster, *id, "all", DataType::GCounter), COUNT);
    }
}

#[test]
fn combining_alone_starts_no_repair_in_a_large_cluster() {
    const COUNT: usize = 40;
    let (mut cluster, ids) = members(combining(), COUNT);
    cluster.run_for(10_000).expect("a run");
    cluster.tap();
    for round in 0..20 {
        // A third of the replicas write in each round, so that new shares arrive while combined
        // frames are still in transit.
        for id in ids.iter().skip(round % 3).step_by(3) {
            operate(&mut cluster, *id, "all", DataType::GCounter, Deed::Count(1));
        }
        cluster.run_for(70).expect("a run");
    }
    agree(&mut cluster);
    cluster.run_for(60_000).expect("a run");
    let (shares, combined, asks) = counts(&cluster);
    assert!(shares > 200 && combined > 10, "{shares} shares in {combined} frames");
    assert_eq!(asks, 0, "requests for repair");
}

/// A replica that writes while a combined frame is in transit differs from that frame's state
/// digest until its own write is broadcast, seconds later. This must not trigger repair.
#[test]
fn rounds_of_seconds_start_no_repair() {
    const ROUND_MS: u64 = 3_000;
    const COUNT: usize = 40;
    let mut plan = combining();
    plan.config.combine_ms = ROUND_MS as u32;
    let (mut cluster, ids) = members(plan, COUNT);
    cluster.run_for(30_000).expect("a run");
    cluster.tap();
    operate(&mut cluster, ids[1], "all", DataType::GCounter, Deed::Count(1));
    // Wait, so that the combiner does not write just before it sends its frame. The frame's state
    // digest would then cover more than its contents.
    cluster.run_for(ROUND_MS - 60).expect("a run");
    for _ in 0..6 {
        // Write while the round ends and its frame is in transit, so that many replicas have writes
        // that the frame lacks. The first write after the end starts the next round.
        for nth in 0..120 {
            operate(&mut cluster, ids[nth % COUNT], "all", DataType::GCounter, Deed::Count(1));
            cluster.run_for(1).expect("a run");
        }
        cluster.run_for(ROUND_MS - 120).expect("a run");
    }
    agree(&mut cluster);
    let (shares, combined, asks) = counts(&cluster);
    assert!(shares >= 6 * COUNT && combined >= 6, "{shares} shares in {combined} frames");
    assert_eq!(asks, 0, "requests for repair");
}

#[test]
fn a_share_that_the_broker_loses_is_noticed_though_nobody_writes_after_it() {
    // The writer republishes a recent share itself. If a combined frame arrives more than a second
    // after the share, only comparing state digests can detect the loss.
    for delay_ms in [0, 1_500] {
        recovers_lost_share(delay_ms);
    }
}

/// Drops one share, writes at another replica `delay_ms` later, and expects the cluster to
/// converge.
fn recovers_lost_share(delay_ms: u64) {
    let (mut cluster, ids) = members(combining(), 4);
    cluster.run_for(10_000).expect("a run");
    operate(&mut cluster, ids[1], "lost", DataType::GCounter, Deed::Count(1));
    let until = cluster.now + 1_000;
    while cluster.broker.waiting(Source::Combiner).next().is_none() {
        assert!(cluster.step(until).expect("a step"), "the share comes into the queue");
    }
    let combiner = cluster.node(ids[0]).name.clone();
    let lost = cluster.broker.take(&combiner, usize::MAX, cluster.time()).expect("it is for the combiner");
    assert_eq!(lost.source, Source::Combiner);
    cluster.broker.acknowledge(&combiner, &[lost.tag], cluster.time());
    cluster.run_for(delay_ms).expect("a run");
    operate(&mut cluster, ids[2], "other", DataType::GCounter, Deed::Count(1));
    cluster.run_for(1_000).expect("a run");
    assert!(value(&mut cluster, ids[3], "lost", DataType::GCounter).is_null(), "it is lost");
    agree(&mut cluster);
    for id in &ids {
        assert_eq!(value(&mut cluster, *id, "lost", DataType::GCounter), 1);
    }
}

/// Runs until `combiner` holds `shares` unacknowledged shares.
fn run_until_taken(cluster: &mut Cluster<'_>, combiner: NodeId, shares: usize) {
    let until = cluster.now + 1_000;
    while cluster.node(combiner).taken.len() < shares {
        assert!(cluster.step(until).expect("a step"), "it takes {shares} shares");
    }
}

/// Returns, for each dot, the number of captured combined frames that contain it.
fn told(cluster: &Cluster<'_>) -> Vec<usize> {
    let mut told: BTreeMap<_, usize> = BTreeMap::new();
    combined(cluster).into_iter().flatten().for_each(|dot| *told.entry(dot).or_default() += 1);
    told.into_values().collect()
}

/// Returns the dots in the causal context of each captured combined frame.
fn combined(cluster: &Cluster<'_>) -> Vec<BTreeSet<Dot>> {
    let witness = cluster.witness.as_ref().expect("the oracle is enabled");
    let frames = cluster.tapped().into_iter().filter(|(_, frame)| matches!(frame.body, Body::Combined(_)));
    frames.filter_map(|(published, frame)| witness.said(&published.body, &frame.body).map(spoken)).collect()
}

#[test]
fn a_combiner_killed_before_it_sends_loses_nothing() {
    let (mut cluster, ids) = members(combining(), 4);
    cluster.tap();
    all_write(&mut cluster, &ids[1..]);
    run_until_taken(&mut cluster, ids[0], 3);
    // Kill all replicas, so that the confirmed writes exist only in the `combiner` queue.
    ids.iter().for_each(|id| cluster.kill(*id));
    assert_eq!(cluster.mail_of_combiner().count(), 3);
    let successor = join(&mut cluster, "successor", false);
    agree(&mut cluster);
    assert_eq!(value(&mut cluster, successor, "all", DataType::GCounter), 3);
    assert_eq!(told(&cluster), [1, 1, 1]);
    assert_eq!(cluster.mail_of_combiner().count(), 0);
}

#[test]
fn a_combiner_killed_before_its_frame_is_confirmed_sends_an_interval_twice_and_no_more() {
    let mut plan = combining();
    plan.confirm_ms = 1_000;
    let (mut cluster, ids) = members(plan, 4);
    cluster.tap();
    all_write(&mut cluster, &ids[1..]);
    // Let the combiner broadcast one round and collect the shares of the next.
    let until = cluster.now + 1_000;
    while told(&cluster).is_empty() {
        assert!(cluster.step(until).expect("a step"), "it sends");
    }
    all_write(&mut cluster, &ids[1..]);
    run_until_taken(&mut cluster, ids[0], 6);
    cluster.kill(ids[0]);
    agree(&mut cluster);
    for id in &ids[1..] {
        assert_eq!(value(&mut cluster, *id, "all", DataType::GCounter), 6);
    }
    // A write of the first round is broadcast at most three times: by the combiner, by its
    // successor, and as a removed dot in the same writer's second increment.
    let told = told(&cluster);
    assert_eq!(told.len(), 6);
    assert!(told.iter().all(|times| *times <= 3), "{told:?}");
    assert_eq!(cluster.mail_of_combiner().count(), 0);
}

#[test]
fn a_combiner_frozen_with_shares_hands_them_on_and_may_send_them_too_when_it_thaws() {
    let (mut cluster, ids) = members(combining(), 4);
    all_write(&mut cluster, &ids[1..]);
    run_until_taken(&mut cluster, ids[0], 3);
    cluster.freeze(ids[0]);
    cluster.run_for(1_000).expect("a run");
    for id in &ids[1..] {
        assert_eq!(value(&mut cluster, *id, "all", DataType::GCounter), 3, "the successor has sent it");
    }
    cluster.thaw(ids[0]).expect("a thaw");
    agree(&mut cluster);
    assert_eq!(value(&mut cluster, ids[0], "all", DataType::GCounter), 3);
}

#[test]
fn writes_go_around_a_combiner_that_stands_still_unnoticed() {
    let (mut cluster, ids) = members(combining(), 4);
    all_write(&mut cluster, &ids[1..]);
    agree(&mut cluster);
    cluster.stall(ids[0]);
    all_write(&mut cluster, &ids[1..]);
    cluster.run_for(4_000).expect("a run");
    let seen = |cluster: &mut Cluster<'_>| [1, 2, 3].map(|at| value(cluster, ids[at], "all", DataType::GCounter));
    assert_eq!(seen(&mut cluster), [6, 6, 6].map(serde_json::Value::from));
    // Later writes bypass the stalled combiner without any delay.
    all_write(&mut cluster, &ids[1..]);
    cluster.run_for(200).expect("a run");
    assert_eq!(seen(&mut cluster), [9, 9, 9].map(serde_json::Value::from));
    cluster.thaw(ids[0]).expect("a thaw");
    agree(&mut cluster);
    assert_eq!(value(&mut cluster, ids[0], "all", DataType::GCounter), 9);
    // Once the combiner has resumed, writes go through it again.
    cluster.tap();
    all_write(&mut cluster, &ids);
    agree(&mut cluster);
    assert!(cluster.tapped().iter().all(|(_, frame)| !matches!(frame.body, Body::Delta(_))));
}

#[test]
fn a_share_whose_content_the_combiner_knows_is_passed_on_all_the_same() {
    let (mut cluster, ids) = members(combining(), 3);
    all_write(&mut cluster, &ids[2..]);
    cluster.run_for(40).expect("a run");
    let share = cluster.node(ids[0]).taken.front().expect("it has the share").1.message.clone();
    let name = cluster.plan.config.cluster.clone();
    // Drop the combined frame. Then deliver the share again to the combiner, which already has its
    // contents.
    cluster.filter = Some(Box::new(|_| false));
    cluster.run_for(1_000).expect("a run");
    cluster.filter = None;
    assert!(value(&mut cluster, ids[1], "all", DataType::GCounter).is_null());
    cluster.tap();
    cluster.broker.publish(&dayfly_host::memory_broker::Route::Combiner, &share, cluster.time(), |_| 1);
    operate(&mut cluster, ids[0], "other", DataType::GSet, Deed::Add(vec!["1".into()]));
    cluster.run_for(100).expect("a run");
    assert_eq!(value(&mut cluster, ids[1], "all", DataType::GCounter), 1);
    assert!(combined(&cluster).iter().any(|dots| dots.len() == 2), "both in one frame");
    assert!(cluster.tapped().iter().all(|(published, _)| Frame::decode(&published.body, &name).is_ok()));
}

#[test]
fn what_a_replica_alone_had_gets_to_those_that_the_combiner_told_its_root_before_it_knew() {
    let (mut cluster, ids) = members(combining(), 4);
    // Fail all of one replica's publishes, so that its write reaches neither its peers nor the
    // `combiner` queue.
    let loner = ids[3];
    cluster.gate = Some(Box::new(move |id, _| id != loner));
    operate(&mut cluster, loner, "alone", DataType::GSet, Deed::Add(vec!["1".into()]));
    cluster.suspend(loner).expect("a suspension");
    cluster.freeze(loner);
    cluster.gate = Some(Box::new(move |id, frame| !(id == loner && is_share_of_writes(&frame.body, &frame.route))));
    cluster.thaw(loner).expect("a thaw");
    cluster.wake(loner, crate::LEASE_MS).expect("a wake");
    cluster.run_for(20_000).expect("a run");
    for id in &ids[..3] {
        let value = value(&mut cluster, *id, "alone", DataType::GSet);
        assert_eq!(value, serde_json::json!([1]), "{}", cluster.node(*id).name);
    }
    cluster.gate = None;
    agree(&mut cluster);
}

#[test]
fn what_the_combiner_learns_by_repair_gets_to_the_others() {
    let (mut cluster, ids) = members(combining(), 3);
    let stock = Stock { writers: 1, each: 10 };
    let loner = stocked(&mut cluster, "loner", stock, &BTreeSet::new(), &BTreeSet::new());
    cluster.wake(loner, crate::LEASE_MS).expect("a wake");
    agree(&mut cluster);
    for id in ids {
        assert_eq!(status(&mut cluster, id, "entries"), stock.len());
    }
}

fn is_share_of_writes(body: &[u8], route: &Route) -> bool {
    let frame = Frame::decode(body, "simulated").expect("frames decode");
    *route == Route::Combiner && matches!(frame.body, Body::Share(chunk) if !chunk.is_empty())
}

/// Returns the number of counter totals that captured combined frames carried in packed form, with
/// abbreviated writer ids.
fn tallied(cluster: &Cluster<'_>) -> usize {
    let counts = |frame: Frame| if let Body::Combined(told) = frame.body { told.tally.entry_count() } else { 0 };
    cluster.tapped().into_iter().map(|(_, frame)| counts(frame)).sum()
}

/// Drops all combined frames addressed to the replica `to`.
fn lose_combined(cluster: &mut Cluster<'_>, to: NodeId) {
    let name = cluster.node(to).name.clone();
    cluster.filter = Some(Box::new(move |passing| {
        let frame = Frame::decode(passing.body, "simulated").expect("frames decode");
        passing.to != Some(&name) || !matches!(frame.body, Body::Combined(_))
    }));
}

#[test]
fn who_missed_that_a_writer_is_new_asks_once_for_all_that_is_told_of_it() {
    let (mut cluster, ids) = members(combining(), 6);
    cluster.run_for(10_000).expect("a run");
    lose_combined(&mut cluster, ids[5]);
    all_write(&mut cluster, &ids[1..5]);
    cluster.run_for(100).expect("a run");
    cluster.filter = None;
    cluster.tap();
    all_write(&mut cluster, &ids[1..5]);
    cluster.run_for(100).expect("a run");
    assert_eq!(tallied(&cluster), 4, "the counts are packed, although one replica lacks the writers");
    assert_eq!(cluster.witness.as_ref().expect("the oracle is enabled").unread, 1);
    agree(&mut cluster);
    assert_eq!(value(&mut cluster, ids[5], "all", DataType::GCounter), 8);
    let (shares, combined, asks) = counts(&cluster);
    assert_eq!((shares, combined, asks), (4, 1, 1), "shares, combined frames and requests for repair");
}

#[test]
fn a_newcomer_knows_what_was_counted_while_it_was_filled() {
    const COUNT: usize = 12;
    let mut plan = combining();
    plan.config.frame_bytes = 4_096;
    plan.config.repair_bytes = 4_096;
    plan.config.combine_ms = 5;
    let (mut cluster, ids) = members(plan, COUNT);
    for nth in 0..100 {
        let text = format!("\"{}\"", "x".repeat(3_000));
        operate(&mut cluster, ids[nth % COUNT], &format!("long-{nth}"), DataType::LwwRegister, Deed::Set(text));
    }
    all_write(&mut cluster, &ids);
    agree(&mut cluster);
    cluster.run_for(10_000).expect("a run");
    cluster.tap();
    let newcomer = join(&mut cluster, "newcomer", false);
    let mut rounds = 1;
    while !cluster.node(newcomer).serve_anyone {
        all_write(&mut cluster, &ids);
        cluster.run_for(5).expect("a run");
        rounds += 1;
    }
    let complete_at = cluster.now;
    agree(&mut cluster);
    assert_eq!(value(&mut cluster, newcomer, "all", DataType::GCounter), rounds * COUNT);
    assert!(
        cluster.witness.as_ref().expect("the oracle is enabled").unread > 0,
        "the new replica receives counts of unknown writers"
    );
    let asks = cluster.tapped().into_iter().filter(|(_, frame)| matches!(frame.body, Body::Ask(_)));
    assert_eq!(asks.filter(|(published, _)| published.at > complete_at).count(), 0, "requests once it is complete");
}

#[test]
fn the_log_alone_tells_all_that_was_counted() {
    let mut plan = combining();
    plan.config.log_bytes = 16 << 20;
    let (mut cluster, ids) = members(plan, 4);
    cluster.tap();
    for _ in 0..3 {
        all_write(&mut cluster, &ids);
        cluster.run_for(100).expect("a run");
    }
    let (_, combined, _) = counts(&cluster);
    assert!(combined >= 3, "{combined} combined frames");
    assert_eq!(tallied(&cluster), 0, "logged frames must not abbreviate writer ids");
    ids.iter().for_each(|id| cluster.kill(*id));
    let successor = join(&mut cluster, "successor", false);
    agree(&mut cluster);
    assert_eq!(value(&mut cluster, successor, "all", DataType::GCounter), 12);
}

#[test]
fn a_batch_that_counts_and_removes_is_seen_at_once_where_other_counts_are_not_understood() {
    let (mut cluster, ids) = members(combining(), 6);
    let (reader, batcher) = (ids[5], ids[1]);
    operate(&mut cluster, ids[0], "tasks", DataType::OrSet, Deed::Add(vec!["1".into()]));
    operate(&mut cluster, batcher, "done", DataType::GCounter, Deed::Count(1));
    agree(&mut cluster);
    lose_combined(&mut cluster, reader);
    all_write(&mut cluster, &ids[2..5]);
    cluster.run_for(100).expect("a run");
    cluster.filter = None;
    cluster.tap();
    let operations = [
        Operation { name: "tasks".into(), data_type: DataType::OrSet, deed: Deed::Remove(vec!["1".into()]) },
        Operation { name: "done".into(), data_type: DataType::GCounter, deed: Deed::Count(1) },
    ];
    cluster.operate(batcher, &write_request(&operations), &operations).expect("a batch");
    all_write(&mut cluster, &ids[2..5]);
    let until = cluster.now + 1_000;
    while value(&mut cluster, reader, "tasks", DataType::OrSet) == serde_json::json!([1]) {
        assert_eq!(value(&mut cluster, reader, "done", DataType::GCounter), 1);
        assert!(cluster.step(until).expect("a step"), "the batch arrives");
    }
    assert_eq!(value(&mut cluster, reader, "done", DataType::GCounter), 2);
    assert_eq!(tallied(&cluster), 3, "the other replicas' counts are packed");
    assert!(
        value(&mut cluster, reader, "all", DataType::GCounter).is_null(),
        "the reader cannot expand the packed counts yet"
    );
    agree(&mut cluster);
    assert_eq!(value(&mut cluster, reader, "all", DataType::GCounter), 6);
}

#[test]
fn writes_that_went_out_by_themselves_are_not_told_again_by_what_is_gathered_next() {
    let mut plan = combining();
    plan.config.combine_above = 2;
    let (mut cluster, ids) = members(plan, 3);
    // With too few members for combining, the combiner broadcasts its own write batch directly when
    // it suspends.
    cluster.leave(ids[1]).expect("a leave");
    cluster.run_for(1_000).expect("a run");
    cluster.kill(ids[1]);
    operate(&mut cluster, ids[0], "k", DataType::LwwRegister, Deed::Set("1".into()));
    operate(&mut cluster, ids[0], "k", DataType::LwwRegister, Deed::Set("2".into()));
    cluster.suspend(ids[0]).expect("a suspension");
    cluster.run_for(100).expect("a run");
    cluster.wake(ids[0], crate::LEASE_MS).expect("a wake");
    let third = join(&mut cluster, "third", false);
    agree(&mut cluster);
    // Suspend the replica that took over, so that the first replica becomes the combiner again.
    cluster.suspend(ids[2]).expect("a suspension");
    cluster.wake(ids[2], crate::LEASE_MS).expect("a wake");
    agree(&mut cluster);
    cluster.tap();
    operate(&mut cluster, third, "other", DataType::LwwRegister, Deed::Set("1".into()));
    agree(&mut cluster);
    assert_eq!(status(&mut cluster, ids[0], "combining")["active"], true);
    let spoken: Vec<usize> = combined(&cluster).iter().map(BTreeSet::len).filter(|dots| *dots > 0).collect();
    assert_eq!(spoken, [1], "the third one's write, and nothing else");
}
