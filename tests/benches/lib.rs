//! Command-line arguments and helpers shared by the standalone benchmark binaries.

use std::fs;

use clap::Parser;

/// Benchmark options, passed on by `cargo xtask bench`.
#[derive(Debug, Parser)]
pub struct BenchmarkArguments {
    /// Run only measurements whose name contains this text. Each name starts with the name of its
    /// benchmark.
    filter: Option<String>,
    /// Take fewer measurements, to check that the benchmark works rather than to time it.
    #[arg(long)]
    pub quick: bool,
    /// Print JSON instead of the table.
    #[arg(long)]
    pub json: bool,
    /// The flag that cargo passes to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

impl BenchmarkArguments {
    /// Returns whether the measurement called `name` passes the filter.
    pub fn is_selected(&self, name: &str) -> bool {
        self.filter.as_ref().is_none_or(|filter| name.contains(filter.as_str()))
    }
}

/// Returns the frame encryption keys from `DAYFLY_CLUSTER_KEYS`, or `None` if it is unset or empty.
pub fn cluster_keys() -> Option<String> {
    std::env::var("DAYFLY_CLUSTER_KEYS").ok().filter(|keys| !keys.is_empty())
}

/// Returns the system's one-minute load average, or `None` if it is unavailable.
pub fn load_average() -> Option<f64> {
    fs::read_to_string("/proc/loadavg").ok()?.split(' ').next()?.parse().ok()
}
