//! The `dayfly experiment` command, which runs real replicas in a simulated environment with
//! virtual time.
//!
//! Each replica is an instance of the same component that hosts run, and is called in the same way.
//! Everything else is simulated: time, randomness, the broker (`broker`), the network (`network`),
//! each replica's host (`node`), the serverless platform with its billing and the scheduler that
//! keeps replicas awake (`platform`), and the clients (`clients`).
//!
//! `coordinator` owns all simulated parts except the hosts, and `run` is the main loop. `measure`
//! and `report` collect the results, and `page` renders them as HTML. `month` is a separate
//! experiment with a smaller model.

mod broker;
mod built_in;
mod clients;
mod compare;
mod coordinator;
mod measure;
mod message;
mod month;
mod network;
mod node;
mod page;
mod platform;
mod progress;
mod published;
mod report;
mod run;
mod scenario;
mod tables;
mod timed_queue;
mod trace;
mod virtual_time;

use std::fs;
use std::io::{Write, stdout};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::available_parallelism;

use anyhow::Context;
use clap::{Args, Subcommand};
use dayfly_cli::ProgressReporter;

use self::built_in::BUILT_IN;
use self::compare::table;
use self::month::MonthScenario;
use self::page::{PageReport, page};
use self::report::{ExperimentReport, report};
use self::scenario::ExperimentScenario;
use self::tables::{TablesArgs, tables};

const HELP: &str = "\
Each replica is a real instance of the component that hosts run. Time, randomness, the network, the
broker, the platform, billing and clients are simulated, so results are not cloud measurements.

Examples:
  dayfly experiment list                              list the built-in scenarios
  dayfly experiment show gset > mine.toml             copy a scenario to edit it
  dayfly experiment run mine.toml --out mine.json     run a scenario and save its report
  dayfly experiment run advertisement-server --replicas 1025
  dayfly experiment run gset --overlay mesh           gossip over a mesh instead of broadcasting
  dayfly experiment compare one.json other.json       compare two reports
  dayfly experiment run gset --html gset.html         plot a run against published results
  dayfly experiment report *.json --html all.html     compare several reports in one HTML page
  dayfly experiment tables LIST.toml --document RESULTS.md --reports all/

Exit codes:
  0    success
  1    the run failed, or its report could not be written
  2    invalid arguments or scenario
  130  interrupted; partial results were printed and saved";

/// Run large replication experiments with real replicas on a simulated network
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ExperimentArgs {
    #[command(subcommand)]
    command: ExperimentCommand,
}

#[derive(Debug, Subcommand)]
enum ExperimentCommand {
    /// Run a scenario. The same scenario, seed and binary produce the same results with any number
    /// of threads
    Run(RunArgs),
    /// List the built-in scenarios
    List,
    /// Print a scenario, or the metrics of a report
    Show {
        /// Name of a built-in scenario, a scenario file, or a report (a file ending in .json)
        #[arg(value_name = "NAME|FILE")]
        name: String,
    },
    /// Render one report, or a comparison of several, as a self-contained HTML page with plots
    Report {
        /// Report files written by `run --out`
        #[arg(value_name = "REPORT", required = true, num_args = 1..=64)]
        reports: Vec<String>,

        /// Write the HTML page to this file
        #[arg(long, value_name = "FILE")]
        html: PathBuf,
    },
    /// Run a list of experiments and update the result tables in a Markdown document
    Tables(TablesArgs),
    /// Print the metrics of several reports side by side
    Compare {
        /// Report files written by `run --out`
        #[arg(value_name = "REPORT", required = true, num_args = 1..)]
        reports: Vec<String>,
    },
}

#[derive(Debug, Args)]
struct RunArgs {
    /// A scenario file, or the name of a built-in scenario
    #[arg(value_name = "FILE|NAME")]
    scenario: String,

    /// Override the scenario's random seed
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,

    /// Override the number of replicas, keeping the proportions between the scenario's places
    #[arg(long, short = 'n', value_name = "N")]
    replicas: Option<u32>,

    /// Use one of the scenario's overlays, in which replicas gossip with neighbours instead of
    /// broadcasting [default: none]
    #[arg(long, value_name = "NAME")]
    overlay: Option<String>,

    /// Override how long clients are active, in virtual seconds
    #[arg(long, value_name = "SECONDS")]
    seconds: Option<f64>,

    /// Number of threads; does not affect the simulated results [default: number of CPUs]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: Option<u16>,

    /// Write the report to this file as JSON
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,

    /// Write the report to this file as a self-contained HTML page with plots
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,

    /// Write the plot to this file as SVG (`month` scenarios only)
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// A note to store in the report, such as the commit
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,

    /// Print the report as JSON instead of a table
    #[arg(long)]
    json: bool,

    /// Do not show progress
    #[arg(long, short)]
    quiet: bool,
}

/// Runs a `dayfly experiment` subcommand. Replicas are instances of the WebAssembly `component`.
///
/// # Errors
/// Returns [`InvalidExperimentInput`] if the arguments, a scenario or a report are invalid, and
/// other errors if the run or I/O fails.
pub fn experiment(args: &ExperimentArgs, component: &'static [u8]) -> anyhow::Result<ExitCode> {
    match &args.command {
        ExperimentCommand::Run(args) => return run_one(args, component),
        ExperimentCommand::Tables(args) => return tables(args, component),
        ExperimentCommand::List => list()?,
        ExperimentCommand::Show { name } => {
            let is_report = name.ends_with(".json");
            let text = if is_report { table(&[ExperimentReport::read(name)?]) } else { built_in::text_of(name)? };
            stdout().write_all(text.as_bytes())?;
        }
        ExperimentCommand::Report { reports, html } => {
            let sheets = reports.iter().map(|path| Ok(PageReport::of(ExperimentReport::read(path)?, path)?));
            write_page(sheets.collect::<anyhow::Result<_>>()?, html)?;
        }
        ExperimentCommand::Compare { reports } => {
            let reports =
                reports.iter().map(|path| ExperimentReport::read(path)).collect::<anyhow::Result<Vec<_>>>()?;
            stdout().write_all(table(&reports).as_bytes())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn write_page(sheets: Vec<PageReport>, path: &Path) -> anyhow::Result<()> {
    write(path, &page(&PageReport::sorted(sheets))?)
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn list() -> anyhow::Result<()> {
    let width = BUILT_IN.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    for (name, _) in BUILT_IN {
        if let Some(MonthScenario { title, month }) = MonthScenario::find(name)? {
            writeln!(stdout(), "{name:width$}  {:>6} replicas  {:>6} h    {title}", month.replicas, month.hours)?;
            continue;
        }
        let scenario = built_in::scenario(name)?;
        let (replicas, minutes) = (scenario.replicas(), scenario.total_s() / 60.0);
        let overlays: Vec<&str> = scenario.overlays.keys().map(String::as_str).collect();
        let overlays = if overlays.is_empty() { String::new() } else { format!(" [--overlay {}]", overlays.join("|")) };
        writeln!(stdout(), "{name:width$}  {replicas:>6} replicas  {minutes:>6.1} min  {}{overlays}", scenario.title)?;
    }
    Ok(())
}

impl RunArgs {
    fn scenario(&self) -> anyhow::Result<ExperimentScenario> {
        let mut scenario = built_in::scenario(&self.scenario)?;
        if let Some(replicas) = self.replicas {
            scenario = scenario.with_replicas(replicas);
        }
        if let Some(name) = &self.overlay {
            scenario = scenario.with_overlay(name)?;
        }
        scenario.seed = self.seed.unwrap_or(scenario.seed);
        scenario.seconds = self.seconds.unwrap_or(scenario.seconds);
        Ok(scenario.checked()?)
    }
}

fn run_one(args: &RunArgs, component: &'static [u8]) -> anyhow::Result<ExitCode> {
    if let Some(month) = MonthScenario::find(&args.scenario)? {
        return month.run(args, component);
    }
    if args.svg.is_some() {
        return Err(InvalidExperimentInput(
            "--svg only applies to scenarios with a [month] table; use --html".to_owned(),
        )
        .into());
    }
    let scenario = args.scenario()?;
    let threads = args.threads.map_or_else(|| available_parallelism().map_or(1, usize::from), usize::from);

    let stop = stop_on_interrupt()?;
    let length_ms = (scenario.total_s() * 1_000.0) as u64;
    let progress = ProgressReporter::begin(args.quiet, Some(length_ms), "{wide_bar} {percent:>3}%  {msg}");
    let outcome = run::run(scenario, component, threads, &stop, &progress);
    progress.end();
    let mut run = outcome?;
    let report = report(&mut run, args.note.as_deref())?;
    // Convert to a `Value` first, so that object keys are sorted alphabetically.
    let json = serde_json::to_string_pretty(&serde_json::to_value(&report)?)?;
    if let Some(path) = &args.out {
        write(path, &(json.clone() + "\n"))?;
    }
    if let Some(path) = &args.html {
        write_page(vec![PageReport::of(report.clone(), "this run")?], path)?;
    }
    if args.json {
        writeln!(stdout(), "{json}")?;
    } else {
        let wall = format!("{:.1} s of real time on {} threads\n", run.took.as_secs_f64(), run.threads);
        stdout().write_all((table(&[report]) + &wall).as_bytes())?;
    }
    if run.interrupted {
        eprintln!("dayfly: interrupted after {:.1} virtual seconds", run.now.as_s());
        return Ok(ExitCode::from(130));
    }
    Ok(ExitCode::SUCCESS)
}

/// Installs a Ctrl-C handler and returns the flag that it sets.
fn stop_on_interrupt() -> anyhow::Result<Arc<AtomicBool>> {
    let stop = Arc::new(AtomicBool::new(false));
    ctrlc::set_handler({
        let stop = Arc::clone(&stop);
        move || {
            // A second Ctrl-C exits immediately, without writing a report.
            if stop.swap(true, Ordering::Relaxed) {
                std::process::exit(130);
            }
        }
    })
    .context("cannot install the Ctrl-C handler")?;
    Ok(stop)
}

/// An error in the arguments, a scenario, a table list or a report, detected before anything was
/// run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidExperimentInput(pub String);
