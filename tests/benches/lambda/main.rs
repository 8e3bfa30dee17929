//! Measures the packaged Lambda function: startup time, memory use, and the hourly cost of a
//! database with sixteen replicas. `lambda/short` measures the layer and the npm package, and
//! `lambda/busy` and `lambda/maintenance` all three beside a replica that takes writes.
//!
//! `cargo xtask bench lambda [--quick] [--json]` starts a RabbitMQ and runs the files from the zip
//! under `dayfly_tests::platform`, which freezes processes with SIGSTOP and bills as AWS does. The
//! startup time excludes the work that AWS does first, such as fetching the zip and creating a
//! virtual machine. The benchmark asserts that every write succeeds and that all environments are
//! invoked equally often, but asserts nothing about timings.

mod busy;
mod history;
mod hour;
mod memory;
mod short;
mod start;
mod table;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use dayfly_benches::{BenchmarkArguments, load_average};
use serde::Serialize;

use crate::hour::{CASES, HourlyCost};
use crate::memory::FunctionMemory;
use crate::start::StartupTimes;

/// Environment variable that holds the path of the zip, whose size is reported.
const ZIP_VARIABLE: &str = "DAYFLY_BENCH_ZIP";

/// The results of a run, as printed by `--json`.
#[derive(Serialize)]
struct LambdaBenchReport {
    cores: usize,
    /// The one-minute load average before and after the run.
    load_average: [Option<f64>; 2],
    zip_bytes: Option<u64>,
    start: Option<StartupTimes>,
    memory: Option<FunctionMemory>,
    hours: Vec<HourlyCost>,
    warm: Vec<short::WarmInvocations>,
    cold: Vec<short::ColdInvocation>,
    history: Vec<history::StartAfterHistory>,
    busy: Vec<busy::BusyBill>,
}

fn main() -> Result<()> {
    let arguments = BenchmarkArguments::parse();
    let window = Duration::from_secs(if arguments.quick { 60 } else { 180 });
    let before = load_average();
    let zip = std::env::var_os(ZIP_VARIABLE);
    let zip_bytes = zip.map(|zip| std::fs::metadata(&zip).with_context(|| format!("{zip:?}"))).transpose()?;
    let (mut start, mut memory, mut hours) = (None, None, Vec::new());
    if arguments.is_selected("lambda/start") {
        eprintln!("lambda/start");
        start = Some(start::measure()?);
    }
    if arguments.is_selected("lambda/memory") {
        eprintln!("lambda/memory");
        memory = Some(memory::measure()?);
    }
    for case in CASES.iter().filter(|case| arguments.is_selected(case.name)) {
        eprintln!("{}", case.name);
        hours.push(hour::measure(case, window)?);
    }
    let warm = short::warm(&arguments)?;
    let cold = if arguments.is_selected("lambda/short/cold") { short::cold()? } else { Vec::new() };
    let history = if arguments.is_selected("lambda/history") { history::measure()? } else { Vec::new() };
    let busy = busy::measure(&arguments)?;
    let report = LambdaBenchReport {
        cores: std::thread::available_parallelism()?.get(),
        load_average: [before, load_average()],
        zip_bytes: zip_bytes.map(|zip| zip.len()),
        start,
        memory,
        hours,
        warm,
        cold,
        history,
        busy,
    };
    ensure!(
        report.start.is_some()
            || report.memory.is_some()
            || !report.busy.is_empty()
            || report.hours.len() + report.warm.len() + report.cold.len() + report.history.len() > 0,
        "no benchmark matches the filter"
    );
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print!("{}", table::table(&report));
        report.warm.iter().for_each(|row| println!("{row}"));
        report.cold.iter().for_each(|row| println!("{row}"));
        report.history.iter().for_each(|row| println!("{row}"));
        report.busy.iter().for_each(|row| println!("{row}"));
    }
    Ok(())
}
