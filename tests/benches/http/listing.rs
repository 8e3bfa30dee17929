//! Measures the time to list a page of keys in a large database, and memory use after deleting all
//! keys.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use dayfly_tests::platform::Pid;
use serde::Serialize;
use serde_json::Value;

use crate::throughput::median;

/// The listing time at one database size.
#[derive(Serialize)]
pub struct ListingTime {
    pub keys: usize,
    /// Median time per page in milliseconds.
    pub page_ms: f64,
}

/// Resident memory of the node's process, in MiB.
#[derive(Serialize)]
pub struct NodeMemory {
    pub empty: u64,
    /// Memory with the larger number of keys.
    pub full: u64,
    /// Memory after all keys were deleted.
    pub emptied: u64,
}

/// Maximum time to wait for the node to release memory.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time to retry a batch while the outbox is full.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Keys per write batch and per listing page.
const BATCH_KEYS: usize = 1_000;

/// Grows the database to each size in `numbers` and times the listing, then deletes all keys.
pub fn measure(numbers: [usize; 2]) -> Result<([ListingTime; 2], NodeMemory)> {
    let node = NodeProcess::start(&fresh_cluster("keys"), "a", &["--store-mib", "1024", "--confirm", "local"])?;
    node.await_ready()?;
    let resident_mib = || anyhow::Ok(Pid::new(node.id()).memory()?.resident_kib / 1024);
    let empty = resident_mib()?;
    let mut keys = 0;
    let mut measure = |number| {
        while keys < number {
            send(&node, keys, |key| format!(r#"{{"type":"gcounter","key":"{key}","increment":1}}"#))?;
            keys += BATCH_KEYS;
        }
        anyhow::Ok(ListingTime { keys, page_ms: median_page_ms(&node, keys)? })
    };
    let listings = [measure(numbers[0])?, measure(numbers[1])?];
    let full = resident_mib()?;
    for from in (0..numbers[1]).step_by(BATCH_KEYS) {
        send(&node, from, |key| format!(r#"{{"type":"gcounter","key":"{key}","delete":true}}"#))?;
    }
    let until = Instant::now() + RELEASE_TIMEOUT;
    while resident_mib()? > full / 2 && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(500));
    }
    let memory = NodeMemory { empty, full, emptied: resident_mib()? };
    node.kill()?;
    Ok((listings, memory))
}

/// Sends one batch with an operation for each key, starting at key number `from`.
fn send(node: &NodeProcess, from: usize, operation: impl Fn(&str) -> String) -> Result<()> {
    let operations: Vec<String> =
        (from..from + BATCH_KEYS).map(|number| operation(&format!("user/{number:07}"))).collect();
    let batch = format!("[{}]", operations.join(","));
    let json = [("content-type".to_owned(), b"application/json".to_vec())];
    let until = Instant::now() + RETRY_TIMEOUT;
    loop {
        let response = node.client()?.send("POST", "/v1/batch", &json, batch.as_bytes())?;
        // Retry on 503, which means that the broker has not confirmed earlier writes yet.
        if response.status != 503 || Instant::now() > until {
            ensure!(response.status == 200, "{}: {}", response.status, String::from_utf8_lossy(&response.body));
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn median_page_ms(node: &NodeProcess, keys: usize) -> Result<f64> {
    let (mut client, mut path, mut listed, mut times) = (node.client()?, first_page(), 0, Vec::new());
    loop {
        let began = Instant::now();
        let response = client.get(&path)?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
        let page: Value = serde_json::from_slice(&response.body)?;
        listed += page["keys"].as_array().context("a page has keys")?.len();
        let Some(next) = page["next"].as_str() else { break };
        path = format!("{}&after={next}", first_page());
    }
    ensure!(listed == keys, "{listed} of {keys} keys are listed");
    Ok(median(times.into_iter()))
}

fn first_page() -> String {
    format!("/v1/keys?limit={BATCH_KEYS}")
}
