//! Measures the hourly cost of a database on Lambda for several linger settings, which decide how
//! long a function keeps running after it responds.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use dayfly_conformance::http::TestRequest;
use dayfly_tests::node::fresh_cluster;
use dayfly_tests::platform::{LambdaPlatform, LambdaPlatformSettings, LambdaUsage};
use serde::Serialize;
use serde_json::json;

/// Number of execution environments. Each one runs a replica and receives one write per minute.
pub const REPLICAS: usize = 16;
/// The function's memory size, enough for three times the default store size.
pub const MEMORY_MIB: u32 = 256;
/// Interval between invocations, across all environments.
const WRITE_INTERVAL: Duration = Duration::from_millis(60_000 / REPLICAS as u64);
/// Maximum number of times to wake all replicas while waiting for them to bootstrap.
const MAX_WAKES: usize = 10;

/// Price in USD per GB-second on x86-64. This and the request price below are from AWS's price list
/// for us-east-1, as in `crates/cli/src/pricing/price.rs`.
pub const GB_S_USD: f64 = 0.000_016_666_7;
pub const MILLION_REQUESTS_USD: f64 = 0.20;

/// A linger setting, which decides how long a function keeps running after it responds.
pub struct LingerCase {
    /// The name that the command-line filter is matched against.
    pub name: &'static str,
    /// The column label in the results table.
    pub shown: &'static str,
    /// The value of `DAYFLY_LINGER`, which sets how long a function keeps running after it
    /// responds.
    linger: &'static str,
}

/// The settings to compare for how long a function keeps running after it responds: the default, a
/// fixed 10 s, and the 30 s used by an earlier system, Lasp on Lambda.
pub const CASES: [LingerCase; 3] = [
    LingerCase { name: "lambda/hour/quiet", shown: "quiet", linger: "quiet" },
    LingerCase { name: "lambda/hour/linger-10", shown: "10 s", linger: "10" },
    LingerCase { name: "lambda/hour/original-30", shown: "30 s", linger: "30" },
];

/// The measured usage of one case, and the cost extrapolated from it.
#[derive(Clone, Debug, Serialize)]
pub struct HourlyCost {
    /// The case's name.
    pub name: &'static str,
    /// The column label in the results table.
    pub shown: &'static str,
    /// Duration of the write workload in seconds.
    pub window_s: u64,
    /// Usage billed for the workload, until the last environment was frozen.
    pub counted: LambdaUsage,
    /// Median response time of a write in milliseconds.
    pub answer_p50_ms: f64,
    /// Maximum response time of a write in milliseconds.
    pub answer_max_ms: f64,
    /// Average billed duration per invocation in milliseconds.
    pub billed_ms_each: f64,
    /// GB-seconds per hour.
    pub hour_gb_s: f64,
    /// Requests per hour.
    pub hour_requests: f64,
    /// Cost in USD per hour, ignoring the free tier.
    pub hour_usd: f64,
    /// Cost in USD per 30 days, ignoring the free tier.
    pub month_usd: f64,
}

/// Runs the write workload for `window`, which must be a whole number of minutes.
pub fn measure(case: &LingerCase, window: Duration) -> Result<HourlyCost> {
    let variables = vec![("DAYFLY_LINGER".to_owned(), case.linger.to_owned())];
    let settings = LambdaPlatformSettings {
        variables,
        memory_mib: MEMORY_MIB,
        ..LambdaPlatformSettings::for_cluster(&fresh_cluster("hour"))
    };
    let platform = LambdaPlatform::start(settings);
    bootstrap_all(&platform)?;
    let before = platform.stats().bill;
    let rounds = window.as_secs() / 60;
    let mut latencies_ms = write(&platform, rounds)?;
    platform.await_idle()?;
    let snapshot = platform.stats();
    let counted = snapshot.bill.since(&before);
    let (fewest, most) = snapshot.environments.iter().fold((u64::MAX, 0), |(fewest, most), environment| {
        (fewest.min(environment.invocations), most.max(environment.invocations))
    });
    ensure!(
        snapshot.environments.len() == REPLICAS && counted.cold_starts == 0 && most == fewest,
        "invocations were not evenly distributed: {snapshot:?}"
    );
    ensure!(counted.requests == rounds * REPLICAS as u64 && counted.errors == 0, "{counted:?}");
    latencies_ms.sort_by(f64::total_cmp);
    let hours = window.as_secs_f64() / 3_600.0;
    let (hour_gb_s, hour_requests) = (counted.gb_s(MEMORY_MIB) / hours, counted.requests as f64 / hours);
    let hour_usd = hour_gb_s * GB_S_USD + hour_requests / 1e6 * MILLION_REQUESTS_USD;
    Ok(HourlyCost {
        name: case.name,
        shown: case.shown,
        window_s: window.as_secs(),
        counted,
        answer_p50_ms: latencies_ms[latencies_ms.len().div_ceil(2) - 1],
        answer_max_ms: latencies_ms[latencies_ms.len() - 1],
        billed_ms_each: counted.billed_ms as f64 / counted.requests as f64,
        hour_gb_s,
        hour_requests,
        hour_usd,
        month_usd: hour_usd * 24.0 * 30.0,
    })
}

/// Starts all replicas and wakes them repeatedly until each has finished bootstrapping.
fn bootstrap_all(platform: &LambdaPlatform) -> Result<()> {
    for _ in 0..MAX_WAKES {
        let woken = platform.wake_at_once(REPLICAS, 8)?;
        platform.await_idle()?;
        if woken.iter().all(|response| response["complete"] == true) {
            return Ok(());
        }
    }
    bail!("some replicas are still bootstrapping after {MAX_WAKES} wakes")
}

/// Sends one write per [`WRITE_INTERVAL`] for `rounds` minutes, and returns the response times in
/// milliseconds.
fn write(platform: &LambdaPlatform, rounds: u64) -> Result<Vec<f64>> {
    let begun = Instant::now();
    thread::scope(|scope| {
        let mut writes = Vec::new();
        for number in 0..rounds * REPLICAS as u64 {
            let at = WRITE_INTERVAL * u32::try_from(number)?;
            thread::sleep(at.saturating_sub(begun.elapsed()));
            writes.push(scope.spawn(move || -> Result<f64> {
                let path = format!("/v1/data/lwwregister/key-{}", number % REPLICAS as u64);
                let body = json!({"set": format!("value-{number:010}")}).to_string().into_bytes();
                let sent_at = Instant::now();
                let response =
                    platform.request(&TestRequest { method: "POST".into(), path, body, ..TestRequest::default() })?;
                ensure!(response.status == 200, "{} {}", response.status, String::from_utf8_lossy(&response.body));
                Ok(sent_at.elapsed().as_secs_f64() * 1e3)
            }));
        }
        writes.into_iter().map(|write| write.join().map_err(|_| anyhow!("a write panicked"))?).collect()
    })
}
