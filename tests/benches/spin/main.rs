//! Measures the packaged Spin application: cold and warm response times, storage per write, and the
//! throughput of many writers.
//!
//! `cargo xtask bench spin [--quick] [--json]` starts a RabbitMQ and runs the application under
//! the Spin that `DAYFLY_SPIN` names, or else under `spin-emulator`. The benchmark asserts nothing
//! about timings.

mod cold;
mod warm;
mod writers;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use dayfly_benches::{BenchmarkArguments, load_average};
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory};
use dayfly_tests::node::fresh_cluster;
use serde::Serialize;
use serde_json::json;

use crate::cold::{ColdResults, SIZES};
use crate::warm::{CONFIRMS, WarmResults};
use crate::writers::{SETTINGS, WritersResults};

/// The results of a run, as printed by `--json`.
#[derive(Serialize)]
struct SpinBenchReport {
    cores: usize,
    /// The one-minute load average before and after the run.
    load_average: [Option<f64>; 2],
    cold: Vec<ColdResults>,
    warm: Vec<WarmResults>,
    writers: Vec<WritersResults>,
}

/// Percentiles of response times, in milliseconds.
#[derive(Serialize)]
struct ResponseTimes {
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
}

impl ResponseTimes {
    /// Computes the percentiles of `times`, which must not be empty.
    fn of(mut times: Vec<Duration>) -> Self {
        times.sort_unstable();
        let ms = |index: usize| times[index].as_secs_f64() * 1e3;
        Self { p50_ms: ms(times.len() / 2), p99_ms: ms(times.len() * 99 / 100), max_ms: ms(times.len() - 1) }
    }
}

impl std::fmt::Display for ResponseTimes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:>9.2} {:>9.2} {:>9.2}", self.p50_ms, self.p99_ms, self.max_ms)
    }
}

/// Calls `run`, and returns the elapsed time along with its result.
fn timed<T>(run: impl FnOnce() -> Result<T>) -> Result<(Duration, T)> {
    let begun = Instant::now();
    let done = run()?;
    Ok((begun.elapsed(), done))
}

/// Starts an application in a new cluster, and returns it along with its state directory.
fn start_application(what: &str, variables: &[(&str, &str)]) -> Result<(SpinApplication, SpinStateDirectory)> {
    let state = SpinStateDirectory::new()?;
    Ok((SpinApplication::start(runtime(), &fresh_cluster(what), &state, variables)?, state))
}

fn runtime() -> SpinRuntime {
    if SpinRuntime::Real.unavailable_reason().is_none() { SpinRuntime::Real } else { SpinRuntime::Emulator }
}

fn key_name(number: usize) -> String {
    format!("user-{number:06}")
}

/// Stores registers with values of 40 bytes, and waits for their compaction.
fn store_keys(application: &SpinApplication, count: usize) -> Result<()> {
    const BATCH: usize = 250;
    let set = |number| json!({ "type": "lwwregister", "key": key_name(number), "set": format!("{number:040}") });
    for first in (0..count).step_by(BATCH) {
        let response = application.post("/v1/batch", &(first..first + BATCH).map(set).collect())?;
        ensure!(response.status == 200, "{response:?}");
    }
    let response = application.post("/v1/save", &json!({}))?;
    ensure!(response.status == 200, "{response:?}");
    Ok(())
}

fn main() -> Result<()> {
    let arguments = BenchmarkArguments::parse();
    let before = load_average();
    let (mut cold, mut warm, mut writers) = (Vec::new(), Vec::new(), Vec::new());
    for size in SIZES.iter().filter(|size| arguments.is_selected(size.name)) {
        eprintln!("{}", size.name);
        cold.push(cold::measure(size, if arguments.quick { 5 } else { 40 })?);
    }
    for confirm in CONFIRMS.iter().filter(|confirm| arguments.is_selected(confirm.name)) {
        eprintln!("{}", confirm.name);
        warm.push(warm::measure(confirm, if arguments.quick { 100 } else { 2_000 })?);
    }
    for case in SETTINGS.iter().filter(|case| arguments.is_selected(case.name)) {
        eprintln!("{}", case.name);
        writers.extend(writers::measure(case, Duration::from_secs(if arguments.quick { 30 } else { 300 }))?);
    }
    ensure!(!cold.is_empty() || !warm.is_empty() || !writers.is_empty(), "no benchmark matches the filter");
    let cores = std::thread::available_parallelism()?.get();
    let report = SpinBenchReport { cores, load_average: [before, load_average()], cold, warm, writers };
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print(&report);
    }
    Ok(())
}

fn print(report: &SpinBenchReport) {
    let format_load = |load: Option<f64>| load.map_or_else(|| "unknown".to_owned(), |load| format!("{load:.1}"));
    let [before, after] = report.load_average.map(format_load);
    println!("\nThe packaged application on {} cores. Load average: {before} before, {after} after.\n", report.cores);
    println!("{:<44} {:>9} {:>9} {:>9}", "milliseconds", "p50", "p99", "max");
    for cold in &report.cold {
        let label = format!("cold request, {} keys", cold.keys);
        println!("{label:<44} {}", cold.request);
    }
    for warm in &report.warm {
        println!("{:<44} {}", format!("read, confirm = {}", warm.confirm), warm.read);
        println!("{:<44} {}", format!("write, confirm = {}", warm.confirm), warm.write);
    }
    for run in &report.writers {
        println!("{:<44} {}", format!("{}, {} at once", run.name, run.writers), run.write);
    }
    for warm in &report.warm {
        if let Some(stored) = &warm.stored_each {
            println!(
                "confirm = {}: a write stores {:.0} bytes in {:.2} values, including compaction",
                warm.confirm, stored.bytes, stored.values
            );
        }
    }
    for run in &report.writers {
        println!(
            "{}, {} at once: {:.0} writes/s at {} instances; {} errors at drops and {} others",
            run.name, run.writers, run.writes_per_second, run.instances, run.errors_at_drops, run.other_errors
        );
    }
}
