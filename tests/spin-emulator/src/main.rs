//! The `spin-emulator` binary, which runs a single-component Spin application like `spin up`.

use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use dayfly_spin_emulator::{EmulatorSettings, ReusePolicy, start};
use serde_json::json;

/// Run a Spin application locally, like `spin up`: instances start on demand and are dropped when
/// idle
///
/// The first line of output is JSON. `listening` is the application's address, and `control` is the
/// address for reading statistics (GET /stats), dropping all instances (POST /evict) and stalling
/// the key-value store (POST /stall, POST /resume). Other requests to it reach the application as
/// if from another component. The component's output goes to stderr. Ctrl-C stops the emulator.
#[derive(Debug, Parser)]
#[command(name = "spin-emulator", max_term_width = 100)]
struct EmulatorArguments {
    /// The directory that contains the application's spin.toml
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// Listen address for the application; port 0 picks a free port
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// Set an application variable
    #[arg(long = "variable", value_name = "NAME=VALUE", value_parser = variable)]
    variables: Vec<(String, String)>,
    /// Directory for the key-value store; in memory by default
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Directory for caching the compiled application, to speed up later starts
    #[arg(long, value_name = "DIR")]
    compiled: Option<PathBuf>,
    /// Idle time in milliseconds after which an instance is dropped
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    idle_ms: u64,
    /// Maximum number of requests that one instance handles
    #[arg(long, alias = "max-instance-reuse-count", value_name = "N")]
    #[arg(default_value_t = 128, value_parser = clap::value_parser!(u32).range(1..))]
    max_requests: u32,
    /// Maximum number of concurrent requests per instance
    #[arg(long, alias = "max-instance-concurrent-reuse-count", value_name = "N")]
    #[arg(default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..))]
    max_concurrent: u32,
    /// Drop an instance when it is idle or has sent its last response, even if it is still working
    /// in the background, as Spin 4.0 does
    #[arg(long, alias = "drop-idle")]
    drop_background_work: bool,
}

fn variable(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    pair.map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or_else(|| "expected NAME=VALUE".to_owned())
}

fn main() -> Result<()> {
    let arguments = EmulatorArguments::parse();
    let settings = EmulatorSettings {
        directory: arguments.from,
        listen: arguments.listen,
        variables: arguments.variables.into_iter().collect(),
        state: arguments.state_dir,
        compiled: arguments.compiled,
        policy: ReusePolicy {
            idle: Duration::from_millis(arguments.idle_ms),
            max_requests: arguments.max_requests as usize,
            max_concurrent: arguments.max_concurrent as usize,
            drops_background_work: arguments.drop_background_work,
        },
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let addresses = start(&settings).await?;
        let line = json!({"listening": addresses.listening.to_string(), "control": addresses.control.to_string()});
        let mut stdout = std::io::stdout();
        writeln!(stdout, "{line}").and_then(|()| stdout.flush()).context("stdout")?;
        tokio::signal::ctrl_c().await.context("cannot wait for Ctrl-C")
    })
}
