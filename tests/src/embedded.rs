//! Runs replicas as Node.js processes that use the package `dayfly-embedded`. They serve HTTP and
//! handle signals like `dayfly node`, so [`crate::node`] freezes and kills these processes too.

use std::process::Command;

use anyhow::{Result, bail};
use dayfly_conformance::backend::{Runner, TestBackend};
use dayfly_conformance::scenario::ConformanceScenario;

use crate::node::{self, NodeProcess, NodeRunner, broker_url};
use crate::process::DayflyProcess;

/// The package's HTTP server, which reads its settings from the environment.
pub(crate) const SERVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../hosts/node/bin/serve.js");

/// V8 flags that skip the work on WebAssembly code that does not pay off within seconds.
const SHORT_RUN: [&str; 3] = ["--wasm-lazy-validation", "--no-wasm-tier-up", "--no-wasm-dynamic-tiering"];

/// Starts a replica in `cluster`, and waits until it serves HTTP. `flags` are settings in the form
/// that `dayfly node` takes, each followed by its value.
pub fn start(cluster: &str, name: &str, flags: &[&str]) -> Result<NodeProcess> {
    let mut node = command(cluster, name, flags)?;
    node.args(SHORT_RUN);
    Ok(NodeProcess::new(DayflyProcess::run(node, &[SERVER])?, name))
}

/// Like [`start`], but for a long run. Ctrl-C does not reach the process.
pub fn start_in_process_group(cluster: &str, name: &str, flags: &[&str]) -> Result<NodeProcess> {
    Ok(NodeProcess::new(DayflyProcess::listening_in_process_group(command(cluster, name, flags)?, &[SERVER])?, name))
}

fn node_command() -> Command {
    let mut node = Command::new("node");
    // Node parses these certificates at startup, which can take longer than starting the replica.
    node.env_remove("NODE_EXTRA_CA_CERTS");
    node
}

pub(crate) fn short_lived_node() -> Command {
    let mut node = node_command();
    node.args(SHORT_RUN);
    node
}

fn command(cluster: &str, name: &str, flags: &[&str]) -> Result<Command> {
    let defaults = ["--listen", "127.0.0.1:0", "--broker", &broker_url()?, "--cluster", cluster, "--name", name];
    let mut node = node_command();
    let words =
        defaults.iter().chain(flags).flat_map(|word| word.splitn(if word.starts_with("--") { 2 } else { 1 }, '='));
    for setting in Vec::from_iter(words).chunks(2) {
        let [flag, value] = setting else { bail!("{setting:?} has no value") };
        node.env(format!("DAYFLY_{}", flag.trim_start_matches('-').replace('-', "_").to_uppercase()), value);
    }
    Ok(node)
}

/// Runs on embedded replicas every scenario that runs on `dayfly node`.
pub struct EmbeddedRunner;

impl Runner for EmbeddedRunner {
    fn name(&self) -> &'static str {
        "embedded"
    }

    fn skip_reason(&self, scenario: &ConformanceScenario) -> Option<String> {
        NodeRunner.skip_reason(scenario)
    }

    fn seeds(&self, _scenario: &ConformanceScenario) -> u64 {
        1
    }

    fn open(&self, scenario: &ConformanceScenario, _seed: u64) -> Result<Box<dyn TestBackend>> {
        Ok(node::backend(scenario, start))
    }
}
