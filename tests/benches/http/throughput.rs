//! Measures the HTTP throughput of several Dayfly and Redis configurations.

use anyhow::{Context, Result, ensure};
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use dayfly_tests::process::DayflyProcess;
use serde::Serialize;
use serde_json::{Value, json};

use crate::HttpBenchLimits;
use crate::redis::Redis;
use crate::wrk::{KEYS, WrkResults, WrkScript};

/// The numbers of concurrent clients.
pub const CLIENTS: [u32; 3] = [1, 16, 128];

/// Number of client ids that the load generator cycles through. Each idempotency key consists of a
/// client id and a sequence number.
const CLIENT_IDS: u32 = 1_024;

/// One row of the results table, with the median for each number of clients.
#[derive(Serialize)]
pub struct ThroughputRow {
    pub name: &'static str,
    pub requests_a_second: [f64; CLIENTS.len()],
    pub latency_ms: [f64; CLIENTS.len()],
    pub processor_us: [f64; CLIENTS.len()],
}

/// Measures every configuration in each round, so that changes in machine speed affect all equally.
pub fn run(limits: HttpBenchLimits) -> Result<Vec<ThroughputRow>> {
    let node = |arguments: &[&str]| {
        let node = NodeProcess::start(&fresh_cluster("http"), "a", arguments)?;
        node.await_ready()?;
        anyhow::Ok(node)
    };
    let (confirmed, local) = (node(&[])?, node(&["--confirm", "local"])?);
    let up = DayflyProcess::listening(&["up", "--json", "--listen", "127.0.0.1:0"])?;
    let (every_second, always) = (Redis::start("everysec")?, Redis::start("always")?);
    let default_client = |url, ids| WrkScript::default_client(&create_keys(url)?, ids);
    let configurations = [
        ("`node`, default clients", confirmed.url(), default_client(confirmed.url(), CLIENT_IDS)?),
        ("`node`, no idempotency keys", confirmed.url(), WrkScript::increments()?),
        ("`node --confirm local`, default clients", local.url(), default_client(local.url(), CLIENT_IDS)?),
        ("`node --confirm local`, no idempotency keys", local.url(), WrkScript::increments()?),
        // Use more client ids for `dayfly up`, which runs several replicas. While a request waits
        // at a paused replica, the load generator must not cycle back to its client id and send the
        // next sequence number to another replica.
        ("`up`, default clients", up.url(), default_client(up.url(), 8 * CLIENT_IDS)?),
        ("Redis, `appendfsync everysec`", &every_second.url, WrkScript::gets("/INCR/")?),
        ("Redis, `appendfsync always`", &always.url, WrkScript::gets("/INCR/")?),
        ("`node`, reads", confirmed.url(), WrkScript::gets("/v1/data/gcounter/")?),
        ("Redis, reads", &every_second.url, WrkScript::gets("/GET/")?),
    ];
    let mut samples: Vec<[Vec<WrkResults>; CLIENTS.len()]> =
        configurations.iter().map(|_| Default::default()).collect();
    for (column, clients) in CLIENTS.into_iter().enumerate() {
        for round in 0..limits.rounds {
            eprintln!("{clients} clients, round {} of {}", round + 1, limits.rounds);
            for ((_, url, script), samples) in configurations.iter().zip(&mut samples) {
                samples[column].push(script.run(url, clients, limits.seconds)?);
            }
        }
    }
    let row = |(name, samples): (&'static str, [Vec<WrkResults>; CLIENTS.len()])| ThroughputRow {
        name,
        requests_a_second: samples
            .each_ref()
            .map(|samples| median(samples.iter().map(|samples| samples.requests_a_second))),
        latency_ms: samples.each_ref().map(|samples| median(samples.iter().map(|samples| samples.latency_ms))),
        processor_us: samples.each_ref().map(|samples| median(samples.iter().map(|samples| samples.cpu_us))),
    };
    let rows = configurations.map(|(name, ..)| name).into_iter().zip(samples).map(row).collect();
    confirmed.leave()?;
    local.leave()?;
    up.shut_down()?;
    Ok(rows)
}

/// Creates all counters, and returns the session token of the last write.
fn create_keys(url: &str) -> Result<String> {
    let (mut client, mut token) = (RawHttpClient::new(url)?, String::new());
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
