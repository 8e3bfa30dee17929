//! Compares direct and combined broadcast on one RabbitMQ: latency, throughput and broker traffic
//! per write.
//!
//! `cargo xtask bench dissemination [--quick] [--json]` starts a RabbitMQ and runs this benchmark.
//! Each replica is an instance of the component with a separate broker connection. All replicas
//! share this process, and share the machine with the broker, which affects the timings.
//!
//! Each case starts a new cluster and has three phases. First, isolated writes show how much
//! traffic one write causes. Then writes are timed one at a time, each at a random replica
//! (`latency`). Finally, two clients per replica write as fast as they can (`load`). Each write
//! sets a register to a 16-byte value. The benchmark asserts that delivered writes are readable,
//! but asserts nothing about timings.

mod case;
mod cluster;
mod latency;
mod load;
mod observer;
mod percentiles;
mod results;
mod table;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use dayfly_benches::{BenchmarkArguments, load_average};
use dayfly_tests::rng::SimRng;
use serde::Serialize;

use crate::case::{CaseLimits, DisseminationCase, DisseminationMode, MODES};
use crate::cluster::{BenchCluster, POLL_INTERVAL, write};
use crate::results::{AnomalyCounts, CaseResults, TrafficPerWrite};

/// Environment variable that holds the broker URL.
const URL_VARIABLE: &str = "DAYFLY_TEST_BROKER";
/// The cluster sizes to measure, in replicas.
const SIZES: [usize; 3] = [8, 32, 128];
/// Maximum time for a cluster to become idle after a single write.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Fixed seed, so that every run writes at the same sequence of replicas.
const SEED: u64 = 1;

/// The results of a run, as printed by `--json`.
#[derive(Serialize)]
struct DisseminationReport {
    cores: usize,
    /// The one-minute load average before and after the run.
    load_average: [Option<f64>; 2],
    resolution_ms: TimeResolution,
    cases: Vec<CaseResults>,
}

/// The resolution of the measured times, in milliseconds.
#[derive(Serialize)]
struct TimeResolution {
    /// Approximate delay between a replica merging a frame and the benchmark reading the clock.
    presence: f64,
    /// Interval between convergence checks.
    agreement: u128,
}

fn main() -> Result<()> {
    let arguments = BenchmarkArguments::parse();
    let cases: Vec<DisseminationCase> = SIZES
        .into_iter()
        .flat_map(|replicas| MODES.map(|way| DisseminationCase { replicas, mode: way }))
        .filter(|case| !arguments.quick || case.mode != DisseminationMode::Combined { interval_ms: 20 })
        .filter(|case| arguments.is_selected(&case.name()))
        .collect();
    if cases.is_empty() {
        return Ok(());
    }
    let url = std::env::var(URL_VARIABLE).with_context(|| {
        format!("{URL_VARIABLE} is not set: this needs a dedicated RabbitMQ, which `cargo xtask bench` starts")
    })?;
    let limits = if arguments.quick { CaseLimits::QUICK } else { CaseLimits::FULL };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let load_before = load_average();
    let (mut measured, mut failures) = (Vec::new(), Vec::new());
    for case in cases {
        eprintln!("{}", case.name());
        match runtime.block_on(measure(&url, case, limits)) {
            Ok(result) => measured.push(result),
            Err(error) => failures.push(format!("{}: {error:#}", case.name())),
        }
    }
    let report = DisseminationReport {
        cores: std::thread::available_parallelism()?.get(),
        load_average: [load_before, load_average()],
        resolution_ms: TimeResolution { presence: 0.1, agreement: POLL_INTERVAL.as_millis() },
        cases: measured,
    };
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else if !report.cases.is_empty() {
        print(&report);
    }
    ensure!(failures.is_empty(), "not measured:\n{}", failures.join("\n"));
    Ok(())
}

fn print(report: &DisseminationReport) {
    let DisseminationReport { cores, load_average: [before, after], resolution_ms, cases } = report;
    let format_load = |load: &Option<f64>| load.map_or_else(|| "unknown".to_owned(), |load| format!("{load:.1}"));
    println!("\nBroadcasting writes over one RabbitMQ, on {cores} cores shared by the broker, replicas and clients.");
    println!(
        "Load average: {} before, {} after. comb N: combined every N ms.",
        format_load(before),
        format_load(after)
    );
    println!(
        "Arrival is observed when the host delivers a frame, with a resolution of {} ms. Convergence is\n\
         checked every {} ms. Percentiles exclude the warm-up.\n",
        resolution_ms.presence, resolution_ms.agreement
    );
    print!("{}", table::table(cases));
}

/// Measures a case on a new cluster, and removes the cluster from the broker afterwards.
async fn measure(url: &str, case: DisseminationCase, limits: CaseLimits) -> Result<CaseResults> {
    let begun = Instant::now();
    let cluster = BenchCluster::start(url, case).await?;
    let start = begun.elapsed();
    let measured = measure_on(&cluster, case, limits).await;
    cluster.shut_down().await?;
    let (start_s, took_s) = (start.as_secs_f64(), begun.elapsed().as_secs_f64());
    Ok(CaseResults { start_s, took_s, ..measured? })
}

/// Runs the three phases on `cluster`. The caller fills in `start_s` and `took_s`.
async fn measure_on(cluster: &BenchCluster, case: DisseminationCase, limits: CaseLimits) -> Result<CaseResults> {
    let initial = cluster.totals().await?;
    let spaced = measure_isolated_writes(cluster, limits).await?;
    let latency = latency::measure(cluster, limits, &mut SimRng::new(SEED, "writers")).await?;
    let before_load = cluster.totals().await?.since(initial);
    let load = load::measure(cluster, limits).await?;
    let total = cluster.totals().await?.since(initial);
    let trouble = AnomalyCounts {
        unsent: total.unsent,
        redelivered: total.redelivered,
        undelivered: total.expected_deliveries.saturating_sub(total.delivered),
        reconnections: total.reconnections,
        freeze_gaps: total.freeze_gaps,
        repairs_at_leisure: before_load.asked,
    };
    let (name, way) = (case.name(), case.mode.label());
    Ok(CaseResults { name, replicas: case.replicas, way, start_s: 0.0, latency, spaced, load, trouble, took_s: 0.0 })
}

/// Returns the broker traffic per isolated write, or `None` if the cluster does not become idle.
async fn measure_isolated_writes(cluster: &BenchCluster, limits: CaseLimits) -> Result<Option<TrafficPerWrite>> {
    if cluster.await_idle(IDLE_TIMEOUT).await.is_none() {
        return Ok(None);
    }
    let before = cluster.totals().await?;
    for number in 0..limits.isolated_writes {
        let replica = &cluster.replicas[number % cluster.replicas.len()];
        let response = write(replica, "alone", &format!("alone-{number:010}")).await?;
        ensure!(response.status == 200, "a write was rejected: {}", String::from_utf8_lossy(&response.body));
        if cluster.await_idle(IDLE_TIMEOUT).await.is_none() {
            return Ok(None);
        }
    }
    Ok(Some(TrafficPerWrite::of(cluster.totals().await?.since(before), limits.isolated_writes as u64)))
}
