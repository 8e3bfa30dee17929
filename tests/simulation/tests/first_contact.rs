//! Writes that only a short-lived replica has reach its peers before it stops. A peer that knows of
//! such writes and lacks them says so.

use dayfly_core::http::Request;
use dayfly_simulation::client::get_request;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::instance::CoreFactory;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use serde_json::json;

use crate::fresh_reads::read;
use crate::{AWAKE_MS, config, join, status};

const SEEDS: u64 = 8;
/// A sketch reveals the first difference, and only a description the second.
const KEY_COUNTS: [usize; 2] = [1, 500];

fn start(seed: u64) -> SimCluster<'static> {
    let plan = SimPlan { is_broker_ordered: true, latency_ms: 1..10, ..SimPlan::fault_free() };
    let mut cluster = SimCluster::new(seed, plan, &CoreFactory);
    cluster.oracle = None;
    cluster
}

fn write_keys(cluster: &mut SimCluster<'_>, id: SimNodeId, count: usize) {
    for key in 0..count {
        let body = br#"{"set":1}"#.to_vec();
        let request = Request { method: "POST".into(), body, ..get_request(&format!("/v1/data/lwwregister/{key}")) };
        assert_eq!(cluster.query(id, &request).unwrap().status, 200);
    }
    cluster.run_for(1_000).unwrap();
}

/// Returns a checkpoint whose writer has stopped without having had a peer.
fn checkpoint(cluster: &mut SimCluster<'_>, keys: usize) -> Vec<Vec<u8>> {
    let writer = join(cluster, "writer", true);
    write_keys(cluster, writer, keys);
    let parts = cluster.save_whole(writer).unwrap();
    cluster.kill(writer);
    parts
}

/// Starts nodes that found a new database.
fn start_nodes(cluster: &mut SimCluster<'_>, count: usize) -> Vec<SimNodeId> {
    let nodes = (0..count).map(|number| join(cluster, &format!("node{number}"), number == 0)).collect();
    cluster.run_for(3_000).unwrap();
    nodes
}

fn start_from(cluster: &mut SimCluster<'_>, name: &str, parts: &[Vec<u8>]) -> SimNodeId {
    let id = cluster.start(config(&cluster.plan, name, false), 0).unwrap();
    parts.iter().for_each(|part| cluster.load(id, part).unwrap());
    cluster.wake(id, AWAKE_MS).unwrap();
    id
}

/// Runs a replica as a short invocation does, and then kills it.
fn run_while_sharing(cluster: &mut SimCluster<'_>, id: SimNodeId) {
    // The host reads the inbox before it serves a request.
    cluster.run_for(30).unwrap();
    let mut steps = 0..200;
    while status(cluster, id, "repair")["sharing"] == true {
        assert!(steps.next().is_some(), "the replica never stops sharing");
        cluster.run_for(10).unwrap();
    }
    cluster.kill(id);
    cluster.run_for(5_000).unwrap();
}

fn assert_all_have(cluster: &mut SimCluster<'_>, nodes: &[SimNodeId], keys: usize) {
    for node in nodes {
        let found = [status(cluster, *node, "keys"), status(cluster, *node, "complete")];
        assert_eq!(found, [json!(keys), json!(true)], "{} nodes", nodes.len());
    }
}

#[test]
fn checkpoint_of_a_new_replica_reaches_running_peers() {
    for (seed, keys) in (0..SEEDS).flat_map(|seed| KEY_COUNTS.map(|keys| (seed, keys))) {
        let mut cluster = start(seed);
        let parts = checkpoint(&mut cluster, keys);
        let nodes = start_nodes(&mut cluster, 1 + seed as usize % 2);
        let instance = start_from(&mut cluster, "instance", &parts);
        run_while_sharing(&mut cluster, instance);
        assert_all_have(&mut cluster, &nodes, keys);
    }
}

#[test]
fn writes_of_a_frozen_replica_reach_peers_that_started_meanwhile() {
    for (seed, keys) in (0..SEEDS).flat_map(|seed| KEY_COUNTS.map(|keys| (seed, keys))) {
        let mut cluster = start(seed);
        let function = join(&mut cluster, "function", true);
        write_keys(&mut cluster, function, keys);
        cluster.suspend(function).unwrap();
        cluster.freeze(function);
        let nodes = start_nodes(&mut cluster, 1 + seed as usize % 2);
        cluster.wake(function, AWAKE_MS).unwrap();
        run_while_sharing(&mut cluster, function);
        assert_all_have(&mut cluster, &nodes, keys);
    }
}

#[test]
fn replica_with_the_same_data_does_not_stay() {
    let mut cluster = start(1);
    let nodes = start_nodes(&mut cluster, 1);
    write_keys(&mut cluster, nodes[0], 10);
    let parts = cluster.save_whole(nodes[0]).unwrap();
    let instance = start_from(&mut cluster, "instance", &parts);
    while status(&mut cluster, instance, "complete") == false {
        cluster.run_for(1).unwrap();
    }
    assert_eq!(status(&mut cluster, instance, "repair")["sharing"], false);
}

/// Returns a node that has learned of a checkpoint from a replica that died before it sent it.
fn node_with_evidence(cluster: &mut SimCluster<'_>, parts: &[Vec<u8>]) -> SimNodeId {
    let node = start_nodes(cluster, 1)[0];
    let instance = start_from(cluster, "instance", parts);
    let mut steps = 0..1_000;
    while status(cluster, node, "complete") == true {
        assert!(steps.next().is_some(), "the node has noticed nothing");
        cluster.run_for(1).unwrap();
    }
    cluster.kill(instance);
    cluster.run_for(20_000).unwrap();
    node
}

#[test]
fn revealed_writes_block_fresh_reads_until_they_arrive() {
    for keys in KEY_COUNTS {
        let mut cluster = start(1);
        let parts = checkpoint(&mut cluster, keys);
        let node = node_with_evidence(&mut cluster, &parts);
        assert_eq!(status(&mut cluster, node, "complete"), false);
        assert_eq!(read(&mut cluster, node, "true").0, 503);
        assert!(matches!(read(&mut cluster, node, "best-effort"), (404, fresh, ..100) if fresh == "false"));

        let next = start_from(&mut cluster, "next", &parts);
        run_while_sharing(&mut cluster, next);
        assert_all_have(&mut cluster, &[node], keys);
        assert_eq!(read(&mut cluster, node, "true").1, "true");
    }
}

#[test]
fn evidence_lapses_after_the_retention() {
    let mut cluster = start(1);
    cluster.plan.config.retention_ms = 60_000;
    let parts = checkpoint(&mut cluster, 1);
    let node = node_with_evidence(&mut cluster, &parts);
    cluster.run_for(41_000).unwrap();
    assert_all_have(&mut cluster, &[node], 0);
}

#[test]
fn gap_in_a_writers_sequence_blocks_fresh_reads() {
    let mut cluster = start(1);
    let function = join(&mut cluster, "function", true);
    write_keys(&mut cluster, function, 1);
    cluster.suspend(function).unwrap();
    cluster.freeze(function);
    let node = start_nodes(&mut cluster, 1)[0];
    let body = br#"{"increment":1}"#.to_vec();
    let write = Request { method: "POST".into(), body, ..get_request("/v1/data/gcounter/n") };
    let mut frames = cluster.invoke(function, &write).unwrap().effects.frames;
    frames.extend(cluster.with_core(function, |replica, turn| replica.send_burst(turn)).unwrap().frames);
    cluster.receive(node, &Vec::from_iter(frames.into_iter().map(|frame| frame.body))).unwrap();
    cluster.run_for(20_000).unwrap();
    assert_eq!([status(&mut cluster, node, "keys"), status(&mut cluster, node, "complete")], [json!(1), json!(false)]);
    assert_eq!(read(&mut cluster, node, "true").0, 503);
}
