//! Simulation tests of whole clusters in virtual time: seeded random runs, and directed tests for
//! individual guarantees. This file holds their shared helpers.

mod bootstrap;
mod clocks;
mod combining;
mod costs;
mod features;
mod folding;
mod lives;
mod log;
mod membership;
mod notice;
mod overlay;
mod programs;
mod random;
mod search;
mod sleep;

use std::collections::BTreeSet;

use dayfly_core::cell::DataType;
use dayfly_core::config::Config;
use dayfly_core::http::Response;
use dayfly_simulation::client::{get_request, read_request, write_request};
use dayfly_simulation::cluster::Cluster;
use dayfly_simulation::life::CoreMaker;
use dayfly_simulation::node::NodeId;
use dayfly_simulation::plan::Plan;
use dayfly_simulation::stock::Stock;
use dayfly_simulation::types::{Deed, Operation};
use serde_json::Value;

/// An awake period that is long enough to outlast the tests that use it.
const LEASE_MS: u64 = 3_000_000;

/// Creates an empty cluster of native replicas, with a fixed seed.
fn cluster(plan: Plan) -> Cluster<'static> {
    Cluster::new(1, plan, &CoreMaker)
}

/// Returns the plan's configuration for a replica called `name`. A founder does not wait to
/// bootstrap from peers.
fn config(plan: &Plan, name: &str, founds: bool) -> Config {
    let mut config = plan.config.clone();
    config.name = Some(name.to_owned());
    if founds {
        config.bootstrap_ms = 0;
    }
    config
}

/// Starts a replica and wakes it for `AWAKE_MS`.
fn join(cluster: &mut Cluster<'_>, name: &str, founds: bool) -> NodeId {
    let config = config(&cluster.plan, name, founds);
    let id = cluster.start(config, 0).expect("a start");
    cluster.wake(id, LEASE_MS).expect("a wake");
    id
}

/// Starts a founding replica preloaded with `set`, without waking it.
fn stocked(
    cluster: &mut Cluster<'_>,
    name: &str,
    stock: Stock,
    unseen: &BTreeSet<u64>,
    gone: &BTreeSet<u64>,
) -> NodeId {
    cluster.start_stocked(name, stock, unseen, gone).expect("a start")
}

/// Sends one write to a replica and asserts that it succeeds.
fn operate(cluster: &mut Cluster<'_>, id: NodeId, name: &str, data_type: DataType, deed: Deed) -> Response {
    let operations = [Operation { name: name.into(), data_type, deed }];
    let (response, _) = cluster.operate(id, &write_request(&operations), &operations).expect("an operation");
    assert!(response.status < 300, "{name}: {}", String::from_utf8_lossy(&response.body));
    response
}

/// Reads the value of a key at a replica. Returns `null` if the key does not exist.
fn value(cluster: &mut Cluster<'_>, id: NodeId, name: &str, data_type: DataType) -> Value {
    let response = cluster.ask(id, &read_request(name, data_type)).expect("a read");
    let body: Value = serde_json::from_slice(&response.body).expect("the response is JSON");
    body["value"].clone()
}

/// Returns one field of a replica's `/v1/status` response.
fn status(cluster: &mut Cluster<'_>, id: NodeId, member: &str) -> Value {
    let response = cluster.ask(id, &get_request("/v1/status")).expect("a status");
    let body: Value = serde_json::from_slice(&response.body).expect("the status is JSON");
    body[member].clone()
}

/// Returns the state in which a replica lists the member `name`, or `None` if it is not listed.
fn shown(cluster: &mut Cluster<'_>, id: NodeId, name: &str) -> Option<String> {
    let response = cluster.ask(id, &get_request("/v1/members")).expect("the members");
    let body: Value = serde_json::from_slice(&response.body).expect("the members are JSON");
    let members = body["members"].as_array().expect("members are an array");
    let member = members.iter().find(|member| member["name"] == name)?;
    Some(member["state"].as_str().expect("a state is a text").to_owned())
}

/// Runs until all replicas have converged and are quiet. Returns the elapsed milliseconds.
fn agree(cluster: &mut Cluster<'_>) -> u64 {
    cluster.calm_down().expect("the replicas converge")
}
