//! Runs the tests of both AMQP clients on a chosen RabbitMQ release.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::command;
use crate::component::BuiltComponent;
use crate::harness::{self, Job};
use crate::rabbitmq::{Installation, RabbitMq, RabbitMqNodes};
use crate::test_binary::TestBinary;
use crate::test_build;
use crate::test_counts::TestCounts;
use crate::workspace::Workspace;

/// Name filters for the tests that `cargo xtask test --all` repeats on the current RabbitMQ
/// release. They cover queue declarations and `dayfly doctor`, where RabbitMQ 3 and 4 differ.
pub const VERSION_DEPENDENT: [&str; 3] = ["quorum", "doctor", "keep_their_type"];

const BINARIES: [&str; 3] = ["amqp", "rabbitmq", "session"];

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
        let mut build = test_build::cargo(workspace, component, "build");
        build.arg("--bins").args(BINARIES.iter().flat_map(|name| ["--test", name]));
        let filters: Vec<&str> = self.filters.iter().map(String::as_str).collect();
        let job = job(installation, workspace, &TestBinary::build(&mut build)?, &filters)?;
        let none = || Command::new("none");
        harness::run_all(workspace, vec![job], &none(), &[none()], &mut TestCounts::default())
    }
}

/// Starts a single-node and a three-node broker, and returns a job that runs the tests on them.
pub fn job<'a>(
    installation: Installation,
    workspace: &Workspace,
    built: &[TestBinary],
    filters: &[&str],
) -> Result<Job<'a>> {
    let binaries = || built.iter().filter(|binary| BINARIES.contains(&binary.name.as_str()));
    ensure!(binaries().count() == BINARIES.len(), "expected one test binary for each of {BINARIES:?}");
    let lists = binaries().map(|binary| command::capture(binary.filtered(&[]).args(["--list", "--format", "terse"])));
    let names = lists.collect::<Result<String>>()?;
    for filter in filters {
        ensure!(names.contains(filter), "no RabbitMQ test has {filter:?} in its name");
    }
    let tests: Vec<Command> = binaries().map(|binary| binary.filtered(filters)).collect();
    let broker = RabbitMq::start_from(installation.clone(), &workspace.cleared("rabbitmq-broker-tests")?)?;
    let nodes = RabbitMqNodes::start_from(installation, &workspace.cleared("rabbitmq-broker-tests-nodes")?)?;
    Ok(Job::new("broker-tests", move |runner| {
        let run = |mut test: Command| {
            broker.export_to(&mut test);
            nodes.export_to(&mut test)?;
            // These tests mostly wait for I/O, so use four threads even on fewer cores.
            runner.run(test.args(["--test-threads", "4"]))
        };
        // Run all binaries before reporting the first failure.
        let outcomes: Vec<Result<()>> = tests.into_iter().map(run).collect();
        outcomes.into_iter().collect()
    }))
}
