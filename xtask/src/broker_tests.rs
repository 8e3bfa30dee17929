//! Runs the tests of both AMQP clients on a chosen RabbitMQ release.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::component::BuiltComponent;
use crate::harness::{self, Job};
use crate::quick_build;
use crate::rabbitmq::{Installation, RabbitMq, RabbitMqNodes};
use crate::test_binary::{INTEGRATION, TestBinary};
use crate::test_counts::TestCounts;
use crate::workspace::Workspace;

/// Name filters for the tests that `cargo xtask test --all` repeats on the current RabbitMQ
/// release. They cover queue declarations and `dayfly doctor`, where RabbitMQ 3 and 4 differ.
pub const VERSION_DEPENDENT: [&str; 3] = ["quorum", "doctor", "keep_their_type"];

/// The test modules of the AMQP clients, each with the directory of its package.
const MODULES: [(&str, &str); 3] = [("engine", "amqp::"), ("tests", "rabbitmq::"), ("spin", "session::")];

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
        let mut build = quick_build::cargo(workspace, component, "build");
        build.arg("--bins").args(cargo_flags());
        let filters: Vec<&str> = self.filters.iter().map(String::as_str).collect();
        let job = job(installation, workspace, &TestBinary::build(&mut build)?, &filters)?;
        let none = || Command::new("none");
        harness::run_all(workspace, vec![job], &none(), &[none()], &mut TestCounts::default())
    }
}

/// Returns the arguments with which cargo builds the tests of [`job`].
pub fn cargo_flags() -> [String; 3] {
    MODULES.map(|(package, _)| format!("--test={package}{INTEGRATION}"))
}

/// Starts a single-node and a three-node broker, and returns a job that runs the tests on them.
pub fn job<'a>(
    installation: Installation,
    workspace: &Workspace,
    built: &[TestBinary],
    filters: &[&str],
) -> Result<Job<'a>> {
    let (mut tests, mut selected) = (Vec::new(), Vec::new());
    for (package, module) in MODULES {
        let binary = built.iter().find(|binary| binary.has_job_per_module() && binary.package() == package);
        let binary = binary.with_context(|| format!("the integration tests of {package} were not built"))?;
        let mut names = binary.list()?;
        names.retain(|name| name.starts_with(module));
        ensure!(!names.is_empty(), "{package} has no tests in {module}");
        names.retain(|name| filters.is_empty() || filters.iter().any(|filter| name.contains(filter)));
        if !names.is_empty() {
            let mut test = binary.command();
            test.arg("--exact").args(&names);
            tests.push(test);
        }
        selected.extend(names);
    }
    for filter in filters {
        ensure!(selected.iter().any(|name| name.contains(filter)), "no RabbitMQ test has {filter:?} in its name");
    }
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
