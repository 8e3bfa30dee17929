//! Tests the broker log, which restores the database after all replicas have died, and the
//! snapshots that allow the log to be trimmed.

use std::collections::BTreeSet;

use dayfly_core::cell::DataType;
use dayfly_core::digest::Digest;
use dayfly_core::effect::Route;
use dayfly_core::frame::{Body, Frame};
use dayfly_core::replica::Replica;
use dayfly_simulation::cluster::Cluster;
use dayfly_simulation::node::NodeId;
use dayfly_simulation::plan::Plan;
use dayfly_simulation::types::Deed;

use crate::{agree, cluster, join, operate, status, value};

const LOG_BYTES: u64 = 16 << 20;
/// Interval at which an idle replica announces a new awake period.
const BEAT_MS: u64 = 30_000;

fn logging() -> Plan {
    let mut plan = Plan::calm();
    plan.config.log_bytes = LOG_BYTES;
    plan.config.frame_bytes = 4096;
    plan.config.repair_bytes = 32 * 1024;
    plan
}

/// Adds the elements to the set, one frame per element.
fn add(cluster: &mut Cluster<'_>, id: NodeId, elements: std::ops::Range<u64>) {
    for element in elements {
        operate(cluster, id, "set", DataType::OrSet, Deed::Add(vec![element.to_string()]));
        cluster.run_for(10).expect("a run");
    }
}

/// Returns the size of the set at a replica.
fn count(cluster: &mut Cluster<'_>, id: NodeId) -> usize {
    value(cluster, id, "set", DataType::OrSet).as_array().map_or(0, Vec::len)
}

/// Returns the number of captured snapshot frames.
fn pieces(cluster: &Cluster<'_>) -> usize {
    cluster.published.iter().flatten().filter(|published| published.route == Route::Log).count()
}

/// Pads the broker log so that a snapshot is due, and writes `element`, whose frame announces the
/// new log size.
fn fill(cluster: &mut Cluster<'_>, id: NodeId, element: u64) {
    cluster.fill_log();
    add(cluster, id, element..element + 1);
}

#[test]
fn all_killed_are_brought_back_by_the_log() {
    let mut cluster = cluster(logging());
    let first = join(&mut cluster, "first", true);
    let second = join(&mut cluster, "second", false);
    agree(&mut cluster);
    add(&mut cluster, first, 0..20);
    add(&mut cluster, second, 20..40);
    operate(&mut cluster, first, "set", DataType::OrSet, Deed::Remove(vec!["3".into()]));
    operate(&mut cluster, second, "k", DataType::PnCounter, Deed::Count(-7));
    cluster.run_for(100).expect("a run");
    cluster.fall().expect("no confirmed write is lost");
    let next = join(&mut cluster, "next", false);
    cluster.run_for(500).expect("a run");
    assert_eq!(status(&mut cluster, next, "complete"), false, "the replica looks for peers first");
    agree(&mut cluster);
    assert_eq!(status(&mut cluster, next, "complete"), true);
    assert_eq!(count(&mut cluster, next), 39);
    assert_eq!(value(&mut cluster, next, "k", DataType::PnCounter), -7);
}

#[test]
fn one_that_was_served_a_part_before_the_last_was_killed_reads_the_log() {
    let mut plan = logging();
    plan.batch = 1;
    plan.config.repair_bytes = 4096;
    let mut cluster = cluster(plan);
    let server = join(&mut cluster, "server", true);
    agree(&mut cluster);
    add(&mut cluster, server, 0..600);
    cluster.run_for(1_000).expect("a run");
    let newcomer = join(&mut cluster, "newcomer", false);
    let until = cluster.now + 10_000;
    while count(&mut cluster, newcomer) == 0 {
        assert!(cluster.step(until).expect("a step"), "the replica is bootstrapping");
    }
    assert!(count(&mut cluster, newcomer) < 600, "it has all already");
    cluster.kill(server);
    cluster.run_for(60_000).expect("a run");
    assert_eq!(status(&mut cluster, newcomer, "complete"), true);
    assert_eq!(count(&mut cluster, newcomer), 600);
}

#[test]
fn what_waited_for_the_combiner_is_brought_back_as_well() {
    let mut plan = logging();
    plan.config.combine_above = 0;
    plan.config.combine_ms = 1_000;
    let mut cluster = cluster(plan);
    let first = join(&mut cluster, "first", true);
    agree(&mut cluster);
    operate(&mut cluster, first, "k", DataType::GCounter, Deed::Count(1));
    agree(&mut cluster);
    operate(&mut cluster, first, "k", DataType::GCounter, Deed::Count(2));
    cluster.run_for(100).expect("a run");
    cluster.fall().expect("no confirmed write is lost");
    assert!(cluster.mail_of_combiner().count() > 0, "it was confirmed, and not sent to everyone");
    let next = join(&mut cluster, "next", false);
    agree(&mut cluster);
    assert_eq!(value(&mut cluster, next, "k", DataType::GCounter), 3);
}

#[test]
fn a_snapshot_covers_what_the_log_forgot() {
    let mut cluster = cluster(logging());
    let first = join(&mut cluster, "first", true);
    let second = join(&mut cluster, "second", false);
    agree(&mut cluster);
    add(&mut cluster, first, 0..200);
    cluster.run_for(1_000).expect("a run");
    cluster.tap();
    for round in 0..4 {
        let before = pieces(&cluster);
        fill(&mut cluster, second, 200 + round);
        cluster.run_for(10_000).expect("a run");
        assert!(pieces(&cluster) > before, "round {round}: {} pieces, {before} before", pieces(&cluster));
        assert!(cluster.log_mark.bytes < LOG_BYTES / 4, "{:?}", cluster.log_mark);
    }
    assert!(cluster.broker.log.is_trimmed());
    assert_eq!(cluster.mail_of_combiner().count(), 0);
    cluster.fall().expect("no confirmed write is lost");
    let next = join(&mut cluster, "next", false);
    agree(&mut cluster);
    assert_eq!(count(&mut cluster, next), 204);
}

#[test]
fn what_idle_replicas_say_does_not_push_the_database_out_of_the_log() {
    let mut cluster = cluster(logging());
    let ids = ["first", "second", "third"].map(|name| join(&mut cluster, name, name == "first"));
    agree(&mut cluster);
    add(&mut cluster, ids[0], 0..20);
    let mut lasts_ms = 0;
    // Extend each awake period halfway through, as hosts do.
    while !cluster.broker.log.is_trimmed() {
        ids.iter().for_each(|id| drop(cluster.wake(*id, 2 * BEAT_MS).expect("a wake")));
        cluster.run_for(BEAT_MS).expect("a run");
        lasts_ms += BEAT_MS;
        assert!(lasts_ms < 60 * 24 * 3_600_000, "the log does not fill: {:?}", cluster.log_mark);
    }
    cluster.fall().expect("no confirmed write is lost");
    let next = join(&mut cluster, "next", false);
    agree(&mut cluster);
    assert_eq!(count(&mut cluster, next), 20);
}

#[test]
fn a_combiner_killed_in_the_midst_of_a_snapshot_has_a_successor_that_writes_it() {
    let mut cluster = cluster(logging());
    let ids = ["first", "second", "third"].map(|name| {
        let id = join(&mut cluster, name, name == "first");
        agree(&mut cluster);
        id
    });
    add(&mut cluster, ids[1], 0..600);
    cluster.run_for(1_000).expect("a run");
    // Slow confirmations stretch out the snapshot, so that the combiner can be killed partway
    // through it.
    cluster.plan.confirm_ms = 500;
    cluster.tap();
    fill(&mut cluster, ids[1], 600);
    let until = cluster.now + 20_000;
    while pieces(&cluster) == 0 {
        assert!(cluster.step(until).expect("a step"), "a snapshot is begun");
    }
    cluster.kill(ids[0]);
    let (begun, mark) = (pieces(&cluster), cluster.log_mark);
    cluster.run_for(20_000).expect("a run");
    assert!(cluster.log_mark.snapshot > mark.snapshot, "the snapshot is not complete");
    let writers: BTreeSet<NodeId> = cluster
        .tapped()
        .iter()
        .filter(|(published, _)| published.route == Route::Log)
        .map(|(published, _)| published.from)
        .collect();
    assert_eq!(writers, BTreeSet::from([ids[0], ids[1]]));
    let all = pieces(&cluster) - begun;
    assert!(begun < all, "{begun} pieces before it was killed, {all} after: the snapshot was not interrupted");
    assert_eq!(cluster.mail_of_combiner().count(), 0);
    // The successor's snapshot alone must contain the whole database.
    let pieces = cluster.tapped().into_iter().filter(|(published, _)| published.from == ids[1]);
    let bodies: Vec<Vec<u8>> = pieces
        .filter(|(published, _)| published.route == Route::Log)
        .map(|(published, _)| published.body.to_vec())
        .collect();
    assert!(bodies.iter().all(|body| is_piece(body)));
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
fn lose_disk(cluster: &mut Cluster<'_>) {
    cluster.run_for(1_000).expect("a run");
    cluster.broker = dayfly_host::memory_broker::Broker::new(cluster.broker.bounds.clone());
}

/// Wakes a replica and makes it verify the log, as a host does on finding that its inbox is gone.
fn wake_in_doubt(cluster: &mut Cluster<'_>, id: NodeId) {
    cluster.wake(id, crate::LEASE_MS).expect("a wake");
    cluster.call_core(id, Replica::doubt_log).expect("a call");
}

/// Kills all replicas, and returns the size of the set that a new replica restores from the log.
fn count_in_log(cluster: &mut Cluster<'_>) -> usize {
    cluster.living().into_iter().for_each(|id| cluster.kill(id));
    let next = join(cluster, "next", false);
    agree(cluster);
    count(cluster, next)
}

#[test]
fn a_lost_log_is_filled_though_the_combiner_is_a_newcomer_that_lacks_the_database_at_first() {
    let mut cluster = cluster(logging());
    let old = join(&mut cluster, "old", true);
    add(&mut cluster, old, 0..200);
    cluster.suspend(old).expect("a freeze");
    lose_disk(&mut cluster);
    let newcomer = join(&mut cluster, "newcomer", false);
    cluster.run_for(5_000).expect("a run");
    add(&mut cluster, newcomer, 200..201);
    // Block the new replica's repair requests, so that it cannot fetch the missing data.
    cluster.gate =
        Some(Box::new(move |id, frame| id != newcomer || !matches!(frame.route, Route::One(_) | Route::Anyone)));
    wake_in_doubt(&mut cluster, old);
    cluster.run_for(5_000).expect("a run");
    assert!(cluster.log_mark.snapshot > 0 && count(&mut cluster, newcomer) == 1, "it has written a snapshot too early");
    assert_eq!(status(&mut cluster, old, "log")["checking"], true);
    cluster.gate = None;
    cluster.run_for(60_000).expect("a run");
    assert_eq!(status(&mut cluster, old, "log")["checking"], false);
    assert_eq!(count_in_log(&mut cluster), 201);
}

#[test]
fn a_removal_that_only_a_late_replica_has_reaches_the_new_log() {
    let mut cluster = cluster(logging());
    let [early, late] = ["early", "late"].map(|name| join(&mut cluster, name, name == "early"));
    agree(&mut cluster);
    add(&mut cluster, early, 0..20);
    agree(&mut cluster);
    cluster.suspend(early).expect("a freeze");
    cluster.run_for(1_000).expect("a run");
    operate(&mut cluster, late, "set", DataType::OrSet, Deed::Remove(vec!["3".into()]));
    cluster.suspend(late).expect("a freeze");
    lose_disk(&mut cluster);
    for id in [early, late] {
        wake_in_doubt(&mut cluster, id);
        cluster.run_for(60_000).expect("a run");
    }
    assert_eq!(count_in_log(&mut cluster), 19);
}

#[test]
fn a_log_that_has_everything_is_read_and_gets_no_snapshot() {
    let mut cluster = cluster(logging());
    let first = join(&mut cluster, "first", true);
    add(&mut cluster, first, 0..20);
    operate(&mut cluster, first, "set", DataType::OrSet, Deed::Remove(vec!["3".into()]));
    operate(&mut cluster, first, "k", DataType::GCounter, Deed::Count(1));
    agree(&mut cluster);
    cluster.tap();
    cluster.call_core(first, Replica::doubt_log).expect("a call");
    assert!(cluster.node(first).replaying.is_some());
    agree(&mut cluster);
    cluster.run_for(60_000).expect("a run");
    assert_eq!(pieces(&cluster), 0);
}

fn is_piece(body: &[u8]) -> bool {
    matches!(Frame::decode(body, "simulated").expect("frames decode").body, Body::Delta(_))
}

#[test]
fn a_piece_that_the_broker_refused_is_written_again() {
    let mut cluster = cluster(logging());
    let first = join(&mut cluster, "first", true);
    agree(&mut cluster);
    add(&mut cluster, first, 0..300);
    cluster.run_for(1_000).expect("a run");
    let mut count_of_pieces = 0;
    cluster.gate = Some(Box::new(move |_, frame| {
        count_of_pieces += usize::from(frame.route == Route::Log);
        !(frame.route == Route::Log && count_of_pieces % 2 == 1)
    }));
    for round in 0..4 {
        fill(&mut cluster, first, 300 + round);
        cluster.run_for(30_000).expect("a run");
        assert!(cluster.log_mark.bytes < LOG_BYTES / 4, "round {round}: {:?}", cluster.log_mark);
    }
    assert!(cluster.broker.log.is_trimmed());
    cluster.fall().expect("no confirmed write is lost");
    let next = join(&mut cluster, "next", false);
    agree(&mut cluster);
    assert_eq!(count(&mut cluster, next), 304);
}

/// Returns a cluster whose only replica is new and must replay a log of 100 elements, one frame at
/// a time.
fn reader_of_many_pieces() -> (Cluster<'static>, NodeId) {
    let mut plan = logging();
    plan.batch = 1;
    let mut cluster = cluster(plan);
    let first = join(&mut cluster, "first", true);
    agree(&mut cluster);
    add(&mut cluster, first, 0..100);
    cluster.run_for(1_000).expect("a run");
    cluster.fall().expect("no confirmed write is lost");
    let next = join(&mut cluster, "next", false);
    (cluster, next)
}

#[test]
fn a_reader_frozen_in_the_midst_of_the_log_begins_it_anew() {
    let (mut cluster, next) = reader_of_many_pieces();
    let until = cluster.now + 10_000;
    while count(&mut cluster, next) < 50 {
        assert!(cluster.step(until).expect("a step"), "it reads");
    }
    cluster.freeze(next);
    cluster.run_for(10_000).expect("a run");
    assert_eq!(status(&mut cluster, next, "complete"), false);
    cluster.thaw(next).expect("a thaw");
    agree(&mut cluster);
    assert_eq!(count(&mut cluster, next), 100);
}

/// Peers do not compare states with a replica whose state digest says that it is still loading, so
/// it must announce a real digest after the replay.
#[test]
fn who_has_read_the_log_in_pieces_says_that_it_is_done() {
    let (mut cluster, next) = reader_of_many_pieces();
    agree(&mut cluster);
    cluster.tap();
    join(&mut cluster, "later", false);
    agree(&mut cluster);
    let frames = cluster.tapped();
    let told: Vec<Digest> =
        frames.iter().filter(|(published, _)| published.from == next).map(|(_, frame)| frame.root).collect();
    assert!(!told.is_empty() && !told.contains(&Digest::STILL_LOADING), "{told:?}");
}
