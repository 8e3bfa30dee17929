//! Measures the HTTP throughput of several Dayfly and Redis configurations.

use anyhow::{Context, Result, ensure};
use dayfly_tests::client::Client;
use dayfly_tests::node::{Node, fresh_cluster};
use dayfly_tests::process::Process;
use serde::Serialize;
use serde_json::{Value, json};

use crate::Extent;
use crate::redis::Redis;
use crate::wrk::{KEYS, Script, Seen};

/// The numbers of concurrent clients.
pub const CLIENTS: [u32; 3] = [1, 16, 128];

/// Number of client ids that the load generator cycles through for sequenced idempotency keys.
const CLIENT_IDS: u32 = 1_024;

/// One row of the results table, with the median for each number of clients.
#[derive(Serialize)]
pub struct Row {
    pub name: &'static str,
    pub requests_a_second: [f64; CLIENTS.len()],
    pub latency_ms: [f64; CLIENTS.len()],
    pub processor_us: [f64; CLIENTS.len()],
}

/// Measures every configuration in each round, so that changes in machine speed affect all equally.
pub fn run(extent: Extent) -> Result<Vec<Row>> {
    let node = |arguments: &[&str]| {
        let node = Node::start(&fresh_cluster("http"), "a", arguments)?;
        node.await_ready()?;
        anyhow::Ok(node)
    };
    let (confirmed, local) = (node(&[])?, node(&["--confirm", "local"])?);
    let up = Process::listening(&["up", "--json", "--listen", "127.0.0.1:0"])?;
    let (every_second, always) = (Redis::start("everysec")?, Redis::start("always")?);
    let default_client = |url, ids| Script::default_client(&create_keys(url)?, ids);
    let contestants = [
        ("`node`, default clients", confirmed.url(), default_client(confirmed.url(), CLIENT_IDS)?),
        ("`node`, no idempotency keys", confirmed.url(), Script::increments()?),
        ("`node --confirm local`, default clients", local.url(), default_client(local.url(), CLIENT_IDS)?),
        ("`node --confirm local`, no idempotency keys", local.url(), Script::increments()?),
        // Use more client ids: while one replica pauses, the others must not reach the next
        // idempotency key of a client whose request is waiting.
        ("`up`, default clients", up.url(), default_client(up.url(), 8 * CLIENT_IDS)?),
        ("Redis, `appendfsync everysec`", &every_second.url, Script::gets("/INCR/")?),
        ("Redis, `appendfsync always`", &always.url, Script::gets("/INCR/")?),
        ("`node`, reads", confirmed.url(), Script::gets("/v1/data/gcounter/")?),
        ("Redis, reads", &every_second.url, Script::gets("/GET/")?),
    ];
    let mut seen: Vec<[Vec<Seen>; CLIENTS.len()]> = contestants.iter().map(|_| Default::default()).collect();
    for (column, clients) in CLIENTS.into_iter().enumerate() {
        for round in 0..extent.rounds {
            eprintln!("{clients} clients, round {} of {}", round + 1, extent.rounds);
            for ((_, url, script), seen) in contestants.iter().zip(&mut seen) {
                seen[column].push(script.run(url, clients, extent.seconds)?);
            }
        }
    }
    let row = |(name, seen): (&'static str, [Vec<Seen>; CLIENTS.len()])| Row {
        name,
        requests_a_second: seen.each_ref().map(|seen| median(seen.iter().map(|seen| seen.requests_a_second))),
        latency_ms: seen.each_ref().map(|seen| median(seen.iter().map(|seen| seen.latency_ms))),
        processor_us: seen.each_ref().map(|seen| median(seen.iter().map(|seen| seen.processor_us))),
    };
    let rows = contestants.map(|(name, ..)| name).into_iter().zip(seen).map(row).collect();
    confirmed.leave()?;
    local.leave()?;
    up.end()?;
    Ok(rows)
}

/// Creates all counters, and returns the session token of the last write.
fn create_keys(url: &str) -> Result<String> {
    let (mut client, mut token) = (Client::new(url)?, String::new());
    for first in (0..KEYS).step_by(500) {
        let increment = |key| json!({"type": "gcounter", "key": format!("key-{key}"), "increment": 1});
        let batch: Value = (first..first + 500).map(increment).collect();
        let response = client.send("POST", "/v1/batch", &[], batch.to_string().as_bytes())?;
        ensure!(response.status == 200, "{url} responds with {}", response.status);
        response.header("dayfly-context").context("no session token")?.clone_into(&mut token);
    }
    Ok(token)
}

/// Returns the median of `values`, or 0 if there are none.
pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}
