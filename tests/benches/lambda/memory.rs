//! Measures the memory use of a Lambda execution environment.

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::TestRequest;
use dayfly_tests::node::fresh_cluster;
use dayfly_tests::platform::{LambdaPlatform, LambdaPlatformSettings, ProcessMemory};
use serde::Serialize;
use serde_json::{Value, json};

/// Number of entries to write before the second measurement.
const ENTRIES: u64 = 10_000;
/// Writes per batch.
const BATCH: u64 = 500;

/// Memory use of the function's process while it is frozen after an invocation.
#[derive(Clone, Debug, Serialize)]
pub struct FunctionMemory {
    /// Memory after the first write.
    pub first_write: ProcessMemory,
    /// Number of entries at the second measurement, each with a 16-byte value.
    pub entries: u64,
    /// Memory with `entries` entries.
    pub loaded: ProcessMemory,
}

/// Starts one replica and measures its memory after one write and after many.
pub fn measure() -> Result<FunctionMemory> {
    let platform = LambdaPlatform::start(LambdaPlatformSettings::for_cluster(&fresh_cluster("memory")));
    post(&platform, "/v1/data/lwwregister/first", &json!({"set": "0123456789abcdef"}))?;
    let first_write = frozen_memory(&platform)?;
    for batch in 0..ENTRIES / BATCH {
        let entry =
            |number| json!({"type": "lwwregister", "key": format!("entry-{number}"), "set": "0123456789abcdef"});
        let operations: Vec<Value> = (batch * BATCH..(batch + 1) * BATCH).map(entry).collect();
        post(&platform, "/v1/batch", &json!(operations))?;
        // Wait for the freeze, or the next request would start another environment.
        platform.await_idle()?;
    }
    let status =
        platform.request(&TestRequest { method: "GET".into(), path: "/v1/status".into(), ..TestRequest::default() })?;
    let status: Value = serde_json::from_slice(&status.body)?;
    let entries = status["entries"].as_u64().context("a status without entries")?;
    ensure!(entries > ENTRIES, "{entries} entries");
    Ok(FunctionMemory { first_write, entries, loaded: frozen_memory(&platform)? })
}

fn post(platform: &LambdaPlatform, path: &str, body: &Value) -> Result<()> {
    let body = body.to_string().into_bytes();
    let request = TestRequest { method: "POST".into(), path: path.into(), body, ..TestRequest::default() };
    let response = platform.request(&request)?;
    ensure!(response.status == 200, "{} {}", response.status, String::from_utf8_lossy(&response.body));
    Ok(())
}

/// Waits until the only environment is frozen, and returns its memory use.
fn frozen_memory(platform: &LambdaPlatform) -> Result<ProcessMemory> {
    platform.await_idle()?;
    let environments = platform.stats().environments;
    let [only] = environments.as_slice() else { anyhow::bail!("expected exactly one environment: {environments:?}") };
    only.pid.memory()
}
