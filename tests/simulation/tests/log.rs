//! Tests the broker log, which restores the database after all replicas have died, and the
//! snapshots that allow the log to be trimmed.

use std::collections::BTreeSet;

use dayfly_core::cell::DataType;
use dayfly_core::digest::Digest;
use dayfly_core::effect::Route;
use dayfly_core::frame::{Frame, FrameBody};
use dayfly_core::replica::Replica;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::types::KeyAction;

use crate::{cluster, converge, fresh_reads, join, operate, status, value};

const LOG_BYTES: u64 = 16 << 20;
/// Interval at which an idle replica announces how much longer it will run.
const HEARTBEAT_MS: u64 = 30_000;

fn logging() -> SimPlan {
    let mut plan = SimPlan::fault_free();
    plan.config.log_bytes = LOG_BYTES;
    plan.config.frame_bytes = 4096;
    plan.config.repair_bytes = 32 * 1024;
    plan
}

/// Adds the elements to the set, one frame per element.
fn add(cluster: &mut SimCluster<'_>, id: SimNodeId, elements: std::ops::Range<u64>) {
    for element in elements {
        operate(cluster, id, "set", DataType::OrSet, KeyAction::Add(vec![element.to_string()]));
        cluster.run_for(10).expect("a run");
    }
}

/// Returns the size of the set at a replica.
fn count(cluster: &mut SimCluster<'_>, id: SimNodeId) -> usize {
    value(cluster, id, "set", DataType::OrSet).as_array().map_or(0, Vec::len)
}

/// Returns the number of captured snapshot frames.
fn snapshot_frames(cluster: &SimCluster<'_>) -> usize {
    cluster.published.iter().flatten().filter(|published| published.route == Route::Log).count()
}

/// Pads the broker log until it is large enough to need a snapshot. Then writes `element`, because
/// replicas learn the new log size from the frame that this write publishes.
fn trigger_snapshot(cluster: &mut SimCluster<'_>, id: SimNodeId, element: u64) {
    cluster.pad_log();
    add(cluster, id, element..element + 1);
}

#[test]
fn log_restores_the_database_after_all_replicas_die() {
    let mut cluster = cluster(logging());
    let first = join(&mut cluster, "first", true);
    let second = join(&mut cluster, "second", false);
    converge(&mut cluster);
    add(&mut cluster, first, 0..20);
    add(&mut cluster, second, 20..40);
    operate(&mut cluster, first, "set", DataType::OrSet, KeyAction::Remove(vec!["3".into()]));
    operate(&mut cluster, second, "k", DataType::PnCounter, KeyAction::Count(-7));
    cluster.run_for(100).expect("a run");
    cluster.kill_all().expect("no confirmed write is lost");
    let next = join(&mut cluster, "next", false);
    cluster.run_for(500).expect("a run");
    assert_eq!(status(&mut cluster, next, "complete"), false, "the replica looks for peers first");
    converge(&mut cluster);
    assert_eq!(status(&mut cluster, next, "complete"), true);
    assert_eq!(count(&mut cluster, next), 39);
    assert_eq!(value(&mut cluster, next, "k", DataType::PnCounter), -7);
}

#[test]
fn interrupted_bootstrap_falls_back_to_the_log() {
    let mut plan = logging();
    plan.batch = 1;
    plan.config.repair_bytes = 4096;
    let mut cluster = cluster(plan);
    let server = join(&mut cluster, "server", true);
    converge(&mut cluster);
    add(&mut cluster, server, 0..600);
    cluster.run_for(1_000).expect("a run");
    let joiner = join(&mut cluster, "newcomer", false);
    let until = cluster.now + 10_000;
    while count(&mut cluster, joiner) == 0 {
        assert!(cluster.step(until).expect("a step"), "the replica is bootstrapping");
    }
    assert!(count(&mut cluster, joiner) < 600, "it has all already");
    cluster.kill(server);
    cluster.run_for(60_000).expect("a run");
    assert_eq!(status(&mut cluster, joiner, "complete"), true);
    assert_eq!(count(&mut cluster, joiner), 600);
}

#[test]
fn queued_shares_survive_the_loss_of_all_replicas() {
    let mut plan = logging();
    plan.config.combine_above = 0;
    plan.config.combine_ms = 1_000;
    let mut cluster = cluster(plan);
    let first = join(&mut cluster, "first", true);
    converge(&mut cluster);
    operate(&mut cluster, first, "k", DataType::GCounter, KeyAction::Count(1));
    converge(&mut cluster);
    operate(&mut cluster, first, "k", DataType::GCounter, KeyAction::Count(2));
    cluster.run_for(100).expect("a run");
    cluster.kill_all().expect("no confirmed write is lost");
    assert!(cluster.pending_shares().count() > 0, "it was confirmed, and not sent to everyone");
    let next = join(&mut cluster, "next", false);
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, next, "k", DataType::GCounter), 3);
}

#[test]
fn snapshot_covers_trimmed_frames() {
    let mut cluster = cluster(logging());
    let first = join(&mut cluster, "first", true);
    let second = join(&mut cluster, "second", false);
    converge(&mut cluster);
    add(&mut cluster, first, 0..200);
    cluster.run_for(1_000).expect("a run");
    cluster.start_capture();
    for round in 0..4 {
        let before = snapshot_frames(&cluster);
        trigger_snapshot(&mut cluster, second, 200 + round);
        cluster.run_for(10_000).expect("a run");
        assert!(
            snapshot_frames(&cluster) > before,
            "round {round}: {} pieces, {before} before",
            snapshot_frames(&cluster)
        );
        assert!(cluster.log_mark.bytes < LOG_BYTES / 4, "{:?}", cluster.log_mark);
    }
    assert!(cluster.broker.log.is_trimmed());
    assert_eq!(cluster.pending_shares().count(), 0);
    cluster.kill_all().expect("no confirmed write is lost");
    let next = join(&mut cluster, "next", false);
    converge(&mut cluster);
    assert_eq!(count(&mut cluster, next), 204);
}

#[test]
fn heartbeats_do_not_evict_the_database_from_the_log() {
    let mut cluster = cluster(logging());
    let ids = ["first", "second", "third"].map(|name| join(&mut cluster, name, name == "first"));
    converge(&mut cluster);
    add(&mut cluster, ids[0], 0..20);
    let mut elapsed_ms = 0;
    // Each replica's awake period is limited. Renew it whenever half of it has passed, as real
    // hosts do.
    while !cluster.broker.log.is_trimmed() {
        ids.iter().for_each(|id| drop(cluster.wake(*id, 2 * HEARTBEAT_MS).expect("a wake")));
        cluster.run_for(HEARTBEAT_MS).expect("a run");
        elapsed_ms += HEARTBEAT_MS;
        assert!(elapsed_ms < 60 * 24 * 3_600_000, "the log does not fill: {:?}", cluster.log_mark);
    }
    cluster.kill_all().expect("no confirmed write is lost");
    let next = join(&mut cluster, "next", false);
    converge(&mut cluster);
    assert_eq!(count(&mut cluster, next), 20);
}

#[test]
fn successor_rewrites_an_interrupted_snapshot() {
    let mut cluster = cluster(logging());
    let ids = ["first", "second", "third"].map(|name| {
        let id = join(&mut cluster, name, name == "first");
        converge(&mut cluster);
        id
    });
    add(&mut cluster, ids[1], 0..600);
    cluster.run_for(1_000).expect("a run");
    // Slow down confirmations, so that the replica that writes the snapshot (`ids[0]`) can be
    // killed partway through it.
    cluster.plan.confirm_ms = 500;
    cluster.start_capture();
    trigger_snapshot(&mut cluster, ids[1], 600);
    let until = cluster.now + 20_000;
    while snapshot_frames(&cluster) == 0 {
        assert!(cluster.step(until).expect("a step"), "a snapshot is begun");
    }
    cluster.kill(ids[0]);
    let (begun, mark) = (snapshot_frames(&cluster), cluster.log_mark);
    cluster.run_for(20_000).expect("a run");
    assert!(cluster.log_mark.snapshot > mark.snapshot, "the snapshot is not complete");
    let writers: BTreeSet<SimNodeId> = cluster
        .captured()
        .iter()
        .filter(|(published, _)| published.route == Route::Log)
        .map(|(published, _)| published.from)
        .collect();
    assert_eq!(writers, BTreeSet::from([ids[0], ids[1]]));
    let all = snapshot_frames(&cluster) - begun;
    assert!(begun < all, "{begun} pieces before it was killed, {all} after: the snapshot was not interrupted");
    assert_eq!(cluster.pending_shares().count(), 0);
    // `ids[1]` took over after the kill and wrote a new snapshot. Replay only its frames into a
    // fresh replica, to check that they hold the whole database.
    let snapshot_frames = cluster.captured().into_iter().filter(|(published, _)| published.from == ids[1]);
    let bodies: Vec<Vec<u8>> = snapshot_frames
        .filter(|(published, _)| published.route == Route::Log)
        .map(|(published, _)| published.body.to_vec())
        .collect();
    let (end, pieces) = bodies.split_last().expect("a snapshot");
    assert!(pieces.iter().all(|body| is_snapshot_frame(body)) && !is_snapshot_frame(end));
    [ids[1], ids[2]].iter().for_each(|id| cluster.kill(*id));
    cluster.broker.bounds.log_bytes = 0;
    let mut plan = logging();
    plan.config.log_bytes = 0;
    cluster.plan = plan;
    let reader = join(&mut cluster, "reader", false);
    cluster.replay(reader, &bodies, true).expect("a replay");
    assert_eq!(count(&mut cluster, reader), 601);
}

/// Replaces the broker with an empty one. Call this while all replicas are suspended.
fn lose_disk(cluster: &mut SimCluster<'_>) {
    cluster.run_for(1_000).expect("a run");
    cluster.broker = dayfly_common::memory_broker::MemoryBroker::new(cluster.broker.bounds.clone());
}

/// Resumes a replica and makes it check whether the broker log has lost data. A real host does this
/// when it finds that the broker has lost the replica's inbox.
fn wake_and_verify_log(cluster: &mut SimCluster<'_>, id: SimNodeId) {
    cluster.wake(id, crate::AWAKE_MS).expect("a wake");
    cluster.call_core(id, Replica::doubt_log).expect("a call");
}

/// Kills all replicas, and returns the size of the set that a new replica restores from the log.
fn count_in_log(cluster: &mut SimCluster<'_>) -> usize {
    cluster.living().into_iter().for_each(|id| cluster.kill(id));
    let next = join(cluster, "next", false);
    converge(cluster);
    count(cluster, next)
}

#[test]
fn lost_log_is_rebuilt_despite_an_empty_combiner() {
    let mut cluster = cluster(logging());
    let old = join(&mut cluster, "old", true);
    add(&mut cluster, old, 0..200);
    cluster.suspend(old).expect("a freeze");
    lose_disk(&mut cluster);
    let joiner = join(&mut cluster, "newcomer", false);
    cluster.run_for(5_000).expect("a run");
    add(&mut cluster, joiner, 200..201);
    // Block the new replica's repair requests, so that it cannot fetch the missing data.
    cluster.publish_filter =
        Some(Box::new(move |id, frame| id != joiner || !matches!(frame.route, Route::One(_) | Route::Anyone)));
    wake_and_verify_log(&mut cluster, old);
    cluster.run_for(5_000).expect("a run");
    assert!(cluster.log_mark.snapshot > 0 && count(&mut cluster, joiner) == 1, "it has written a snapshot too early");
    assert_eq!(status(&mut cluster, old, "log")["checking"], true);
    cluster.publish_filter = None;
    cluster.run_for(60_000).expect("a run");
    assert_eq!(status(&mut cluster, old, "log")["checking"], false);
    assert_eq!(count_in_log(&mut cluster), 201);
}

#[test]
fn a_removal_that_only_a_late_replica_has_reaches_the_new_log() {
    let mut cluster = cluster(logging());
    let [early, late] = ["early", "late"].map(|name| join(&mut cluster, name, name == "early"));
    converge(&mut cluster);
    add(&mut cluster, early, 0..20);
    converge(&mut cluster);
    cluster.suspend(early).expect("a freeze");
    cluster.run_for(1_000).expect("a run");
    operate(&mut cluster, late, "set", DataType::OrSet, KeyAction::Remove(vec!["3".into()]));
    cluster.suspend(late).expect("a freeze");
    lose_disk(&mut cluster);
    for id in [early, late] {
        wake_and_verify_log(&mut cluster, id);
        cluster.run_for(60_000).expect("a run");
    }
    assert_eq!(count_in_log(&mut cluster), 19);
}

#[test]
fn verifying_a_complete_log_writes_no_snapshot() {
    let mut cluster = cluster(logging());
    let first = join(&mut cluster, "first", true);
    add(&mut cluster, first, 0..20);
    operate(&mut cluster, first, "set", DataType::OrSet, KeyAction::Remove(vec!["3".into()]));
    operate(&mut cluster, first, "k", DataType::GCounter, KeyAction::Count(1));
    converge(&mut cluster);
    cluster.start_capture();
    cluster.call_core(first, Replica::doubt_log).expect("a call");
    assert!(cluster.node(first).replaying.is_some());
    converge(&mut cluster);
    cluster.run_for(60_000).expect("a run");
    assert_eq!(snapshot_frames(&cluster), 0);
}

fn is_snapshot_frame(body: &[u8]) -> bool {
    matches!(Frame::decode(body, "simulated").expect("frames decode").body, FrameBody::Delta(_))
}

#[test]
fn rejected_snapshot_frame_is_retried() {
    let mut cluster = cluster(logging());
    let first = join(&mut cluster, "first", true);
    converge(&mut cluster);
    add(&mut cluster, first, 0..300);
    cluster.run_for(1_000).expect("a run");
    let mut snapshot_frame_count = 0;
    cluster.publish_filter = Some(Box::new(move |_, frame| {
        snapshot_frame_count += usize::from(frame.route == Route::Log);
        !(frame.route == Route::Log && snapshot_frame_count % 2 == 1)
    }));
    for round in 0..4 {
        trigger_snapshot(&mut cluster, first, 300 + round);
        cluster.run_for(30_000).expect("a run");
        assert!(cluster.log_mark.bytes < LOG_BYTES / 4, "round {round}: {:?}", cluster.log_mark);
    }
    assert!(cluster.broker.log.is_trimmed());
    cluster.kill_all().expect("no confirmed write is lost");
    let next = join(&mut cluster, "next", false);
    converge(&mut cluster);
    assert_eq!(count(&mut cluster, next), 304);
}

/// Returns a cluster whose only replica is new and must replay a log of 100 elements, one frame at
/// a time.
fn replica_with_long_replay() -> (SimCluster<'static>, SimNodeId) {
    let mut plan = logging();
    plan.batch = 1;
    let mut cluster = cluster(plan);
    let first = join(&mut cluster, "first", true);
    converge(&mut cluster);
    add(&mut cluster, first, 0..100);
    cluster.run_for(1_000).expect("a run");
    cluster.kill_all().expect("no confirmed write is lost");
    let next = join(&mut cluster, "next", false);
    (cluster, next)
}

#[test]
fn replay_restarts_after_a_freeze() {
    let (mut cluster, next) = replica_with_long_replay();
    let until = cluster.now + 10_000;
    while count(&mut cluster, next) < 50 {
        assert!(cluster.step(until).expect("a step"), "it reads");
    }
    cluster.freeze(next);
    cluster.run_for(10_000).expect("a run");
    assert_eq!(status(&mut cluster, next, "complete"), false);
    cluster.thaw(next).expect("a thaw");
    converge(&mut cluster);
    assert_eq!(count(&mut cluster, next), 100);
}

/// While it replays the log, a replica announces a placeholder instead of its state digest, and
/// peers do not compare states with it. It must therefore announce a real digest afterwards.
#[test]
fn replica_stops_reporting_loading_after_replay() {
    let (mut cluster, next) = replica_with_long_replay();
    converge(&mut cluster);
    cluster.start_capture();
    join(&mut cluster, "later", false);
    converge(&mut cluster);
    let frames = cluster.captured();
    let digests: Vec<Digest> =
        frames.iter().filter(|(published, _)| published.from == next).map(|(_, frame)| frame.root).collect();
    assert!(!digests.is_empty() && !digests.contains(&Digest::STILL_LOADING), "{digests:?}");
}

/// The host abandons the replay of a replica that completes from a peer, so no last batch arrives.
#[test]
fn replica_that_completes_from_a_peer_during_its_replay_serves_fresh_reads() {
    let mut cluster = cluster(logging());
    let first = join(&mut cluster, "first", true);
    converge(&mut cluster);
    add(&mut cluster, first, 0..3);
    cluster.freeze(first);
    let next = join(&mut cluster, "next", false);
    cluster.replay(next, &[], false).expect("a replay");
    assert_eq!(status(&mut cluster, next, "complete"), false);
    cluster.thaw(first).expect("a thaw");
    cluster.run_for(1_000).expect("a run");
    assert_eq!(status(&mut cluster, next, "complete"), true);
    for id in [first, next] {
        assert_eq!(fresh_reads::read(&mut cluster, id, "true").1, "true");
    }
}
