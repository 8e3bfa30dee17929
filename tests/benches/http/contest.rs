//! Who is measured, and in which order.

use anyhow::{Context, Result};
use dayfly_tests::node::{Node, fresh_cluster};
use dayfly_tests::process::Process;
use serde::Serialize;

use crate::Extent;
use crate::bare::Bare;
use crate::redis::Redis;
use crate::wrk::{Script, Seen};

/// How many ask at once.
pub const CLIENTS: [u32; 3] = [1, 16, 128];
/// The row of increments on a node with the usual settings.
pub const USUAL: &str = "`node`, increments";
/// The row of increments that wait for no broker.
pub const LOCAL: &str = "`node --confirm local`, increments";

/// The rows of the two ways to send that the usual one is to beat: after a fixed time, and a frame for each write.
pub const GATHERING: &str = "`node --burst-ms 5`, increments";
pub const APART: &str = "`node --burst-ms 0`, increments";
/// The row of the peer.
pub const REDIS: &str = "webdis and Redis with an append-only file, increments";

/// A line of the table: the medians for each number of clients.
#[derive(Serialize)]
pub struct Row {
    pub name: &'static str,
    pub requests_a_second: [f64; CLIENTS.len()],
    pub latency_ms: [f64; CLIENTS.len()],
    pub processor_us: [f64; CLIENTS.len()],
    #[serde(skip)]
    pub rounds: [Vec<Seen>; CLIENTS.len()],
}

/// Measures all, and leaves nothing of ours running. Gives the rows, and how long the broker took for a message in each round, in
/// milliseconds: for one that stays there, and for one that is delivered.
pub fn run(broker: &str, redis: &Redis, extent: Extent) -> Result<(Vec<Row>, [Vec<f64>; 2])> {
    let bare = [Bare::open(broker, false)?, Bare::open(broker, true)?];
    let mut publish_ms = [Vec::new(), Vec::new()];
    let (increments, gets) = (Script::increments()?, Script::gets()?);
    let node = |arguments: &[&str]| {
        let node = Node::start(&fresh_cluster("http"), "a", arguments)?;
        node.await_ready()?;
        anyhow::Ok(node)
    };
    let (usual, local) = (node(&[])?, node(&["--confirm", "local"])?);
    let (gathering, apart) = (node(&["--burst-ms", "5"])?, node(&["--burst-ms", "0"])?);
    let up = Process::listening(&["up", "--json", "--listen", "127.0.0.1:0"])?;

    let key = |url: &str| format!("{url}/v1/data/gcounter/visits");
    let contestants = [
        (USUAL, key(usual.url()), &increments),
        (GATHERING, key(gathering.url()), &increments),
        (APART, key(apart.url()), &increments),
        (LOCAL, key(local.url()), &increments),
        ("`up`, increments", key(up.url()), &increments),
        (REDIS, redis.increment_url(), &gets),
        ("`node`, reads", key(usual.url()), &gets),
        ("webdis and Redis, reads", format!("{}/GET/visits", redis.url), &gets),
    ];
    let mut seen: Vec<[Vec<Seen>; CLIENTS.len()]> = contestants.iter().map(|_| Default::default()).collect();
    for (column, clients) in CLIENTS.into_iter().enumerate() {
        for round in 0..extent.rounds {
            eprintln!("{clients} clients, round {} of {}", round + 1, extent.rounds);
            if clients == 1 {
                for (bare, seen) in bare.iter().zip(&mut publish_ms) {
                    seen.push(bare.publish_ms()?);
                }
            }
            for ((_, url, script), seen) in contestants.iter().zip(&mut seen) {
                seen[column].push(script.run(url, clients, extent.seconds)?);
            }
        }
    }
    let row = |((name, ..), seen): (&(&'static str, String, &Script), [Vec<Seen>; CLIENTS.len()])| Row {
        name,
        requests_a_second: seen.each_ref().map(|seen| median(seen.iter().map(|seen| seen.requests_a_second))),
        latency_ms: seen.each_ref().map(|seen| median(seen.iter().map(|seen| seen.latency_ms))),
        processor_us: seen.each_ref().map(|seen| median(seen.iter().map(|seen| seen.processor_us))),
        rounds: seen,
    };
    let rows = contestants.iter().zip(seen).map(row).collect();
    for node in [usual, local, gathering, apart] {
        node.leave()?;
    }
    up.end()?;
    bare.into_iter().try_for_each(Bare::close)?;
    Ok((rows, publish_ms))
}

/// The row of this name.
pub fn row<'a>(rows: &'a [Row], name: &str) -> Result<&'a Row> {
    rows.iter().find(|row| row.name == name).with_context(|| format!("{name} was not measured"))
}

/// The middle one; of none, nothing.
pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}
