//! Runs the tests of both AMQP clients on a chosen RabbitMQ release.

use std::process::Command;

use anyhow::{Context, Result};
use clap::Args;

use crate::command;
use crate::component::BuiltComponent;
use crate::program;
use crate::rabbitmq::{Installation, RabbitMq, RabbitMqNodes};
use crate::workspace::Workspace;

/// Name filters for the tests that `cargo xtask test --ci` repeats on the current RabbitMQ
/// release. They cover queue declarations and `dayfly doctor`, where RabbitMQ 3 and 4 differ.
pub const VERSION_DEPENDENT: [&str; 3] = ["quorum", "doctor", "keep_their_type"];

/// The arguments of `cargo xtask test-broker`.
#[derive(Args)]
pub struct BrokerTestArgs {
    /// Use the current RabbitMQ, installed from conda-forge, instead of the system's.
    #[arg(long)]
    current: bool,
    /// Run only tests whose name contains one of these strings.
    filters: Vec<String>,
}

impl BrokerTestArgs {
    /// Builds the `dayfly` binary and runs the selected tests.
    pub fn run(&self, workspace: &Workspace, component: &BuiltComponent) -> Result<()> {
        let installation = match self.current {
            true => Installation::current(workspace)?.context("--current needs micromamba on the PATH")?,
            false => Installation::system()?,
        };
        program::DayflyBinary::build_for_tests(workspace, component)?;
        let filters: Vec<&str> = self.filters.iter().map(String::as_str).collect();
        run_on(installation, workspace, component, &filters, command::run)
    }
}

/// Starts a single-node and a three-node broker, and passes each `cargo test` command to `run`.
pub fn run_on(
    installation: Installation,
    workspace: &Workspace,
    component: &BuiltComponent,
    filters: &[&str],
    mut run: impl FnMut(&mut Command) -> Result<()>,
) -> Result<()> {
    let broker = RabbitMq::start_from(installation.clone(), &workspace.cleared("rabbitmq-broker-tests")?)?;
    let nodes = RabbitMqNodes::start_from(installation, &workspace.cleared("rabbitmq-broker-tests-nodes")?)?;
    let mut native = program::cargo_on_hosts(workspace, component, "test");
    native.args(["--release", "--test", "amqp", "--test", "rabbitmq"]);
    let mut spin = workspace.cargo();
    spin.args(["test", "--package", "dayfly-spin", "--test", "session"]);
    let outcomes = [native, spin].map(|mut test| {
        broker.export_to(&mut test);
        nodes.export_to(&mut test)?;
        // These tests mostly wait for I/O, so use four threads even on fewer cores.
        run(test.args(["--no-fail-fast", "--", crate::harness::WITH_SERVICES, "--test-threads", "4"]).args(filters))
    });
    outcomes.into_iter().collect()
}
