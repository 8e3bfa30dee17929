//! Measures cold requests, for which a new instance must start, connect and load the checkpoint.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dayfly_tests::application::SpinApplication;
use serde::Serialize;
use serde_json::{Value, json};

use crate::{ResponseTimes, start_application, timed};

/// A benchmark case: its name and the amount of stored data.
pub struct ColdCase {
    pub name: &'static str,
    bytes: u64,
}

/// The checkpoint sizes to measure.
pub const SIZES: [ColdCase; 3] = [
    ColdCase { name: "spin/cold/empty", bytes: 0 },
    ColdCase { name: "spin/cold/1MB", bytes: 1_000_000 },
    ColdCase { name: "spin/cold/10MB", bytes: 10_000_000 },
];

/// Set elements per write.
const BATCH: usize = 500;
/// Length of each set element in bytes.
const ELEMENT_BYTES: usize = 60;

/// Cold request times for one checkpoint size.
#[derive(Serialize)]
pub struct ColdResults {
    name: &'static str,
    pub stored_bytes: u64,
    pub values: u64,
    pub request: ResponseTimes,
}

/// Stores at least `size` of data, then times `times` requests that each start a new instance.
pub fn measure(size: &ColdCase, times: usize) -> Result<ColdResults> {
    let (application, _state) = start_application("cold", &[])?;
    let mut elements = 0;
    while storage_stat(&application, "stored_bytes")? < size.bytes {
        let element = |number: usize| format!("{:0ELEMENT_BYTES$}", elements + number);
        let batch: Vec<String> = (0..BATCH).map(element).collect();
        let response =
            application.post(&format!("/v1/data/orset/set{}", elements / 5_000), &json!({ "add": batch }))?;
        ensure!(response.status == 200, "{response:?}");
        elements += BATCH;
    }
    // Let the instance shut down gracefully, which compacts the stored data.
    await_exit(&application)?;
    let mut requests = Vec::new();
    for _ in 0..times {
        let (time, status) = timed(|| application.status())?;
        ensure!(status.complete && status.entries == elements as u64, "{status:?}");
        requests.push(time);
        application.evict()?;
        // Let the broker notice that the instance was evicted. Otherwise the next instance would
        // wait for the evicted one to send it the database.
        sleep(Duration::from_millis(300));
    }
    Ok(ColdResults {
        name: size.name,
        stored_bytes: storage_stat(&application, "stored_bytes")?,
        values: storage_stat(&application, "keys")?,
        request: ResponseTimes::of(requests),
    })
}

/// Waits until all instances have exited.
fn await_exit(application: &SpinApplication) -> Result<()> {
    while application.stats()?["instances"] != 0 {
        sleep(Duration::from_millis(50));
    }
    Ok(())
}

fn storage_stat(application: &SpinApplication, what: &str) -> Result<u64> {
    let stats: Value = application.stats()?;
    stats["kv"][what].as_u64().with_context(|| format!("no {what}: {stats}"))
}
