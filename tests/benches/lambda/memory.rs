//! Measures the memory use of a Lambda execution environment.

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::Request;
use dayfly_tests::node::fresh_cluster;
use dayfly_tests::platform::{Memory, Platform, Settings};
use serde::Serialize;
use serde_json::{Value, json};

/// Number of entries to write before the second measurement.
const ENTRIES: u64 = 10_000;
/// Writes per batch.
const BATCH: u64 = 500;

/// Memory use of the function's process while it is frozen after an invocation.
#[derive(Clone, Debug, Serialize)]
pub struct Held {
    /// Memory after the first write.
    pub first_write: Memory,
    /// Number of entries at the second measurement, each with a 16-byte value.
    pub entries: u64,
    /// Memory with `entries` entries.
    pub loaded: Memory,
}

/// Starts one replica and measures its memory after one write and after many.
pub fn measure() -> Result<Held> {
    let platform = Platform::start(Settings::of(&fresh_cluster("memory")));
    post(&platform, "/v1/data/lwwregister/first", &json!({"set": "0123456789abcdef"}))?;
    let first_write = held(&platform)?;
    for batch in 0..ENTRIES / BATCH {
        let entry =
            |number| json!({"type": "lwwregister", "key": format!("entry-{number}"), "set": "0123456789abcdef"});
        let operations: Vec<Value> = (batch * BATCH..(batch + 1) * BATCH).map(entry).collect();
        post(&platform, "/v1/batch", &json!(operations))?;
        // Wait for the freeze, or the next request would start another environment.
        platform.await_idle()?;
    }
    let status = platform.ask(&Request { method: "GET".into(), path: "/v1/status".into(), ..Request::default() })?;
    let status: Value = serde_json::from_slice(&status.body)?;
    let entries = status["entries"].as_u64().context("a status without entries")?;
    ensure!(entries > ENTRIES, "{entries} entries");
    Ok(Held { first_write, entries, loaded: held(&platform)? })
}

fn post(platform: &Platform, path: &str, body: &Value) -> Result<()> {
    let body = body.to_string().into_bytes();
    let request = Request { method: "POST".into(), path: path.into(), body, ..Request::default() };
    let answer = platform.ask(&request)?;
    ensure!(answer.status == 200, "{} {}", answer.status, String::from_utf8_lossy(&answer.body));
    Ok(())
}

/// Waits until the only environment is frozen, and returns its memory use.
fn held(platform: &Platform) -> Result<Memory> {
    platform.await_idle()?;
    let environments = platform.standing().environments;
    let [only] = environments.as_slice() else { anyhow::bail!("expected exactly one environment: {environments:?}") };
    only.pid.memory()
}
