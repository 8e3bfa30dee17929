//! Tests how new replicas bootstrap from their peers, with lost frames and killed peers.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use dayfly_core::cell::DataType;
use dayfly_core::dot::{Dot, Era, Seq};
use dayfly_core::frame::{Frame, FrameBody, RepairResponse};
use dayfly_core::intervals::DotSet;
use dayfly_core::member::MemberRecord;
use dayfly_core::snapshot::LogGrowth;
use dayfly_core::store::{DotRange, DotRanges};
use dayfly_simulation::bulk::BulkSet;
use dayfly_simulation::client::write_request;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::instance::CoreFactory;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::types::{KeyAction, SimOperation};

use crate::{cluster, converge, join, operate, start_preloaded, status, value};

const BULK_SET: BulkSet = BulkSet { writers: 20, per_writer: 1_000 };

fn none() -> BTreeSet<u64> {
    BTreeSet::new()
}

/// Starts `count` replicas preloaded with `BULK_SET`, and waits until they have converged.
fn servers(cluster: &mut SimCluster<'_>, count: usize) -> Vec<SimNodeId> {
    let ids: Vec<SimNodeId> =
        (0..count).map(|nth| start_preloaded(cluster, &format!("server-{nth}"), BULK_SET, &none(), &none())).collect();
    ids.iter().for_each(|id| drop(cluster.wake(*id, crate::AWAKE_MS).expect("a wake")));
    converge(cluster);
    ids
}

fn small_frames() -> SimPlan {
    let mut plan = SimPlan::fault_free();
    plan.config.frame_bytes = 4096;
    plan.config.repair_bytes = 32 * 1024;
    plan
}

/// Returns the number of captured repair response frames, and how many of them overlap a range that
/// an earlier frame had already delivered. `lost` holds the indexes of undelivered frames. Empty
/// frames never count as overlapping.
fn count_response_frames(cluster: &SimCluster<'_>, lost: &BTreeSet<usize>) -> (usize, usize) {
    let (mut count, mut duplicates) = (0, 0);
    let mut arrived = DotRanges::default();
    for (_, frame) in cluster.captured() {
        let FrameBody::RepairResponse(response) = frame.body else { continue };
        if response.chunk.is_empty() {
            count += 1;
            continue;
        }
        let mut rest: DotRanges = [response.covers].into_iter().collect();
        arrived.iter().for_each(|range| rest.remove(range));
        duplicates += usize::from(rest != [response.covers].into_iter().collect());
        if !lost.contains(&count) {
            arrived.insert(response.covers);
        }
        count += 1;
    }
    (count, duplicates)
}

/// Drops every `nth` repair response frame. Returns a shared set that collects the indexes of the
/// dropped frames.
fn lose_every(cluster: &mut SimCluster<'_>, nth: usize) -> Rc<RefCell<BTreeSet<usize>>> {
    let lost = Rc::new(RefCell::new(BTreeSet::new()));
    let (log, mut count) = (lost.clone(), 0);
    let name = cluster.plan.config.cluster.clone();
    cluster.filter = Some(Box::new(move |in_transit| {
        if !matches!(Frame::decode(in_transit.body, &name).expect("frames decode").body, FrameBody::RepairResponse(_)) {
            return true;
        }
        count += 1;
        let is_lost = count % nth == 0;
        if is_lost {
            log.borrow_mut().insert(count - 1);
        }
        !is_lost
    }));
    lost
}

#[test]
fn peers_serve_bootstrap_in_parallel_without_overlap() {
    let mut cluster = cluster(small_frames());
    servers(&mut cluster, 3);
    cluster.start_capture();
    let joiner = join(&mut cluster, "newcomer", false);
    converge(&mut cluster);
    assert_eq!(status(&mut cluster, joiner, "entries"), BULK_SET.len());
    let tapped = cluster.captured();
    let serving: BTreeSet<SimNodeId> = tapped
        .iter()
        .filter(|(_, frame)| matches!(frame.body, FrameBody::RepairResponse(_)))
        .map(|(published, _)| published.from)
        .collect();
    assert!(serving.len() >= 2, "one alone served");
    let (count, duplicates) = count_response_frames(&cluster, &none_lost());
    assert!(count > 80, "{count} pieces: too few to say anything");
    assert_eq!(duplicates, 0, "of {count} pieces {duplicates} came again");
}

fn none_lost() -> BTreeSet<usize> {
    BTreeSet::new()
}

#[test]
fn bootstrap_resends_only_lost_frames() {
    for nth in [2, 3, 5, 10] {
        let mut cluster = cluster(small_frames());
        servers(&mut cluster, 3);
        cluster.start_capture();
        let lost = lose_every(&mut cluster, nth);
        let joiner = join(&mut cluster, "newcomer", false);
        converge(&mut cluster);
        assert_eq!(status(&mut cluster, joiner, "entries"), BULK_SET.len(), "every {nth}th lost");
        assert_eq!(status(&mut cluster, joiner, "complete"), true);
        let (count, duplicates) = count_response_frames(&cluster, &lost.borrow());
        assert!(lost.borrow().len() >= count / nth, "{} of {count} were lost", lost.borrow().len());
        assert_eq!(duplicates, 0, "every {nth}th lost: of {count} pieces {duplicates} came again");
    }
}

#[test]
fn killed_server_causes_at_most_one_duplicate_frame() {
    for killed_after in [1, 3, 7, 20, 45] {
        let mut cluster = cluster(small_frames());
        let ids = servers(&mut cluster, 2);
        cluster.freeze(ids[1]);
        cluster.start_capture();
        let joiner = join(&mut cluster, "newcomer", false);
        let until = cluster.now + 10_000;
        while count_response_frames(&cluster, &none_lost()).0 < killed_after {
            assert!(cluster.step(until).expect("a step"), "the first server sends {killed_after} pieces");
        }
        cluster.kill(ids[0]);
        let before = count_response_frames(&cluster, &none_lost()).0;
        cluster.wake(ids[1], crate::AWAKE_MS).expect("a wake");
        converge(&mut cluster);
        assert_eq!(status(&mut cluster, joiner, "entries"), BULK_SET.len());
        let (count, duplicates) = count_response_frames(&cluster, &none_lost());
        assert!(count > before, "the second server sent the rest");
        assert!(duplicates <= 1, "killed after {killed_after}: {duplicates} of {count} pieces came again");
    }
}

#[test]
fn two_replicas_bootstrap_concurrently() {
    let mut cluster = cluster(small_frames());
    servers(&mut cluster, 1);
    let first = join(&mut cluster, "newcomer-1", false);
    let second = join(&mut cluster, "newcomer-2", false);
    converge(&mut cluster);
    for id in [first, second] {
        assert_eq!(status(&mut cluster, id, "entries"), BULK_SET.len());
        assert_eq!(status(&mut cluster, id, "complete"), true);
    }
}

#[test]
fn partial_bootstrap_survives_loss_of_only_server() {
    let mut cluster = cluster(small_frames());
    let ids = servers(&mut cluster, 1);
    let joiner = join(&mut cluster, "newcomer", false);
    let until = cluster.now + 10_000;
    while status(&mut cluster, joiner, "entries").as_u64() < Some(5_000) {
        assert!(cluster.step(until).expect("a step"), "the replica is bootstrapping");
    }
    cluster.kill(ids[0]);
    cluster.run_for(100).expect("a run");
    let kept = status(&mut cluster, joiner, "entries").as_u64().expect("a number");
    assert!((5_000..BULK_SET.len()).contains(&kept), "it has {kept} entries");
    assert_eq!(status(&mut cluster, joiner, "complete"), false, "it knows that there is more");
    // The only peer was killed, but the time for which it promised to keep running has not ended,
    // so the new replica waits for it. Within 30 seconds the new replica must give up and finish
    // bootstrapping with the data that it has.
    cluster.run_for(30_000).expect("a run");
    assert_eq!(status(&mut cluster, joiner, "complete"), true, "no other replica has the database");
    let third = join(&mut cluster, "third", false);
    converge(&mut cluster);
    assert_eq!(status(&mut cluster, third, "entries"), kept);
}

#[test]
fn cluster_survives_immediate_loss_of_founder() {
    let mut cluster = cluster(SimPlan::fault_free());
    let founder = join(&mut cluster, "founder", true);
    let second = join(&mut cluster, "second", false);
    let third = join(&mut cluster, "third", false);
    cluster.run_for(1).expect("a run");
    cluster.kill(founder);
    let took_ms = converge(&mut cluster);
    assert!(took_ms <= 30_000, "it took {took_ms} ms");
    for id in [second, third] {
        assert_eq!(status(&mut cluster, id, "complete"), true);
    }
}

/// Writes `value` to each of the named registers, in batches of twenty.
fn set_all(cluster: &mut SimCluster<'_>, id: SimNodeId, names: &[String], value: &str) {
    for names in names.chunks(20) {
        let set = |name: &String| SimOperation {
            name: name.clone(),
            data_type: DataType::LwwRegister,
            action: KeyAction::Set(format!("\"{value} of {name}\"")),
        };
        let operations: Vec<SimOperation> = names.iter().map(set).collect();
        let (response, _) = cluster.operate(id, &write_request(&operations), &operations).expect("a batch");
        assert_eq!(response.status, 200);
    }
}

#[test]
fn interrupted_repair_never_leaves_a_register_empty() {
    let mut partial_runs = 0;
    // Repair sends entries in order of writer id, and the two writer ids are random. Across these
    // four seeds, each writer comes first at least once.
    for (seed, killed_after) in (1..=4).flat_map(|seed| (1..8).map(move |frames| (seed, frames))) {
        let mut cluster = SimCluster::new(seed, small_frames(), &CoreFactory);
        let server = join(&mut cluster, "server", true);
        let keeper = join(&mut cluster, "keeper", false);
        converge(&mut cluster);
        // Write at both replicas. Repair sends its data sorted by dot, so some removed entries are
        // then sent before the entries that replace them, and some after.
        let names = |of: &str| (0..200).map(|nth| format!("{of}-{nth}")).collect::<Vec<String>>();
        let (by_server, by_keeper) = (names("server"), names("keeper"));
        set_all(&mut cluster, server, &by_server, "old");
        set_all(&mut cluster, keeper, &by_keeper, "old");
        converge(&mut cluster);
        let name = cluster.plan.config.cluster.clone();
        cluster.filter = Some(Box::new(move |in_transit| {
            let is_delta =
                matches!(Frame::decode(in_transit.body, &name).expect("frames decode").body, FrameBody::Delta(_));
            !(is_delta && in_transit.to == Some("keeper"))
        }));
        let all: Vec<String> = by_server.into_iter().chain(by_keeper).collect();
        set_all(&mut cluster, server, &all, "new");
        cluster.start_capture();
        let until = cluster.now + 10_000;
        while count_response_frames(&cluster, &none_lost()).0 < killed_after {
            assert!(cluster.step(until).expect("a step"), "the server sends {killed_after} pieces");
        }
        cluster.kill(server);
        cluster.run_for(60_000).expect("a run");
        let mut new = 0;
        for name in &all {
            let value = value(&mut cluster, keeper, name, DataType::LwwRegister);
            assert!(!value.is_null(), "seed {seed}, killed after {killed_after}: {name} has no value any more");
            new += usize::from(value == format!("new of {name}"));
        }
        partial_runs += usize::from(0 < new && new < all.len());
    }
    assert!(partial_runs > 8, "hardly ever was the server killed between two values");
}

#[test]
fn removals_from_unfinished_repair_do_not_spread() {
    let mut cluster = cluster(SimPlan::fault_free());
    let server = join(&mut cluster, "server", true);
    let holder = join(&mut cluster, "holder", false);
    operate(&mut cluster, server, "k", DataType::GCounter, KeyAction::Count(2));
    converge(&mut cluster);
    // Drop all frames, so that the next increment never leaves `server`. That increment removes the
    // counter entry that `holder` still has.
    cluster.filter = Some(Box::new(|_| false));
    operate(&mut cluster, server, "k", DataType::GCounter, KeyAction::Count(9));
    cluster.run_for(100).expect("a run");
    let node = cluster.node(server);
    let store = node.instance.store().expect("a native replica exposes its store");
    let (writer, _) = store.context().next().expect("it has written");
    let mut first = DotSet::default();
    first.insert(Dot { writer, seq: Seq(1) });
    let piece = Frame {
        era: Era(0),
        sender: MemberRecord {
            name: node.name.clone(),
            incarnation: node.instance.incarnation(),
            left: false,
            awake_until: node.clock(cluster.now),
            host: "".into(),
            region: "".into(),
            zone: "".into(),
        },
        complete: true,
        root: store.root(),
        log: LogGrowth::default(),
        body: FrameBody::RepairResponse(RepairResponse {
            session: 0,
            covers: DotRange::ALL,
            last: false,
            undecoded: true,
            entries: 0,
            outline: Vec::new(),
            chunk: store.extract(&first),
        }),
    };
    cluster.kill(server);
    cluster.filter = None;
    let joiner = join(&mut cluster, "newcomer", true);
    let body = piece.encode(&cluster.plan.config.cluster);
    cluster.receive(joiner, &[body]).expect("a piece");
    converge(&mut cluster);
    for id in [holder, joiner] {
        assert_eq!(value(&mut cluster, id, "k", DataType::GCounter), 2);
    }
}
