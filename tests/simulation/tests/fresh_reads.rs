//! A fresh read returns every write that was acknowledged before it began.

use std::collections::{BTreeMap, BTreeSet};

use dayfly_core::effect::{FrameId, Route};
use dayfly_core::http::{Request, Response};
use dayfly_simulation::client::{get_request, header};
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::instance::CoreFactory;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::seeds::seeds;
use serde_json::{Value, json};

use crate::join;

const PATH: &str = "/v1/data/gset/k";

fn start(seed: u64, combine_above: u32) -> (SimCluster<'static>, Vec<SimNodeId>) {
    let mut plan = SimPlan { folds: true, is_broker_ordered: true, latency_ms: 1..40, ..SimPlan::fault_free() };
    plan.config.combine_above = combine_above;
    let mut cluster = SimCluster::new(seed, plan, &CoreFactory);
    cluster.confirmed = Some(BTreeMap::new());
    let nodes = (0..3).map(|it| join(&mut cluster, &format!("r{it}"), it == 0)).collect();
    cluster.run_for(3_000).unwrap();
    (cluster, nodes)
}

fn fresh_read(mode: &str) -> Request {
    Request { headers: vec![("dayfly-fresh".into(), mode.into())], ..get_request(PATH) }
}

/// Sends a request as a host does. Returns `None` if it has to be repeated.
fn attempt(cluster: &mut SimCluster<'_>, node: SimNodeId, request: &mut Request) -> Option<Response> {
    let response = cluster.query(node, request).unwrap();
    let Some(id) = header(&response, "dayfly-lease") else { return Some(response) };
    request.headers.retain(|(name, _)| name != "dayfly-lease");
    request.headers.push(("dayfly-lease".into(), id.into()));
    None
}

/// Returns the status, the header `dayfly-fresh` and the duration of a read.
pub fn read(cluster: &mut SimCluster<'_>, node: SimNodeId, mode: &str) -> (u16, String, u64) {
    let mut request = fresh_read(mode);
    for waited_ms in (0..5_000).step_by(10) {
        if let Some(response) = attempt(cluster, node, &mut request) {
            return (response.status, header(&response, "dayfly-fresh").unwrap_or_default().into(), waited_ms);
        }
        cluster.run_for(10).unwrap();
    }
    panic!("the read is held for too long");
}

fn elements(response: &Response) -> BTreeSet<usize> {
    serde_json::from_value(serde_json::from_slice::<Value>(&response.body).unwrap()["value"].take()).unwrap_or_default()
}

/// Writes and reads while replicas join, die and lose their connection. Returns how many fresh
/// reads succeeded, and how many of them needed a write that their replica lacked at first.
fn run(seed: u64) -> [usize; 2] {
    // With 3, the cluster switches between direct and combined broadcasts.
    let (mut cluster, mut nodes) = start(seed, [100, 1, 3][seed as usize % 3]);
    let (mut writes, mut reads, mut counts) = (Vec::<(SimNodeId, FrameId)>::new(), Vec::new(), [0; 2]);
    let mut cut_off = None;
    for step in 0..400 {
        let node = nodes[cluster.rng.below(nodes.len() as u64) as usize];
        match cluster.rng.below(100) {
            0 if nodes.len() < 6 => nodes.push(join(&mut cluster, &format!("new{step}"), false)),
            // The second replica stays, so that a complete copy can always be reached.
            1 | 2 if node.0 == 1 => {}
            1 if cut_off != Some(node) => {
                cluster.kill(node);
                nodes.retain(|it| *it != node);
            }
            2 if cut_off.is_none() => cluster.disconnect(*cut_off.insert(node)),
            3..=5 if let Some(node) = cut_off.take() => {
                cluster.with_core(node, |replica, _| replica.reconnected()).unwrap();
                cluster.reconnect(node);
            }
            6..50 => {
                let body = json!({"add": [writes.len()]}).to_string().into_bytes();
                let response = cluster.query(node, &Request { method: "POST".into(), body, ..get_request(PATH) });
                writes.push((node, response.unwrap().after.unwrap()));
            }
            50..75 => {
                let confirmed = cluster.confirmed.as_ref().unwrap();
                let required: BTreeSet<usize> =
                    (0..writes.len()).filter(|it| confirmed.contains_key(&writes[*it])).collect();
                let was_stale = !required.is_subset(&elements(&cluster.query(node, &get_request(PATH)).unwrap()));
                reads.push((node, fresh_read(["true", "best-effort"][step % 2]), required, was_stale));
            }
            _ => {}
        }
        reads.retain(|(node, ..)| nodes.contains(node));
        reads.retain_mut(|(node, request, required, was_stale)| {
            let Some(response) = attempt(&mut cluster, *node, request) else { return true };
            if header(&response, "dayfly-fresh") == Some("true") {
                let missing = &*required - &elements(&response);
                assert!(missing.is_empty(), "seed {seed}, step {step}: {node:?} lacks {missing:?}");
                counts = [counts[0] + 1, counts[1] + usize::from(*was_stale)];
            } else {
                assert_eq!(response.status == 503, request.headers[0].1 == "true");
            }
            false
        });
        let pause_ms = cluster.rng.below(30);
        cluster.run_for(pause_ms).unwrap();
    }
    counts
}

#[test]
fn fresh_read_has_every_acknowledged_write() {
    for seed in seeds(30) {
        run(seed);
    }
}

#[test]
fn workload_has_many_reads_that_would_have_been_stale() {
    let [fresh, stale] = (0..10).map(run).fold([0; 2], |sum, it| [sum[0] + it[0], sum[1] + it[1]]);
    println!("{fresh} fresh reads, of which {stale} would have been stale");
    assert!(fresh > 500 && stale > fresh / 10);
}

#[test]
fn best_effort_read_whose_round_has_ended_returns_the_local_copy() {
    let (mut cluster, nodes) = start(1, 100);
    cluster.plan.loss = 1_000;
    let mut request = fresh_read("best-effort");
    assert!(attempt(&mut cluster, nodes[0], &mut request).is_none());
    cluster.run_for(5_000).unwrap();
    let response = attempt(&mut cluster, nodes[0], &mut request).expect("the read is served");
    assert_eq!((response.status, header(&response, "dayfly-fresh")), (404, Some("false")));
}

#[test]
fn concurrent_reads_share_a_probe() {
    let (mut cluster, nodes) = start(1, 100);
    assert_eq!(read(&mut cluster, nodes[0], "true").1, "true");
    let responses: Vec<_> = (0..100).map(|_| cluster.query(nodes[0], &fresh_read("true")).unwrap()).collect();
    let routes: Vec<_> = responses.iter().flat_map(|it| &it.effects.frames).map(|it| &it.route).collect();
    assert_eq!(routes, [&Route::One("r0".into())]);
    // The reads that began after the first probe was sent all wait for the second.
    assert_eq!(responses.iter().map(|it| header(it, "dayfly-lease")).collect::<BTreeSet<_>>().len(), 2);
}

#[test]
fn fresh_group_has_the_acknowledged_writes_and_applies_its_own_once() {
    let (mut cluster, nodes) = start(1, 100);
    let stock = "/v1/data/bcounter/stock";
    let post =
        |path: &str, body: Value| Request { method: "POST".into(), body: body.to_string().into(), ..get_request(path) };
    let frame = cluster.query(nodes[1], &post(stock, json!({"increment": 5}))).unwrap().after.unwrap();
    while !cluster.confirmed.as_ref().unwrap().contains_key(&(nodes[1], frame)) {
        cluster.run_for(1).unwrap();
    }
    let get = json!({"method": "GET", "path": stock});
    let calls = json!([get, {"method": "POST", "path": stock, "body": {"decrement": 2}}, get]);
    let mut group = Request { headers: fresh_read("true").headers, ..post("/v1/group/mixed", calls) };
    assert!(attempt(&mut cluster, nodes[0], &mut group).is_none());
    let response = (0..500).find_map(|_| {
        cluster.run_for(10).unwrap();
        attempt(&mut cluster, nodes[0], &mut group)
    });
    let response = response.expect("the group is served");
    let body: Value = serde_json::from_slice(&response.body).unwrap();
    assert_eq!([0, 1, 2].map(|index| &body["results"][index]["body"]["value"]), [5, 3, 3], "{body}");
    assert_eq!((header(&response, "dayfly-fresh"), response.after.is_some()), (Some("true"), true));
}

#[test]
fn fresh_conditional_write_counts_the_acknowledged_writes() {
    for (ceiling, is_retry, expected) in [(4, false, 5), (5, false, 6), (5, true, 6)] {
        let (mut cluster, nodes) = start(1, 100);
        let increment = |amount: u64| {
            let body = json!({"increment": amount}).to_string().into();
            Request { method: "POST".into(), body, ..get_request("/v1/data/gcounter/hits") }
        };
        let frame = cluster.query(nodes[1], &increment(5)).unwrap().after.unwrap();
        while !cluster.confirmed.as_ref().unwrap().contains_key(&(nodes[1], frame)) {
            cluster.run_for(1).unwrap();
        }
        let mut hit = Request { headers: fresh_read("true").headers, ..increment(1) };
        hit.headers.push(("prefer".into(), format!("if-at-most={ceiling}")));
        hit.headers.push(("idempotency-key".into(), "hit".into()));
        hit.headers.extend(is_retry.then(|| ("dayfly-retry".into(), "true".into())));
        assert!(attempt(&mut cluster, nodes[0], &mut hit).is_none());
        let response = (0..100).find_map(|_| {
            cluster.run_for(10).unwrap();
            attempt(&mut cluster, nodes[0], &mut hit)
        });
        let response = response.expect("the write is served");
        let body: Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!((&body["value"], header(&response, "dayfly-fresh")), (&json!(expected), Some("true")));
    }
}

#[test]
fn only_a_best_effort_read_succeeds_in_an_outage() {
    for is_silent in [false, true] {
        let (mut cluster, nodes) = start(1, 100);
        if is_silent {
            cluster.block(true)
        } else {
            cluster.disconnect(nodes[0])
        }
        assert!(matches!(read(&mut cluster, nodes[0], "best-effort"), (404, fresh, ..=750) if fresh == "false"));
        assert_eq!(read(&mut cluster, nodes[0], "best-effort"), (404, "false".into(), 0));
        assert_eq!(read(&mut cluster, nodes[0], "true").0, 503);
        if is_silent {
            cluster.block(false)
        } else {
            cluster.reconnect(nodes[0])
        }
        assert_eq!(read(&mut cluster, nodes[0], "true").1, "true");
        assert_eq!(read(&mut cluster, nodes[0], "best-effort").1, "true");
    }
}

#[test]
fn header_is_rejected_where_it_has_no_meaning() {
    let (mut cluster, nodes) = start(1, 100);
    let mut stream = fresh_read("true");
    stream.headers.push(("accept".into(), "text/event-stream".into()));
    for request in [fresh_read("yes"), Request { method: "DELETE".into(), ..fresh_read("true") }, stream] {
        assert_eq!(cluster.query(nodes[0], &request).unwrap().status, 400);
    }
}
