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
mod measured;
mod sight;
mod spread;
mod table;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use dayfly_tests::bench::{Arguments, load_average};
use dayfly_tests::chance::Chance;
use serde::Serialize;

use crate::case::{Case, Extent, WAYS, Way};
use crate::cluster::{Cluster, ROUND, write};
use crate::measured::{Cost, Measured, Trouble};

/// Environment variable that holds the broker URL.
const URL_VARIABLE: &str = "DAYFLY_TEST_BROKER";
/// The cluster sizes to measure, in replicas.
const SIZES: [usize; 3] = [8, 32, 128];
/// Maximum time for a cluster to become idle after a single write.
const CALM_MAX: Duration = Duration::from_secs(15);
/// Fixed seed, so that every run writes at the same sequence of replicas.
const SEED: u64 = 1;

/// The results of a run, as printed by `--json`.
#[derive(Serialize)]
struct Outcome {
    cores: usize,
    /// The one-minute load average before and after the run.
    load_average: [Option<f64>; 2],
    resolution_ms: Resolution,
    cases: Vec<Measured>,
}

/// The resolution of the measured times, in milliseconds.
#[derive(Serialize)]
struct Resolution {
    /// Approximate delay between a replica merging a frame and the benchmark reading the clock.
    presence: f64,
    /// Interval between convergence checks.
    agreement: u128,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let cases: Vec<Case> = SIZES
        .into_iter()
        .flat_map(|replicas| WAYS.map(|way| Case { replicas, way }))
        .filter(|case| !arguments.quick || case.way != Way::Combined { gather_ms: 20 })
        .filter(|case| arguments.takes(&case.name()))
        .collect();
    if cases.is_empty() {
        return Ok(());
    }
    let url = std::env::var(URL_VARIABLE).with_context(|| {
        format!("{URL_VARIABLE} is not set: this needs a dedicated RabbitMQ, which `cargo xtask bench` starts")
    })?;
    let extent = if arguments.quick { Extent::QUICK } else { Extent::FULL };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let load_before = load_average();
    let (mut measured, mut failures) = (Vec::new(), Vec::new());
    for case in cases {
        eprintln!("{}", case.name());
        match runtime.block_on(measure(&url, case, extent)) {
            Ok(of_case) => measured.push(of_case),
            Err(error) => failures.push(format!("{}: {error:#}", case.name())),
        }
    }
    let outcome = Outcome {
        cores: std::thread::available_parallelism()?.get(),
        load_average: [load_before, load_average()],
        resolution_ms: Resolution { presence: 0.1, agreement: ROUND.as_millis() },
        cases: measured,
    };
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&outcome)?);
    } else if !outcome.cases.is_empty() {
        print(&outcome);
    }
    ensure!(failures.is_empty(), "not measured:\n{}", failures.join("\n"));
    Ok(())
}

fn print(outcome: &Outcome) {
    let Outcome { cores, load_average: [before, after], resolution_ms, cases } = outcome;
    let shown = |load: &Option<f64>| load.map_or_else(|| "unknown".to_owned(), |load| format!("{load:.1}"));
    println!("\nBroadcasting writes over one RabbitMQ, on {cores} cores shared by the broker, replicas and clients.");
    println!("Load average: {} before, {} after. comb N: combined every N ms.", shown(before), shown(after));
    println!(
        "Arrival is observed when the host delivers a frame, with a resolution of {} ms. Convergence is\n\
         checked every {} ms. Percentiles exclude the warm-up.\n",
        resolution_ms.presence, resolution_ms.agreement
    );
    print!("{}", table::table(cases));
}

/// Measures a case on a new cluster, and removes the cluster from the broker afterwards.
async fn measure(url: &str, case: Case, extent: Extent) -> Result<Measured> {
    let begun = Instant::now();
    let cluster = Cluster::start(url, case).await?;
    let start = begun.elapsed();
    let measured = measure_on(&cluster, case, extent).await;
    cluster.end().await?;
    let (start_s, took_s) = (start.as_secs_f64(), begun.elapsed().as_secs_f64());
    Ok(Measured { start_s, took_s, ..measured? })
}

/// Runs the three phases on `cluster`. The caller fills in `start_s` and `took_s`.
async fn measure_on(cluster: &Cluster, case: Case, extent: Extent) -> Result<Measured> {
    let at_first = cluster.totals().await?;
    let spaced = count_spaced(cluster, extent).await?;
    let latency = latency::measure(cluster, extent, &mut Chance::new(SEED, "writers")).await?;
    let at_leisure = cluster.totals().await?.since(at_first);
    let load = load::measure(cluster, extent).await?;
    let in_all = cluster.totals().await?.since(at_first);
    let trouble = Trouble {
        unsent: in_all.unsent,
        redelivered: in_all.redelivered,
        undelivered: in_all.due.saturating_sub(in_all.delivered),
        reconnections: in_all.reconnections,
        freeze_gaps: in_all.freeze_gaps,
        repairs_at_leisure: at_leisure.asked,
    };
    let (name, way) = (case.name(), case.way.shown());
    Ok(Measured { name, replicas: case.replicas, way, start_s: 0.0, latency, spaced, load, trouble, took_s: 0.0 })
}

/// Returns the broker traffic per isolated write, or `None` if the cluster does not become idle.
async fn count_spaced(cluster: &Cluster, extent: Extent) -> Result<Option<Cost>> {
    if cluster.rest(CALM_MAX).await.is_none() {
        return Ok(None);
    }
    let before = cluster.totals().await?;
    for number in 0..extent.spaced {
        let replica = &cluster.replicas[number % cluster.replicas.len()];
        let answer = write(replica, "alone", &format!("alone-{number:010}")).await?;
        ensure!(answer.status == 200, "a write was rejected: {}", String::from_utf8_lossy(&answer.body));
        if cluster.rest(CALM_MAX).await.is_none() {
            return Ok(None);
        }
    }
    Ok(Some(Cost::of(cluster.totals().await?.since(before), extent.spaced as u64)))
}
