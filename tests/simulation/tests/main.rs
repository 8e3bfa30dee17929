//! Simulation tests of whole clusters in virtual time: seeded random runs, and directed tests for
//! individual guarantees. This file holds their shared helpers.

mod bootstrap;
mod bucket;
mod bucket_probes;
mod clocks;
mod combining;
mod costs;
mod durability;
mod features;
mod first_contact;
mod folding;
mod fresh_reads;
mod log;
mod membership;
mod notice;
mod overlay;
mod programs;
mod random;
mod renewed_logins;
mod search;
mod seeds;
mod short_lived;
mod sleep;
mod store;

use std::collections::BTreeSet;

use dayfly_core::cell::DataType;
use dayfly_core::config::Config;
use dayfly_core::http::Response;
use dayfly_simulation::bulk::BulkSet;
use dayfly_simulation::client::{get_request, read_request, write_request};
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::instance::CoreFactory;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::types::{KeyAction, SimOperation};
use serde_json::Value;

/// The awake period of test replicas. No test that uses this value runs that long.
const AWAKE_MS: u64 = 3_000_000;

/// Creates an empty cluster of native replicas, with a fixed seed.
fn cluster(plan: SimPlan) -> SimCluster<'static> {
    SimCluster::new(1, plan, &CoreFactory)
}

/// Returns the plan's configuration for a replica called `name`. With `is_founder`, it is the
/// cluster's first replica and does not wait to bootstrap from peers.
fn config(plan: &SimPlan, name: &str, is_founder: bool) -> Config {
    let mut config = plan.config.clone();
    config.name = Some(name.to_owned());
    if is_founder {
        config.bootstrap_ms = 0;
    }
    config
}

/// Starts a replica and calls `wake` on it, so that it announces it will run for `AWAKE_MS`.
fn join(cluster: &mut SimCluster<'_>, name: &str, is_founder: bool) -> SimNodeId {
    let config = config(&cluster.plan, name, is_founder);
    let id = cluster.start(config, 0).expect("a start");
    cluster.wake(id, AWAKE_MS).expect("a wake");
    id
}

/// Starts the first replica of a cluster with `set` already loaded. Does not call `wake` on it.
fn start_preloaded(
    cluster: &mut SimCluster<'_>,
    name: &str,
    set: BulkSet,
    unseen: &BTreeSet<u64>,
    gone: &BTreeSet<u64>,
) -> SimNodeId {
    cluster.start_preloaded(name, set, unseen, gone).expect("a start")
}

/// Sends one write to a replica and asserts that it succeeds.
fn operate(
    cluster: &mut SimCluster<'_>,
    id: SimNodeId,
    name: &str,
    data_type: DataType,
    action: KeyAction,
) -> Response {
    let operations = [SimOperation { name: name.into(), data_type, action }];
    let (response, _) = cluster.operate(id, &write_request(&operations), &operations).expect("an operation");
    assert!(response.status < 300, "{name}: {}", String::from_utf8_lossy(&response.body));
    response
}

/// Reads the value of a key at a replica. Returns `null` if the key does not exist.
fn value(cluster: &mut SimCluster<'_>, id: SimNodeId, name: &str, data_type: DataType) -> Value {
    let response = cluster.query(id, &read_request(name, data_type)).expect("a read");
    let body: Value = serde_json::from_slice(&response.body).expect("the response is JSON");
    body["value"].clone()
}

/// Returns one field of a replica's `/v1/status` response.
fn status(cluster: &mut SimCluster<'_>, id: SimNodeId, member: &str) -> Value {
    let response = cluster.query(id, &get_request("/v1/status")).expect("a status");
    let body: Value = serde_json::from_slice(&response.body).expect("the status is JSON");
    body[member].clone()
}

/// Returns the state in which a replica lists the member `name`, or `None` if it is not listed.
fn member_state(cluster: &mut SimCluster<'_>, id: SimNodeId, name: &str) -> Option<String> {
    let response = cluster.query(id, &get_request("/v1/members")).expect("the members");
    let body: Value = serde_json::from_slice(&response.body).expect("the members are JSON");
    let members = body["members"].as_array().expect("members are an array");
    let member = members.iter().find(|member| member["name"] == name)?;
    Some(member["state"].as_str().expect("a state is a text").to_owned())
}

/// Runs until all replicas have converged and have no pending work. Returns the elapsed
/// milliseconds.
fn converge(cluster: &mut SimCluster<'_>) -> u64 {
    cluster.converge().expect("the replicas converge")
}
