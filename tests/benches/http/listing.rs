//! Measures the time to list a page of keys in a large database, and memory use after deleting all
//! keys.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_tests::node::{Node, fresh_cluster};
use dayfly_tests::platform::Pid;
use serde::Serialize;
use serde_json::Value;

use crate::contest::median;

/// The listing time at one database size.
#[derive(Serialize)]
pub struct Listing {
    pub keys: usize,
    /// Median time per page in milliseconds.
    pub page_ms: f64,
}

/// Resident memory of the node's process, in MiB.
#[derive(Serialize)]
pub struct Memory {
    pub empty: u64,
    /// Memory with the larger number of keys.
    pub full: u64,
    /// Memory after all keys were deleted.
    pub emptied: u64,
}

/// Maximum time to wait for the node to release memory.
const GIVES_BACK_MAX: Duration = Duration::from_secs(60);
/// Maximum time to retry a batch while the outbox is full.
const TAKEN_MAX: Duration = Duration::from_secs(60);

/// Keys per write batch and per listing page.
const AT_ONCE: usize = 1_000;

/// Grows the database to each size in `numbers` and times the listing, then deletes all keys.
pub fn measure(numbers: [usize; 2]) -> Result<([Listing; 2], Memory)> {
    let node = Node::start(&fresh_cluster("keys"), "a", &["--store-mib", "1024", "--confirm", "local"])?;
    node.await_ready()?;
    let resident_mib = || anyhow::Ok(Pid::new(node.id()).memory()?.resident_kib / 1024);
    let empty = resident_mib()?;
    let mut keys = 0;
    let mut measure = |number| {
        while keys < number {
            send(&node, keys, |key| format!(r#"{{"type":"gcounter","key":"{key}","increment":1}}"#))?;
            keys += AT_ONCE;
        }
        anyhow::Ok(Listing { keys, page_ms: pages(&node, keys)? })
    };
    let listings = [measure(numbers[0])?, measure(numbers[1])?];
    let full = resident_mib()?;
    for from in (0..numbers[1]).step_by(AT_ONCE) {
        send(&node, from, |key| format!(r#"{{"type":"gcounter","key":"{key}","delete":true}}"#))?;
    }
    let until = Instant::now() + GIVES_BACK_MAX;
    while resident_mib()? > full / 2 && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(500));
    }
    let memory = Memory { empty, full, emptied: resident_mib()? };
    node.kill()?;
    Ok((listings, memory))
}

/// Sends one batch with an operation for each key, starting at key number `from`.
fn send(node: &Node, from: usize, operation: impl Fn(&str) -> String) -> Result<()> {
    let operations: Vec<String> =
        (from..from + AT_ONCE).map(|number| operation(&format!("user/{number:07}"))).collect();
    let batch = format!("[{}]", operations.join(","));
    let json = [("content-type".to_owned(), b"application/json".to_vec())];
    let until = Instant::now() + TAKEN_MAX;
    loop {
        let answer = node.client()?.send("POST", "/v1/batch", &json, batch.as_bytes())?;
        // Retry on 503, which means that the broker has not confirmed earlier writes yet.
        if answer.status != 503 || Instant::now() > until {
            ensure!(answer.status == 200, "{}: {}", answer.status, String::from_utf8_lossy(&answer.body));
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn pages(node: &Node, keys: usize) -> Result<f64> {
    let (mut client, mut path, mut listed, mut times) = (node.client()?, first_page(), 0, Vec::new());
    loop {
        let began = Instant::now();
        let answer = client.get(&path)?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
        let page: Value = serde_json::from_slice(&answer.body)?;
        listed += page["keys"].as_array().context("a page has keys")?.len();
        let Some(next) = page["next"].as_str() else { break };
        path = format!("{}&after={next}", first_page());
    }
    ensure!(listed == keys, "{listed} of {keys} keys are listed");
    Ok(median(times.into_iter()))
}

fn first_page() -> String {
    format!("/v1/keys?limit={AT_ONCE}")
}
