//! Tests overlays, in which replicas send deltas to their neighbours along a self-healing spanning
//! tree instead of broadcasting them.

use std::collections::{BTreeMap, BTreeSet};

use dayfly_core::cell::DataType;
use dayfly_core::effect::Route;
use dayfly_core::frame::{Frame, FrameBody};
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::types::KeyAction;

use crate::{cluster, config, converge, join, member_state, operate, value};

const INTERVAL_MS: u32 = 100;
/// Long enough to detect a silent neighbour (20 intervals) and rebuild the tree.
const RECOVERY_MS: u64 = 60 * INTERVAL_MS as u64;

/// Starts a converged ring of `count` replicas, each linked to `reach` neighbours on either side.
fn ring(count: usize, reach: usize) -> (SimCluster<'static>, Vec<SimNodeId>) {
    let mut plan = SimPlan::fault_free();
    plan.overlay_ms = Some(INTERVAL_MS);
    let mut cluster = cluster(plan);
    let ids: Vec<SimNodeId> = (0..count).map(|nth| join(&mut cluster, &name(nth), nth == 0)).collect();
    link(&mut cluster, &ids, reach);
    cluster.run_for(20 * u64::from(INTERVAL_MS)).expect("a run");
    converge(&mut cluster);
    (cluster, ids)
}

fn name(nth: usize) -> String {
    format!("member-{nth:02}")
}

fn link(cluster: &mut SimCluster<'_>, ids: &[SimNodeId], reach: usize) {
    let count = ids.len();
    for (at, id) in ids.iter().enumerate() {
        let adjacent = (1..=reach).flat_map(|step| [(at + step) % count, (at + count - step) % count]);
        let adjacent: BTreeSet<String> = adjacent.map(|at| cluster.node(ids[at]).name.clone()).collect();
        let adjacent: Vec<String> = adjacent.into_iter().filter(|name| *name != cluster.node(*id).name).collect();
        cluster.set_neighbours(*id, &adjacent, INTERVAL_MS).expect("neighbours");
    }
}

/// Adds a distinct element to the set at each of the given replicas.
fn all_write(cluster: &mut SimCluster<'_>, ids: &[SimNodeId], round: usize) {
    for id in ids {
        let element = format!("\"{}-{round}\"", id.0);
        operate(cluster, *id, "set", DataType::GSet, KeyAction::Add(vec![element]));
    }
}

fn elements(cluster: &mut SimCluster<'_>, id: SimNodeId) -> usize {
    value(cluster, id, "set", DataType::GSet).as_array().map_or(0, Vec::len)
}

/// Returns the number of store entries in the captured frames that replicas sent to their
/// neighbours, and the number of repair requests. Asserts that no frame was broadcast.
fn overlay_traffic(cluster: &SimCluster<'_>) -> (usize, usize) {
    let (mut elements, mut requests) = (0, 0);
    for (published, frame) in cluster.captured() {
        match frame.body {
            FrameBody::Link(link) => elements += link.chunk.entry_count(),
            FrameBody::RepairRequest(_) => requests += 1,
            FrameBody::RepairResponse(_) | FrameBody::Members(_) => {}
            other => panic!("{other:?} goes to {:?}", published.route),
        }
        assert!(matches!(published.route, Route::One(_)), "{:?}", published.route);
    }
    (elements, requests)
}

#[test]
fn no_replica_receives_an_entry_twice() {
    const COUNT: usize = 15;
    let (mut cluster, ids) = ring(COUNT, 2);
    cluster.start_capture();
    for round in 0..20 {
        all_write(&mut cluster, &ids, round);
        cluster.run_for(INTERVAL_MS.into()).expect("a run");
    }
    converge(&mut cluster);
    cluster.run_for(RECOVERY_MS).expect("a run");
    assert_eq!(elements(&mut cluster, ids[7]), 20 * COUNT);
    // Each element crosses each of the tree's `COUNT - 1` edges exactly once.
    assert_eq!(overlay_traffic(&cluster), (20 * COUNT * (COUNT - 1), 0), "elements and requests for repair");
    let silent_ms = cluster.captured().iter().map(|(published, _)| published.at).max().expect("frames were sent");
    assert!(cluster.now - silent_ms < 1_000, "heartbeats continue");
}

#[test]
fn write_propagates_one_hop_per_interval() {
    let (mut cluster, ids) = ring(7, 1);
    operate(&mut cluster, ids[3], "k", DataType::GCounter, KeyAction::Count(1));
    cluster.run_for(u64::from(INTERVAL_MS) + 10).expect("a run");
    let oracle = cluster.oracle.as_ref().expect("the oracle is enabled");
    assert!(oracle.history.writes.last().is_some_and(|write| write.confirmed), "an interval is over");
    cluster.run_for(6 * u64::from(INTERVAL_MS)).expect("a run");
    for id in ids {
        assert_eq!(value(&mut cluster, id, "k", DataType::GCounter), 1);
    }
}

#[test]
fn write_is_confirmed_without_a_live_neighbour() {
    let mut plan = SimPlan::fault_free();
    plan.overlay_ms = Some(INTERVAL_MS);
    let mut cluster = cluster(plan);
    let first = join(&mut cluster, "first", true);
    cluster.set_neighbours(first, &["second".to_owned()], INTERVAL_MS).expect("neighbours");
    operate(&mut cluster, first, "k", DataType::GCounter, KeyAction::Count(1));
    cluster.run_for(500).expect("a run");
    assert!(cluster.oracle.as_ref().is_some_and(|oracle| oracle.history.writes[0].confirmed));
    let second = join(&mut cluster, "second", false);
    cluster.set_neighbours(second, &["first".to_owned()], INTERVAL_MS).expect("neighbours");
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, second, "k", DataType::GCounter), 1);
}

/// Kills or freezes replica `victim` (0 is the tree's root) during writes. Checks that the others
/// converge, and then propagate new writes without repair.
fn check_recovery_from_loss(victim: usize, is_killed: bool) {
    const COUNT: usize = 9;
    let (mut cluster, ids) = ring(COUNT, 2);
    all_write(&mut cluster, &ids, 0);
    if is_killed {
        cluster.kill(ids[victim]);
    } else {
        cluster.freeze(ids[victim]);
    }
    let others: Vec<SimNodeId> = ids.iter().copied().filter(|id| *id != ids[victim]).collect();
    for round in 1..=3 {
        all_write(&mut cluster, &others, round);
        cluster.run_for(RECOVERY_MS / 3).expect("a run");
    }
    cluster.run_for(RECOVERY_MS).expect("a run");
    let count = elements(&mut cluster, others[0]);
    assert!(count >= 3 * (COUNT - 1), "{count}");
    for id in &others {
        assert_eq!(elements(&mut cluster, *id), count, "{}", cluster.node(*id).name);
    }
    cluster.start_capture();
    all_write(&mut cluster, &others, 4);
    cluster.run_for(RECOVERY_MS).expect("a run");
    assert_eq!(overlay_traffic(&cluster), ((COUNT - 1) * (COUNT - 2), 0), "the tree is whole again");
    if !is_killed {
        cluster.thaw(ids[victim]).expect("a thaw");
        converge(&mut cluster);
        let all = elements(&mut cluster, others[0]);
        assert_eq!(elements(&mut cluster, ids[victim]), all);
    }
}

#[test]
fn tree_recovers_when_its_root_is_killed() {
    check_recovery_from_loss(0, true);
}

#[test]
fn tree_recovers_when_a_non_root_is_killed() {
    check_recovery_from_loss(2, true);
}

#[test]
fn tree_recovers_when_its_root_is_frozen() {
    check_recovery_from_loss(0, false);
}

#[test]
fn tree_recovers_when_a_non_root_is_frozen() {
    check_recovery_from_loss(1, false);
}

#[test]
fn lost_frame_is_repaired_without_lasting_overhead() {
    let (mut cluster, ids) = ring(5, 1);
    let name = cluster.plan.config.cluster.clone();
    let mut left = 1;
    cluster.filter = Some(Box::new(move |in_transit| {
        let is_write = matches!(Frame::decode(in_transit.body, &name).expect("frames decode").body,
            FrameBody::Link(link) if !link.chunk.is_empty());
        if is_write && left > 0 {
            left -= 1;
            return false;
        }
        true
    }));
    all_write(&mut cluster, &ids[2..3], 0);
    cluster.run_for(RECOVERY_MS).expect("a run");
    cluster.filter = None;
    converge(&mut cluster);
    for id in &ids {
        assert_eq!(elements(&mut cluster, *id), 1, "{}", cluster.node(*id).name);
    }
    cluster.start_capture();
    all_write(&mut cluster, &ids, 1);
    cluster.run_for(RECOVERY_MS).expect("a run");
    assert_eq!(overlay_traffic(&cluster), (5 * 4, 0));
}

#[test]
fn partitioned_halves_converge() {
    const COUNT: usize = 8;
    let (mut cluster, ids) = ring(COUNT, 2);
    let half: BTreeSet<String> = (0..COUNT / 2).map(name).collect();
    let names: BTreeMap<SimNodeId, String> = ids.iter().map(|id| (*id, cluster.node(*id).name.clone())).collect();
    cluster.filter = Some(Box::new(move |in_transit| {
        in_transit.to.is_none_or(|to| half.contains(to) == half.contains(&names[&in_transit.from]))
    }));
    for round in 0..4 {
        all_write(&mut cluster, &ids, round);
        cluster.run_for(RECOVERY_MS / 2).expect("a run");
    }
    assert_eq!(elements(&mut cluster, ids[1]), 4 * COUNT / 2, "the other half was not heard");
    cluster.filter = None;
    cluster.run_for(RECOVERY_MS).expect("a run");
    converge(&mut cluster);
    for id in &ids {
        assert_eq!(elements(&mut cluster, *id), 4 * COUNT, "{}", cluster.node(*id).name);
    }
    cluster.start_capture();
    all_write(&mut cluster, &ids, 9);
    cluster.run_for(RECOVERY_MS).expect("a run");
    assert_eq!(overlay_traffic(&cluster), (COUNT * (COUNT - 1), 0));
}

#[test]
fn membership_spreads_beyond_neighbours() {
    let (mut cluster, ids) = ring(7, 1);
    assert_eq!(member_state(&mut cluster, ids[0], &name(3)).as_deref(), Some("awake"));
    cluster.leave(ids[3]).expect("a graceful shutdown");
    cluster.run_for(RECOVERY_MS).expect("a run");
    assert_eq!(member_state(&mut cluster, ids[0], &name(3)).as_deref(), Some("gone"));
}

#[test]
fn clearing_all_neighbours_restores_broadcast() {
    let (mut cluster, ids) = ring(4, 1);
    all_write(&mut cluster, &ids, 0);
    for id in &ids {
        cluster.set_neighbours(*id, &[], 0).expect("no neighbours");
    }
    cluster.plan.overlay_ms = None;
    converge(&mut cluster);
    cluster.start_capture();
    all_write(&mut cluster, &ids, 1);
    converge(&mut cluster);
    assert_eq!(elements(&mut cluster, ids[0]), 8);
    let is_everyone = |(published, frame): &(_, Frame)| {
        let published: &&dayfly_simulation::cluster::PublishedFrame = published;
        matches!((&frame.body, &published.route), (FrameBody::Delta(_), Route::Everyone))
    };
    assert_eq!(cluster.captured().iter().filter(|captured| is_everyone(captured)).count(), 4);
}

#[test]
fn replica_can_rejoin_the_overlay() {
    let (mut cluster, ids) = ring(3, 1);
    all_write(&mut cluster, &ids, 0);
    cluster.run_for(RECOVERY_MS).expect("a run");
    cluster.set_neighbours(ids[2], &[], 0).expect("no neighbours");
    link(&mut cluster, &ids, 1);
    cluster.run_for(RECOVERY_MS).expect("a run");
    cluster.start_capture();
    all_write(&mut cluster, &ids, 1);
    cluster.run_for(RECOVERY_MS).expect("a run");
    converge(&mut cluster);
    assert_eq!(overlay_traffic(&cluster), (3 * 2, 0), "no frame of the restarted overlay is discarded as stale");
}

#[test]
fn invalid_neighbours_are_rejected_without_effect() {
    let (mut cluster, ids) = ring(3, 1);
    let many: Vec<String> = (0..65).map(|nth| format!("m{nth}")).collect();
    let own = cluster.node(ids[0]).name.clone();
    let bad: [(&[String], u32, &str); 6] = [
        (&many, 100, "at most 64, not 65"),
        (&["Upper".to_owned()], 100, "\"Upper\""),
        (&[own], 100, "the replica itself"),
        (&["a".to_owned(), "b".to_owned(), "a".to_owned()], 100, "\"a\" is repeated at position 2"),
        (&["a".to_owned()], 9, "10 to 60000, not 9"),
        (&["a".to_owned()], 60_001, "not 60001"),
    ];
    for (names, interval_ms, part) in bad {
        let rejected = cluster.set_neighbours(ids[0], names, interval_ms).expect_err("it is out of bounds");
        assert!(format!("{rejected:#}").contains(part), "{part:?} is missing in: {rejected:#}");
    }
    cluster.start_capture();
    all_write(&mut cluster, &ids, 0);
    cluster.run_for(RECOVERY_MS).expect("a run");
    assert_eq!(overlay_traffic(&cluster), (3 * 2, 0), "the neighbours are unchanged");

    let mut plan = SimPlan::fault_free();
    plan.config.log_bytes = 16 << 20;
    let mut logged = crate::cluster(plan);
    let config = config(&logged.plan, "logged", true);
    let id = logged.start(config, 0).expect("a start");
    let rejected = logged.set_neighbours(id, &["a".to_owned()], 100).expect_err("it has a log");
    assert!(format!("{rejected:#}").contains("log-bytes must be 0"), "{rejected:#}");
}
