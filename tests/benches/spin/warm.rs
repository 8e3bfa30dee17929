//! Measures sequential requests to an instance that is already running, over one connection.

use anyhow::{Context, Result, ensure};
use dayfly_tests::application::{SpinApplication, SpinRuntime};
use serde::Serialize;

use crate::{ResponseTimes, runtime, start_application, timed};

/// A benchmark case: its name and the value of the `confirm` variable.
pub struct WarmCase {
    pub name: &'static str,
    value: &'static str,
}

/// The values of the `confirm` setting to measure, which decides when a write is acknowledged.
pub const CONFIRMS: [WarmCase; 3] = [
    WarmCase { name: "spin/warm/stored", value: "stored" },
    WarmCase { name: "spin/warm/store", value: "store" },
    WarmCase { name: "spin/warm/broker", value: "broker" },
];

/// Warm request times and storage use for one confirmation mode.
#[derive(Serialize)]
pub struct WarmResults {
    pub confirm: &'static str,
    pub read: ResponseTimes,
    pub write: ResponseTimes,
    /// Only the emulator counts this.
    pub stored_each: Option<StoredPerWrite>,
}

/// What the key-value store gets for an average write.
#[derive(Serialize)]
pub struct StoredPerWrite {
    pub bytes: f64,
    pub values: f64,
}

/// Times `times` writes, then `times` reads.
pub fn measure(confirm: &WarmCase, times: usize) -> Result<WarmResults> {
    // As in production, Spin starts a new instance once an instance reaches its request limit.
    let (application, _state) = start_application("warm", &[("confirm", confirm.value)])?;
    ensure!(application.status()?.complete);
    let (mut reads, mut writes) = (Vec::new(), Vec::new());
    let mut client = application.client()?;
    for _ in 0..times {
        let (time, response) = timed(|| client.post("/v1/data/gcounter/k", br#"{"increment":1}"#))?;
        ensure!(response.status == 200, "{response:?}");
        writes.push(time);
    }
    for _ in 0..times {
        let (time, response) = timed(|| client.get("/v1/data/gcounter/k"))?;
        ensure!(response.status == 200, "{response:?}");
        reads.push(time);
    }
    let stored_each =
        (runtime() == SpinRuntime::Emulator).then(|| stored_per_write(&application, times)).transpose()?;
    Ok(WarmResults {
        confirm: confirm.value,
        read: ResponseTimes::of(reads),
        write: ResponseTimes::of(writes),
        stored_each,
    })
}

fn stored_per_write(application: &SpinApplication, writes: usize) -> Result<StoredPerWrite> {
    let stats = application.stats()?;
    let count = |what: &str| stats["kv"][what].as_f64().with_context(|| format!("no {what}: {stats}"));
    Ok(StoredPerWrite { bytes: count("set_bytes")? / writes as f64, values: count("sets")? / writes as f64 })
}
