//! Tests combining. The combiner merges the shares of each interval (a round) into a combined
//! frame. Includes combiners that die or freeze at any point.

use std::collections::{BTreeMap, BTreeSet};

use dayfly_common::memory_broker::Source;
use dayfly_core::cell::DataType;
use dayfly_core::dot::Dot;
use dayfly_core::effect::Route;
use dayfly_core::frame::{Frame, FrameBody};
use dayfly_simulation::bulk::BulkSet;
use dayfly_simulation::client::write_request;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::oracle::context_dots;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::types::{KeyAction, SimOperation};

use crate::{cluster, converge, join, operate, start_preloaded, status, value};

/// Returns a plan in which all deltas go to the combiner, which broadcasts them merged every 50 ms.
fn combining() -> SimPlan {
    let mut plan = SimPlan::fault_free();
    plan.config.combine_above = 0;
    plan.config.combine_ms = 50;
    plan
}

/// Starts a converged cluster of `count` replicas. The replica at index 0 is the combiner.
fn members(plan: SimPlan, count: usize) -> (SimCluster<'static>, Vec<SimNodeId>) {
    let mut cluster = cluster(plan);
    let mut ids = Vec::new();
    for nth in 0..count {
        ids.push(join(&mut cluster, &format!("member-{nth}"), nth == 0));
        converge(&mut cluster);
    }
    (cluster, ids)
}

/// Increments the counter `all` by one at each of the given replicas.
fn all_write(cluster: &mut SimCluster<'_>, ids: &[SimNodeId]) {
    for id in ids {
        operate(cluster, *id, "all", DataType::GCounter, KeyAction::Count(1));
    }
}

/// Returns three counts of captured frames: non-empty shares, combined frames that carry writes,
/// and repair requests. Panics if a replica broadcast its delta directly.
fn counts(cluster: &SimCluster<'_>) -> (usize, usize, usize) {
    let (mut shares, mut combined, mut requests) = (0, 0, 0);
    for (published, frame) in cluster.captured() {
        match frame.body {
            FrameBody::Share(chunk) if !chunk.is_empty() => shares += 1,
            FrameBody::Combined(frame) if frame.has_writes() => combined += 1,
            FrameBody::Delta(_) => panic!("a write goes to {:?} by itself", published.route),
            FrameBody::RepairRequest(_) => requests += 1,
            _ => {}
        }
    }
    (shares, combined, requests)
}

#[test]
fn round_takes_one_share_per_writer_and_one_broadcast() {
    const COUNT: usize = 40;
    let (mut cluster, ids) = members(combining(), COUNT);
    cluster.run_for(10_000).expect("a run");
    cluster.start_capture();
    let received: Vec<u64> = ids.iter().map(|id| cluster.node(*id).received).collect();
    all_write(&mut cluster, &ids);
    cluster.run_for(200).expect("a run");
    let (shares, combined, requests) = counts(&cluster);
    assert_eq!((shares, combined, requests), (COUNT, 1, 0), "shares, combined frames and requests for repair");
    let got = |id: &SimNodeId| cluster.node(*id).received;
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
    cluster.start_capture();
    for round in 0..20 {
        // Write at a different third of the replicas in each iteration, so that new deltas are sent
        // while merged broadcasts are still in transit.
        for id in ids.iter().skip(round % 3).step_by(3) {
            operate(&mut cluster, *id, "all", DataType::GCounter, KeyAction::Count(1));
        }
        cluster.run_for(70).expect("a run");
    }
    converge(&mut cluster);
    cluster.run_for(60_000).expect("a run");
    let (shares, combined, requests) = counts(&cluster);
    assert!(shares > 200 && combined > 10, "{shares} shares in {combined} frames");
    assert_eq!(requests, 0, "requests for repair");
}

/// Deltas are merged and broadcast only every three seconds here. If a replica writes while a
/// broadcast is in transit, its state does not match the digest in that broadcast, and the
/// difference lasts until the next one. This must not trigger repair.
#[test]
fn long_rounds_start_no_repair() {
    const ROUND_MS: u64 = 3_000;
    const COUNT: usize = 40;
    let mut plan = combining();
    plan.config.combine_ms = ROUND_MS as u32;
    let (mut cluster, ids) = members(plan, COUNT);
    cluster.run_for(30_000).expect("a run");
    cluster.start_capture();
    operate(&mut cluster, ids[1], "all", DataType::GCounter, KeyAction::Count(1));
    // Wait until just before the write above is broadcast, so that the loop below is aligned with
    // the broadcasts. Otherwise the merging replica could write just before it sends a frame, and
    // the frame's state digest would include a write that the frame lacks.
    cluster.run_for(ROUND_MS - 60).expect("a run");
    for _ in 0..6 {
        // Write continuously for 120 ms around each broadcast of merged deltas, so that many
        // replicas have writes that the broadcast lacks. The first write after a broadcast starts
        // the timer for the next one.
        for nth in 0..120 {
            operate(&mut cluster, ids[nth % COUNT], "all", DataType::GCounter, KeyAction::Count(1));
            cluster.run_for(1).expect("a run");
        }
        cluster.run_for(ROUND_MS - 120).expect("a run");
    }
    converge(&mut cluster);
    let (shares, combined, requests) = counts(&cluster);
    assert!(shares >= 6 * COUNT && combined >= 6, "{shares} shares in {combined} frames");
    assert_eq!(requests, 0, "requests for repair");
}

#[test]
fn lost_share_is_recovered() {
    // Cover both ways to recover a delta that was lost on its way to the merging replica. If the
    // next merged broadcast arrives within a second, the writer republishes the delta. After that,
    // only comparing state digests reveals the loss.
    for delay_ms in [0, 1_500] {
        recovers_lost_share(delay_ms);
    }
}

/// Drops one delta on its way to the merging replica, writes at another replica `delay_ms` later,
/// and expects the cluster to converge.
fn recovers_lost_share(delay_ms: u64) {
    let (mut cluster, ids) = members(combining(), 4);
    cluster.run_for(10_000).expect("a run");
    operate(&mut cluster, ids[1], "lost", DataType::GCounter, KeyAction::Count(1));
    let until = cluster.now + 1_000;
    while cluster.broker.waiting(Source::Combiner).next().is_none() {
        assert!(cluster.step(until).expect("a step"), "the share comes into the queue");
    }
    let combiner = cluster.node(ids[0]).name.clone();
    let lost = cluster.broker.take(&combiner, usize::MAX, cluster.time()).expect("it is for the combiner");
    assert_eq!(lost.source, Source::Combiner);
    cluster.broker.acknowledge(&combiner, &[lost.tag], cluster.time());
    cluster.run_for(delay_ms).expect("a run");
    operate(&mut cluster, ids[2], "other", DataType::GCounter, KeyAction::Count(1));
    cluster.run_for(1_000).expect("a run");
    assert!(value(&mut cluster, ids[3], "lost", DataType::GCounter).is_null(), "it is lost");
    converge(&mut cluster);
    for id in &ids {
        assert_eq!(value(&mut cluster, *id, "lost", DataType::GCounter), 1);
    }
}

/// Runs until the replica `combiner` has taken `shares` deltas for merging without acknowledging
/// them.
fn run_until_taken(cluster: &mut SimCluster<'_>, combiner: SimNodeId, shares: usize) {
    let until = cluster.now + 1_000;
    while cluster.node(combiner).unacked_shares.len() < shares {
        assert!(cluster.step(until).expect("a step"), "it takes {shares} shares");
    }
}

/// Returns, for each dot, how many captured broadcasts of merged deltas contain it.
fn broadcast_counts(cluster: &SimCluster<'_>) -> Vec<usize> {
    let mut broadcast_counts: BTreeMap<_, usize> = BTreeMap::new();
    combined(cluster).into_iter().flatten().for_each(|dot| *broadcast_counts.entry(dot).or_default() += 1);
    broadcast_counts.into_values().collect()
}

/// Returns the dots in the causal context of each captured broadcast of merged deltas.
fn combined(cluster: &SimCluster<'_>) -> Vec<BTreeSet<Dot>> {
    let oracle = cluster.oracle.as_ref().expect("the oracle is enabled");
    let frames = cluster.captured().into_iter().filter(|(_, frame)| matches!(frame.body, FrameBody::Combined(_)));
    frames
        .filter_map(|(published, frame)| oracle.carried_chunk(&published.body, &frame.body).map(context_dots))
        .collect()
}

#[test]
fn a_combiner_killed_before_it_sends_loses_nothing() {
    let (mut cluster, ids) = members(combining(), 4);
    cluster.start_capture();
    all_write(&mut cluster, &ids[1..]);
    run_until_taken(&mut cluster, ids[0], 3);
    // Kill all replicas, so that the confirmed writes exist only in the broker's queue of deltas
    // that await merging.
    ids.iter().for_each(|id| cluster.kill(*id));
    assert_eq!(cluster.pending_shares().count(), 3);
    let successor = join(&mut cluster, "successor", false);
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, successor, "all", DataType::GCounter), 3);
    assert_eq!(broadcast_counts(&cluster), [1, 1, 1]);
    assert_eq!(cluster.pending_shares().count(), 0);
}

#[test]
fn killed_combiner_duplicates_at_most_one_round() {
    let mut plan = combining();
    plan.confirm_ms = 1_000;
    let (mut cluster, ids) = members(plan, 4);
    cluster.start_capture();
    all_write(&mut cluster, &ids[1..]);
    // Run until the replica that merges all deltas (`ids[0]`) has broadcast the first three writes.
    // Then send it three more, and kill it before it has acknowledged any of the six to the broker.
    let until = cluster.now + 1_000;
    while broadcast_counts(&cluster).is_empty() {
        assert!(cluster.step(until).expect("a step"), "it sends");
    }
    all_write(&mut cluster, &ids[1..]);
    run_until_taken(&mut cluster, ids[0], 6);
    cluster.kill(ids[0]);
    converge(&mut cluster);
    for id in &ids[1..] {
        assert_eq!(value(&mut cluster, *id, "all", DataType::GCounter), 6);
    }
    // The dot of each of the first three writes may be broadcast at most three times: by the killed
    // replica, by the replica that takes over merging, and as a removal when the same writer's
    // second increment replaces the entry.
    let broadcast_counts = broadcast_counts(&cluster);
    assert_eq!(broadcast_counts.len(), 6);
    assert!(broadcast_counts.iter().all(|times| *times <= 3), "{broadcast_counts:?}");
    assert_eq!(cluster.pending_shares().count(), 0);
}

#[test]
fn successor_sends_the_shares_of_a_frozen_combiner() {
    let (mut cluster, ids) = members(combining(), 4);
    all_write(&mut cluster, &ids[1..]);
    run_until_taken(&mut cluster, ids[0], 3);
    cluster.freeze(ids[0]);
    cluster.run_for(1_000).expect("a run");
    for id in &ids[1..] {
        assert_eq!(value(&mut cluster, *id, "all", DataType::GCounter), 3, "the successor has sent it");
    }
    cluster.thaw(ids[0]).expect("a thaw");
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, ids[0], "all", DataType::GCounter), 3);
}

#[test]
fn writes_bypass_a_stalled_combiner() {
    let (mut cluster, ids) = members(combining(), 4);
    all_write(&mut cluster, &ids[1..]);
    converge(&mut cluster);
    cluster.stall(ids[0]);
    all_write(&mut cluster, &ids[1..]);
    cluster.run_for(4_000).expect("a run");
    let seen = |cluster: &mut SimCluster<'_>| [1, 2, 3].map(|at| value(cluster, ids[at], "all", DataType::GCounter));
    assert_eq!(seen(&mut cluster), [6, 6, 6].map(serde_json::Value::from));
    // The writers have now noticed that the merging replica (`ids[0]`) is stalled, so further
    // writes must be broadcast directly, without another timeout.
    all_write(&mut cluster, &ids[1..]);
    cluster.run_for(200).expect("a run");
    assert_eq!(seen(&mut cluster), [9, 9, 9].map(serde_json::Value::from));
    cluster.thaw(ids[0]).expect("a thaw");
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, ids[0], "all", DataType::GCounter), 9);
    // The merging replica (`ids[0]`) has resumed, so writes must go through it again and none may
    // be broadcast directly.
    cluster.start_capture();
    all_write(&mut cluster, &ids);
    converge(&mut cluster);
    assert!(cluster.captured().iter().all(|(_, frame)| !matches!(frame.body, FrameBody::Delta(_))));
}

#[test]
fn combiner_forwards_a_share_it_already_has() {
    let (mut cluster, ids) = members(combining(), 3);
    all_write(&mut cluster, &ids[2..]);
    cluster.run_for(40).expect("a run");
    let share = cluster.node(ids[0]).unacked_shares.front().expect("it has the share").1.message.clone();
    let name = cluster.plan.config.cluster.clone();
    // Drop the broadcast of merged deltas, then deliver the same delta to the merging replica
    // again. That replica must broadcast the delta again, even though it already has the contents.
    cluster.filter = Some(Box::new(|_| false));
    cluster.run_for(1_000).expect("a run");
    cluster.filter = None;
    assert!(value(&mut cluster, ids[1], "all", DataType::GCounter).is_null());
    cluster.start_capture();
    cluster.broker.publish(&dayfly_common::memory_broker::Route::Combiner, &share, cluster.time(), |_| 1);
    operate(&mut cluster, ids[0], "other", DataType::GSet, KeyAction::Add(vec!["1".into()]));
    cluster.run_for(100).expect("a run");
    assert_eq!(value(&mut cluster, ids[1], "all", DataType::GCounter), 1);
    assert!(combined(&cluster).iter().any(|dots| dots.len() == 2), "both in one frame");
    assert!(cluster.captured().iter().all(|(published, _)| Frame::decode(&published.body, &name).is_ok()));
}

#[test]
fn unpublished_write_reaches_all_members_by_repair() {
    let (mut cluster, ids) = members(combining(), 4);
    // Fail all publishes of one replica, so that its write can only spread through repair.
    let isolated = ids[3];
    cluster.publish_filter = Some(Box::new(move |id, _| id != isolated));
    operate(&mut cluster, isolated, "alone", DataType::GSet, KeyAction::Add(vec!["1".into()]));
    cluster.suspend(isolated).expect("a suspension");
    cluster.freeze(isolated);
    cluster.publish_filter =
        Some(Box::new(move |id, frame| !(id == isolated && is_share_of_writes(&frame.body, &frame.route))));
    cluster.thaw(isolated).expect("a thaw");
    cluster.wake(isolated, crate::AWAKE_MS).expect("a wake");
    cluster.run_for(20_000).expect("a run");
    for id in &ids[..3] {
        let value = value(&mut cluster, *id, "alone", DataType::GSet);
        assert_eq!(value, serde_json::json!([1]), "{}", cluster.node(*id).name);
    }
    cluster.publish_filter = None;
    converge(&mut cluster);
}

#[test]
fn state_repaired_at_the_combiner_reaches_all_members() {
    let (mut cluster, ids) = members(combining(), 3);
    let set = BulkSet { writers: 1, per_writer: 10 };
    let isolated = start_preloaded(&mut cluster, "loner", set, &BTreeSet::new(), &BTreeSet::new());
    cluster.wake(isolated, crate::AWAKE_MS).expect("a wake");
    converge(&mut cluster);
    for id in ids {
        assert_eq!(status(&mut cluster, id, "entries"), set.len());
    }
}

fn is_share_of_writes(body: &[u8], route: &Route) -> bool {
    let frame = Frame::decode(body, "simulated").expect("frames decode");
    *route == Route::Combiner && matches!(frame.body, FrameBody::Share(chunk) if !chunk.is_empty())
}

/// Returns how many counter totals the captured broadcasts of merged deltas carried in the compact
/// encoding, which shortens writer ids.
fn packed_counts(cluster: &SimCluster<'_>) -> usize {
    let counts =
        |frame: Frame| if let FrameBody::Combined(combined) = frame.body { combined.packed.entry_count() } else { 0 };
    cluster.captured().into_iter().map(|(_, frame)| counts(frame)).sum()
}

/// Drops every broadcast of merged deltas on its way to the replica `to`.
fn lose_combined(cluster: &mut SimCluster<'_>, to: SimNodeId) {
    let name = cluster.node(to).name.clone();
    cluster.filter = Some(Box::new(move |in_transit| {
        let frame = Frame::decode(in_transit.body, "simulated").expect("frames decode");
        in_transit.to != Some(&name) || !matches!(frame.body, FrameBody::Combined(_))
    }));
}

#[test]
fn unknown_writers_cause_one_repair_request() {
    let (mut cluster, ids) = members(combining(), 6);
    cluster.run_for(10_000).expect("a run");
    lose_combined(&mut cluster, ids[5]);
    all_write(&mut cluster, &ids[1..5]);
    cluster.run_for(100).expect("a run");
    cluster.filter = None;
    cluster.start_capture();
    all_write(&mut cluster, &ids[1..5]);
    cluster.run_for(100).expect("a run");
    assert_eq!(packed_counts(&cluster), 4, "the counts are packed, although one replica lacks the writers");
    assert_eq!(cluster.oracle.as_ref().expect("the oracle is enabled").unresolved, 1);
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, ids[5], "all", DataType::GCounter), 8);
    let (shares, combined, requests) = counts(&cluster);
    assert_eq!((shares, combined, requests), (4, 1, 1), "shares, combined frames and requests for repair");
}

#[test]
fn new_replica_keeps_increments_made_during_bootstrap() {
    const COUNT: usize = 12;
    let mut plan = combining();
    plan.config.frame_bytes = 4_096;
    plan.config.repair_bytes = 4_096;
    plan.config.combine_ms = 5;
    let (mut cluster, ids) = members(plan, COUNT);
    for nth in 0..100 {
        let text = format!("\"{}\"", "x".repeat(3_000));
        operate(&mut cluster, ids[nth % COUNT], &format!("long-{nth}"), DataType::LwwRegister, KeyAction::Set(text));
    }
    all_write(&mut cluster, &ids);
    converge(&mut cluster);
    cluster.run_for(10_000).expect("a run");
    cluster.start_capture();
    let joiner = join(&mut cluster, "newcomer", false);
    let mut rounds = 1;
    while !cluster.node(joiner).serve_anyone {
        all_write(&mut cluster, &ids);
        cluster.run_for(5).expect("a run");
        rounds += 1;
    }
    let complete_at = cluster.now;
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, joiner, "all", DataType::GCounter), rounds * COUNT);
    assert!(
        cluster.oracle.as_ref().expect("the oracle is enabled").unresolved > 0,
        "the new replica receives counts of unknown writers"
    );
    let requests =
        cluster.captured().into_iter().filter(|(_, frame)| matches!(frame.body, FrameBody::RepairRequest(_)));
    assert_eq!(requests.filter(|(published, _)| published.at > complete_at).count(), 0, "requests once it is complete");
}

#[test]
fn broker_log_alone_restores_all_increments() {
    let mut plan = combining();
    plan.config.log_bytes = 16 << 20;
    let (mut cluster, ids) = members(plan, 4);
    cluster.start_capture();
    for _ in 0..3 {
        all_write(&mut cluster, &ids);
        cluster.run_for(100).expect("a run");
    }
    let (_, combined, _) = counts(&cluster);
    assert!(combined >= 3, "{combined} combined frames");
    assert_eq!(packed_counts(&cluster), 0, "logged frames must not abbreviate writer ids");
    ids.iter().for_each(|id| cluster.kill(*id));
    let successor = join(&mut cluster, "successor", false);
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, successor, "all", DataType::GCounter), 12);
}

#[test]
fn batch_stays_atomic_beside_unresolved_packed_counts() {
    let (mut cluster, ids) = members(combining(), 6);
    let (reader, batcher) = (ids[5], ids[1]);
    operate(&mut cluster, ids[0], "tasks", DataType::OrSet, KeyAction::Add(vec!["1".into()]));
    operate(&mut cluster, batcher, "done", DataType::GCounter, KeyAction::Count(1));
    converge(&mut cluster);
    lose_combined(&mut cluster, reader);
    all_write(&mut cluster, &ids[2..5]);
    cluster.run_for(100).expect("a run");
    cluster.filter = None;
    cluster.start_capture();
    let operations = [
        SimOperation { name: "tasks".into(), data_type: DataType::OrSet, action: KeyAction::Remove(vec!["1".into()]) },
        SimOperation { name: "done".into(), data_type: DataType::GCounter, action: KeyAction::Count(1) },
    ];
    cluster.operate(batcher, &write_request(&operations), &operations).expect("a batch");
    all_write(&mut cluster, &ids[2..5]);
    let until = cluster.now + 1_000;
    while value(&mut cluster, reader, "tasks", DataType::OrSet) == serde_json::json!([1]) {
        assert_eq!(value(&mut cluster, reader, "done", DataType::GCounter), 1);
        assert!(cluster.step(until).expect("a step"), "the batch arrives");
    }
    assert_eq!(value(&mut cluster, reader, "done", DataType::GCounter), 2);
    assert_eq!(packed_counts(&cluster), 3, "the other replicas' counts are packed");
    assert!(
        value(&mut cluster, reader, "all", DataType::GCounter).is_null(),
        "the reader cannot expand the packed counts yet"
    );
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, reader, "all", DataType::GCounter), 6);
}

#[test]
fn direct_writes_are_not_rebroadcast_in_the_next_round() {
    let mut plan = combining();
    plan.config.combine_above = 2;
    let (mut cluster, ids) = members(plan, 3);
    // Shrink the cluster to two members, so few that each broadcasts its own deltas. `ids[0]` then
    // broadcasts its pending writes when it is suspended. It must not repeat them after the cluster
    // has grown and it merges all deltas again.
    cluster.leave(ids[1]).expect("a leave");
    cluster.run_for(1_000).expect("a run");
    cluster.kill(ids[1]);
    operate(&mut cluster, ids[0], "k", DataType::LwwRegister, KeyAction::Set("1".into()));
    operate(&mut cluster, ids[0], "k", DataType::LwwRegister, KeyAction::Set("2".into()));
    cluster.suspend(ids[0]).expect("a suspension");
    cluster.run_for(100).expect("a run");
    cluster.wake(ids[0], crate::AWAKE_MS).expect("a wake");
    let third = join(&mut cluster, "third", false);
    converge(&mut cluster);
    // `ids[2]` became the replica that merges all deltas while `ids[0]` was suspended. Suspend
    // `ids[2]` briefly to return that role to `ids[0]`.
    cluster.suspend(ids[2]).expect("a suspension");
    cluster.wake(ids[2], crate::AWAKE_MS).expect("a wake");
    converge(&mut cluster);
    cluster.start_capture();
    operate(&mut cluster, third, "other", DataType::LwwRegister, KeyAction::Set("1".into()));
    converge(&mut cluster);
    assert_eq!(status(&mut cluster, ids[0], "combining")["active"], true);
    let dot_counts: Vec<usize> = combined(&cluster).iter().map(BTreeSet::len).filter(|dots| *dots > 0).collect();
    assert_eq!(dot_counts, [1], "the third one's write, and nothing else");
}
