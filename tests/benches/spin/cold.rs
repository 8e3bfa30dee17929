//! Measures cold requests, for which a new instance must start, connect and load the checkpoint.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Serialize;

use crate::{ResponseTimes, start_application, store_keys, timed};

/// A benchmark case: its name and the number of stored keys.
pub struct ColdCase {
    pub name: &'static str,
    keys: usize,
}

/// The checkpoint sizes to measure. A key takes about 70 bytes.
pub const SIZES: [ColdCase; 3] = [
    ColdCase { name: "spin/cold/empty", keys: 0 },
    ColdCase { name: "spin/cold/1MB", keys: 15_000 },
    ColdCase { name: "spin/cold/10MB", keys: 150_000 },
];

/// Spin drops an instance that has been idle for a second.
const IDLE: Duration = Duration::from_millis(1_300);

/// Cold request times for one checkpoint size.
#[derive(Serialize)]
pub struct ColdResults {
    name: &'static str,
    pub keys: usize,
    pub request: ResponseTimes,
}

/// Stores the keys, then times `times` requests that each start a new instance.
pub fn measure(size: &ColdCase, times: usize) -> Result<ColdResults> {
    let (application, _state) = start_application("cold", &[])?;
    store_keys(&application, size.keys)?;
    let (mut requests, mut previous) = (Vec::new(), application.status()?.name);
    while requests.len() < times {
        sleep(IDLE);
        let (time, status) = timed(|| application.status())?;
        ensure!(status.complete && status.entries >= size.keys as u64, "{status:?}");
        if std::mem::replace(&mut previous, status.name) != previous {
            requests.push(time);
        }
    }
    Ok(ColdResults { name: size.name, keys: size.keys, request: ResponseTimes::of(requests) })
}
