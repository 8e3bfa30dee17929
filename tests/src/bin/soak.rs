//! The soak test binary. It runs a cluster on all hosts under load and faults, and prints a
//! report. Start it with `cargo xtask soak`, which provides the broker and the binaries.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser;
use dayfly_engine::world::system_now_ms;
use dayfly_tests::function::tokio;
use dayfly_tests::soak::faults::SoakFaultKind;
use dayfly_tests::soak::run::{SoakProgress, run};
use dayfly_tests::soak::settings::SoakSettings;

/// Run a cluster with replicas of every host under load and injected faults
///
/// Requires RabbitMQ, the binaries and the packages, which `cargo xtask soak` provides. Ctrl-C
/// stops the test and prints the report. Exits with 1 if it finds lost data, wrong values or
/// resource growth.
#[derive(Debug, Parser)]
#[command(name = "soak", max_term_width = 100)]
struct SoakArguments {
    /// Duration of the load in minutes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    minutes: u64,
    /// Seed for reproducing the same operations and faults; random by default
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
    /// Inject only these kinds of faults, named as in the report
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = SoakFaultKind::named)]
    only: Vec<&'static SoakFaultKind>,
    /// Print the report as JSON, with all samples
    #[arg(long)]
    json: bool,
}

fn main() -> Result<ExitCode> {
    let arguments = SoakArguments::parse();
    let seed = arguments.seed.unwrap_or_else(|| system_now_ms() % 1_000_000);
    let mut settings = SoakSettings::soak(seed, Duration::from_secs(60 * arguments.minutes));
    if !arguments.only.is_empty() {
        settings.kinds.clone_from(&arguments.only);
    }
    let stop = Arc::new(AtomicBool::new(false));
    let stop_flag = Arc::clone(&stop);
    tokio().spawn(async move {
        if tokio_signal().await.is_ok() {
            eprintln!("soak: stopping early; the final checkpoint may take a while");
            stop_flag.store(true, Ordering::Relaxed);
        }
    });
    eprintln!("soak: seed {seed}, {} minutes", arguments.minutes);
    let report = run(&settings, &stop, &mut |progress| print_progress(progress))?;
    let text = if arguments.json { serde_json::to_string_pretty(&report)? } else { report.to_string() };
    writeln!(std::io::stdout(), "{text}")?;
    // Fail if a fault selected with `--only` never occurred, since the run then did not test it.
    let occurred = |kind: &SoakFaultKind| report.faults.values().any(|counts| counts.contains_key(kind.name));
    let absent: Vec<&str> = arguments.only.iter().filter(|kind| !occurred(kind)).map(|kind| kind.name).collect();
    ensure!(
        absent.is_empty() || report.was_ended_early,
        "these faults never occurred: {}. Run for longer or try another seed, which also decides whether a combiner is used",
        absent.join(", ")
    );
    Ok(if report.has_passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn tokio_signal() -> std::io::Result<()> {
    ::tokio::signal::ctrl_c().await
}

/// Prints a progress line: about every ten seconds on a terminal, otherwise once a minute.
fn print_progress(progress: &SoakProgress) {
    let SoakProgress { second, confirmed, in_doubt, faults, checkpoints, findings } = progress;
    if std::io::stderr().is_terminal() || second % 60 < 10 {
        eprintln!(
            "{second:>6} s  {confirmed} writes confirmed, {in_doubt} in doubt; {faults} faults; {checkpoints} checkpoints; \
             {findings} findings"
        );
    }
}
