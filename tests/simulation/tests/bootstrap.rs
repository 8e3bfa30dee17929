//! Tests how new replicas bootstrap from their peers, with lost frames and killed peers.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use dayfly_core::cell::DataType;
use dayfly_core::dot::{Dot, Era, Seq};
use dayfly_core::frame::{Answer, Body, Frame};
use dayfly_core::intervals::DotSet;
use dayfly_core::member::Record;
use dayfly_core::snapshot::LogMark;
use dayfly_core::store::{Range, Ranges};
use dayfly_simulation::client::write_request;
use dayfly_simulation::cluster::Cluster;
use dayfly_simulation::life::CoreMaker;
use dayfly_simulation::node::NodeId;
use dayfly_simulation::plan::Plan;
use dayfly_simulation::stock::Stock;
use dayfly_simulation::types::{Deed, Operation};

use crate::{agree, cluster, join, operate, status, stocked, value};

const STOCK: Stock = Stock { writers: 20, each: 1_000 };

fn none() -> BTreeSet<u64> {
    BTreeSet::new()
}

/// Starts `count` replicas preloaded with `BULK_SET`, and waits until they have converged.
fn servers(cluster: &mut Cluster<'_>, count: usize) -> Vec<NodeId> {
    let ids: Vec<NodeId> =
        (0..count).map(|nth| stocked(cluster, &format!("server-{nth}"), STOCK, &none(), &none())).collect();
    ids.iter().for_each(|id| drop(cluster.wake(*id, crate::LEASE_MS).expect("a wake")));
    agree(cluster);
    ids
}

fn small_frames() -> Plan {
    let mut plan = Plan::calm();
    plan.config.frame_bytes = 4096;
    plan.config.repair_bytes = 32 * 1024;
    plan
}

/// Returns the number of captured repair response frames, and how many of them overlap a range that
/// an earlier frame had already delivered. `lost` holds the indexes of undelivered frames. Empty
/// frames never count as overlapping.
fn pieces(cluster: &Cluster<'_>, lost: &BTreeSet<usize>) -> (usize, usize) {
    let (mut count, mut again) = (0, 0);
    let mut arrived = Ranges::default();
    for (_, frame) in cluster.tapped() {
        let Body::Answer(answer) = frame.body else { continue };
        if answer.chunk.is_empty() {
            count += 1;
            continue;
        }
        let mut rest: Ranges = [answer.covers].into_iter().collect();
        arrived.iter().for_each(|range| rest.remove(range));
        again += usize::from(rest != [answer.covers].into_iter().collect());
        if !lost.contains(&count) {
            arrived.insert(answer.covers);
        }
        count += 1;
    }
    (count, again)
}

/// Drops every `nth` repair response frame. Returns a shared set that collects the indexes of the
/// dropped frames.
fn lose_every(cluster: &mut Cluster<'_>, nth: usize) -> Rc<RefCell<BTreeSet<usize>>> {
    let lost = Rc::new(RefCell::new(BTreeSet::new()));
    let (log, mut count) = (lost.clone(), 0);
    let name = cluster.plan.config.cluster.clone();
    cluster.filter = Some(Box::new(move |passing| {
        if !matches!(Frame::decode(passing.body, &name).expect("frames decode").body, Body::Answer(_)) {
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
fn several_peers_serve_a_newcomer_at_once_and_no_piece_is_sent_in_vain() {
    let mut cluster = cluster(small_frames());
    servers(&mut cluster, 3);
    cluster.tap();
    let newcomer = join(&mut cluster, "newcomer", false);
    agree(&mut cluster);
    assert_eq!(status(&mut cluster, newcomer, "entries"), STOCK.len());
    let tapped = cluster.tapped();
    let serving: BTreeSet<NodeId> = tapped
        .iter()
        .filter(|(_, frame)| matches!(frame.body, Body::Answer(_)))
        .map(|(published, _)| published.from)
        .collect();
    assert!(serving.len() >= 2, "one alone served");
    let (count, again) = pieces(&cluster, &none_lost());
    assert!(count > 80, "{count} pieces: too few to say anything");
    assert_eq!(again, 0, "of {count} pieces {again} came again");
}

fn none_lost() -> BTreeSet<usize> {
    BTreeSet::new()
}

#[test]
fn with_every_kth_piece_lost_a_newcomer_is_filled_and_only_what_was_lost_is_sent_again() {
    for nth in [2, 3, 5, 10] {
        let mut cluster = cluster(small_frames());
        servers(&mut cluster, 3);
        cluster.tap();
        let lost = lose_every(&mut cluster, nth);
        let newcomer = join(&mut cluster, "newcomer", false);
        agree(&mut cluster);
        assert_eq!(status(&mut cluster, newcomer, "entries"), STOCK.len(), "every {nth}th lost");
        assert_eq!(status(&mut cluster, newcomer, "complete"), true);
        let (count, again) = pieces(&cluster, &lost.borrow());
        assert!(lost.borrow().len() >= count / nth, "{} of {count} were lost", lost.borrow().len());
        assert_eq!(again, 0, "every {nth}th lost: of {count} pieces {again} came again");
    }
}

#[test]
fn a_server_killed_in_the_midst_costs_at_most_one_piece_again() {
    for killed_after in [1, 3, 7, 20, 45] {
        let mut cluster = cluster(small_frames());
        let ids = servers(&mut cluster, 2);
        cluster.freeze(ids[1]);
        cluster.tap();
        let newcomer = join(&mut cluster, "newcomer", false);
        let until = cluster.now + 10_000;
        while pieces(&cluster, &none_lost()).0 < killed_after {
            assert!(cluster.step(until).expect("a step"), "the first server sends {killed_after} pieces");
        }
        cluster.kill(ids[0]);
        let before = pieces(&cluster, &none_lost()).0;
        cluster.wake(ids[1], crate::LEASE_MS).expect("a wake");
        agree(&mut cluster);
        assert_eq!(status(&mut cluster, newcomer, "entries"), STOCK.len());
        let (count, again) = pieces(&cluster, &none_lost());
        assert!(count > before, "the second server sent the rest");
        assert!(again <= 1, "killed after {killed_after}: {again} of {count} pieces came again");
    }
}

#[test]
fn two_newcomers_at_once_are_both_filled() {
    let mut cluster = cluster(small_frames());
    servers(&mut cluster, 1);
    let first = join(&mut cluster, "newcomer-1", false);
    let second = join(&mut cluster, "newcomer-2", false);
    agree(&mut cluster);
    for id in [first, second] {
        assert_eq!(status(&mut cluster, id, "entries"), STOCK.len());
        assert_eq!(status(&mut cluster, id, "complete"), true);
    }
}

#[test]
fn a_newcomer_keeps_and_serves_what_it_got_before_its_only_server_was_killed() {
    let mut cluster = cluster(small_frames());
    let ids = servers(&mut cluster, 1);
    let newcomer = join(&mut cluster, "newcomer", false);
    let until = cluster.now + 10_000;
    while status(&mut cluster, newcomer, "entries").as_u64() < Some(5_000) {
        assert!(cluster.step(until).expect("a step"), "the replica is bootstrapping");
    }
    cluster.kill(ids[0]);
    cluster.run_for(100).expect("a run");
    let kept = status(&mut cluster, newcomer, "entries").as_u64().expect("a number");
    assert!((5_000..STOCK.len()).contains(&kept), "it has {kept} entries");
    assert_eq!(status(&mut cluster, newcomer, "complete"), false, "it knows that there is more");
    // The killed peer's awake period has not ended, so the new replica waits for it. It gives up
    // well before that period ends.
    cluster.run_for(30_000).expect("a run");
    assert_eq!(status(&mut cluster, newcomer, "complete"), true, "no other replica has the database");
    let third = join(&mut cluster, "third", false);
    agree(&mut cluster);
    assert_eq!(status(&mut cluster, third, "entries"), kept);
}

#[test]
fn a_founder_killed_at_once_leaves_a_cluster_that_works() {
    let mut cluster = cluster(Plan::calm());
    let founder = join(&mut cluster, "founder", true);
    let second = join(&mut cluster, "second", false);
    let third = join(&mut cluster, "third", false);
    cluster.run_for(1).expect("a run");
    cluster.kill(founder);
    let took_ms = agree(&mut cluster);
    assert!(took_ms <= 30_000, "it took {took_ms} ms");
    for id in [second, third] {
        assert_eq!(status(&mut cluster, id, "complete"), true);
    }
}

/// Writes `value` to each of the named registers, in batches of twenty.
fn set_all(cluster: &mut Cluster<'_>, id: NodeId, names: &[String], value: &str) {
    for names in names.chunks(20) {
        let set = |name: &String| Operation {
            name: name.clone(),
            data_type: DataType::LwwRegister,
            deed: Deed::Set(format!("\"{value} of {name}\"")),
        };
        let operations: Vec<Operation> = names.iter().map(set).collect();
        let (response, _) = cluster.operate(id, &write_request(&operations), &operations).expect("a batch");
        assert_eq!(response.status, 200);
    }
}

#[test]
fn no_value_vanishes_when_the_server_is_killed_between_its_removal_and_what_took_its_place() {
    let mut in_part = 0;
    // The order of the two writer ids is random. These seeds cover both orders.
    for (seed, killed_after) in (1..=4).flat_map(|seed| (1..8).map(move |pieces| (seed, pieces))) {
        let mut cluster = Cluster::new(seed, small_frames(), &CoreMaker);
        let server = join(&mut cluster, "server", true);
        let keeper = join(&mut cluster, "keeper", false);
        agree(&mut cluster);
        // Both replicas write, so that in dot order some removals precede their replacements and
        // some follow them.
        let names = |of: &str| (0..200).map(|nth| format!("{of}-{nth}")).collect::<Vec<String>>();
        let (by_server, by_keeper) = (names("server"), names("keeper"));
        set_all(&mut cluster, server, &by_server, "old");
        set_all(&mut cluster, keeper, &by_keeper, "old");
        agree(&mut cluster);
        let name = cluster.plan.config.cluster.clone();
        cluster.filter = Some(Box::new(move |passing| {
            let is_delta = matches!(Frame::decode(passing.body, &name).expect("frames decode").body, Body::Delta(_));
            !(is_delta && passing.to == Some("keeper"))
        }));
        let all: Vec<String> = by_server.into_iter().chain(by_keeper).collect();
        set_all(&mut cluster, server, &all, "new");
        cluster.tap();
        let until = cluster.now + 10_000;
        while pieces(&cluster, &none_lost()).0 < killed_after {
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
        in_part += usize::from(0 < new && new < all.len());
    }
    assert!(in_part > 8, "hardly ever was the server killed between two values");
}

#[test]
fn what_a_lost_server_said_is_gone_is_not_told_to_others_that_have_it() {
    let mut cluster = cluster(Plan::calm());
    let server = join(&mut cluster, "server", true);
    let holder = join(&mut cluster, "holder", false);
    operate(&mut cluster, server, "k", DataType::GCounter, Deed::Count(2));
    agree(&mut cluster);
    // Drop all frames, so that no other replica receives the total that replaces the first one.
    cluster.filter = Some(Box::new(|_| false));
    operate(&mut cluster, server, "k", DataType::GCounter, Deed::Count(9));
    cluster.run_for(100).expect("a run");
    let node = cluster.node(server);
    let store = node.life.store().expect("a native replica exposes its store");
    let (writer, _) = store.context().next().expect("it has written");
    let mut first = DotSet::default();
    first.insert(Dot { writer, seq: Seq(1) });
    let piece = Frame {
        era: Era(0),
        sender: Record {
            name: node.name.clone(),
            incarnation: node.life.incarnation(),
            left: false,
            awake_until: node.clock(cluster.now),
            host: "".into(),
            region: "".into(),
            zone: "".into(),
        },
        complete: true,
        root: store.root(),
        log: LogMark::default(),
        body: Body::Answer(Answer {
            session: 0,
            covers: Range::ALL,
            last: false,
            undecoded: true,
            entries: 0,
            outline: Vec::new(),
            chunk: store.extract(&first),
        }),
    };
    cluster.kill(server);
    cluster.filter = None;
    let newcomer = join(&mut cluster, "newcomer", true);
    let body = piece.encode(&cluster.plan.config.cluster);
    cluster.receive(newcomer, &[body]).expect("a piece");
    agree(&mut cluster);
    for id in [holder, newcomer] {
        assert_eq!(value(&mut cluster, id, "k", DataType::GCounter), 2);
    }
}
