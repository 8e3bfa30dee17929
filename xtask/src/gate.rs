//! `cargo xtask gate`: runs the simulations that check TTLs with many seeds.

use anyhow::{Context, Result, ensure};

use crate::command;
use crate::workspace::Workspace;

/// A seeded test, and its number of seeds in a full run.
struct SeededTest {
    name: &'static str,
    seeds: u64,
}

/// The test with the most detailed model comes first, since it is the most likely to fail.
const TESTS: [SeededTest; 4] = [
    SeededTest { name: "features::combined_features_match_the_reference_model", seeds: 3_000 },
    SeededTest { name: "durability::acknowledged_writes_are_never_lost", seeds: 20_000 },
    SeededTest { name: "durability::invariants_hold_with_ttls_that_outlast_folding", seeds: 40_000 },
    SeededTest { name: "bucket::killing_all_replicas_loses_no_acknowledged_write", seeds: 4_000 },
];

/// The arguments of `cargo xtask gate`.
#[derive(clap::Args)]
pub struct GateArgs {
    /// The first seed. Choose one that no earlier run has used.
    #[arg(long)]
    first_seed: u64,
    /// Run only this percentage of the seeds.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=100))]
    percent: u64,
}

impl GateArgs {
    /// Runs every test, also after one has failed.
    pub fn run(&self, workspace: &Workspace) -> Result<()> {
        let cargo_test = || {
            let mut cargo = workspace.cargo();
            cargo.args(["test", "--package", "dayfly-simulation", "--test", "simulation-integration"]);
            cargo
        };
        let listed = command::capture(cargo_test().args(["--", "--list"]))?;
        let mut failed = Vec::new();
        for SeededTest { name, seeds } in TESTS {
            ensure!(listed.lines().any(|line| line.strip_suffix(": test") == Some(name)), "there is no test {name}");
            let seeds = seeds * self.percent / 100;
            eprintln!("xtask: running {name} with {seeds} seeds");
            let mut cargo = cargo_test();
            cargo.env("DAYFLY_FIRST_SEED", self.first_seed.to_string()).env("DAYFLY_SEEDS", seeds.to_string());
            if !cargo.args(["--", "--exact", name]).status().context("cannot run cargo")?.success() {
                failed.push(name);
            }
        }
        ensure!(failed.is_empty(), "these tests failed: {}", failed.join(", "));
        Ok(())
    }
}
