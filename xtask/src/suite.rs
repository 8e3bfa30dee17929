//! `cargo xtask test`: builds the test jobs, runs them, and reports the results.

mod hosts;
mod steps;

use std::process::{Command, ExitCode};
use std::{env, fs, thread};

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;

use self::hosts::OtherHosts;
use self::steps::Steps;
use crate::artifact::{self, Artifact};
use crate::command::{self, joined};
use crate::component::{BuiltComponent, machine_paths};
use crate::harness::{self, Job};
use crate::local::LocalCluster;
use crate::matrix::{self, ConformanceMatrix};
use crate::program::DayflyBinary;
use crate::rabbitmq::{Installation, RabbitMq, RabbitMqNodes};
use crate::test_binary::TestBinary;
use crate::test_counts::TestCounts;
use crate::toolchain::{Toolchain, ToolchainKind};
use crate::workspace::Workspace;
use crate::{debian, faketime, install, lint, members, templates, test_build};

/// Environment variable that makes tests overwrite their golden files.
const BLESS_VARIABLE: &str = "DAYFLY_BLESS";

/// Minimum number of test threads per binary, even on fewer cores. Broker tests spend most of their
/// time waiting.
const TEST_THREADS_MIN: usize = 4;

/// Number of jobs that run concurrently. Each gets its own RabbitMQ, since some tests stop the
/// broker.
const LANES: usize = 2;

/// Environment variable that restricts the conformance suite to the listed runners.
const RUNNERS_VARIABLE: &str = "DAYFLY_TEST_RUNNERS";
/// The conformance runners that need no Lambda, Spin or npm package.
const NATIVE_RUNNERS: &str = "core,component,native,program,node";

/// Environment variable that makes runners that differ only in their transport run a sample.
const SAMPLE_VARIABLE: &str = "DAYFLY_TEST_SAMPLE";

/// Test binaries that run only with `--ci` or `--all`. Most need the Lambda or the Spin package.
/// `restart` spends minutes waiting for the broker.
const SLOW_BINARIES: [&str; 13] = [
    "bucket",
    "deployments",
    "hosted",
    "keeper",
    "lambda",
    "mixed",
    "restart",
    "security",
    "spin",
    "spin_emulator",
    "spin_restart",
    "stored",
    "upgrade",
];

/// Test binaries that run only with `--all` or `--bless`. They run whole experiments.
const NIGHTLY_BINARIES: [&str; 2] = ["experiment", "experiment_screenshot"];

#[derive(Args, Clone, Copy)]
pub struct TestArgs {
    /// Also run the lints, and the tests of Lambda, Spin, Node.js, upgrades, broker restarts and
    /// the clients.
    #[arg(long)]
    ci: bool,
    /// Run everything: also the optimised packages and their installation, the current RabbitMQ,
    /// Schemathesis, the experiments, each package alone, and every scenario on every runner.
    #[arg(long)]
    all: bool,
    /// Run the Rust tests of --ci on every runner, and regenerate the golden files instead of
    /// comparing with them. Review the diff before you commit it.
    #[arg(long)]
    bless: bool,
}

impl TestArgs {
    fn has_all_hosts(self) -> bool {
        self.ci || self.all || self.bless
    }

    /// Returns whether to run the lints and to check the source package.
    fn has_all_checks(self) -> bool {
        self.ci || self.all
    }

    fn is_sampled(self) -> bool {
        !self.all && !self.bless
    }
}

pub struct Suite<'a> {
    workspace: &'a Workspace,
    toolchain: Option<ToolchainKind>,
    args: TestArgs,
    steps: Steps,
    /// The results of the conformance suite, once it has run.
    matrix: Option<ConformanceMatrix>,
}

impl<'a> Suite<'a> {
    pub fn new(workspace: &'a Workspace, toolchain: Option<ToolchainKind>, args: TestArgs) -> Self {
        Self { workspace, toolchain, args, steps: Steps::default(), matrix: None }
    }

    /// Runs the steps until one fails, then prints the conformance results, step timings and test
    /// totals.
    pub fn run(mut self) -> ExitCode {
        let outcome = self.run_steps();
        if let Some(matrix) = &self.matrix {
            println!("\n== scenarios\n{}", matrix.render());
        }
        if !self.args.has_all_hosts() {
            println!(
                "\n== not run without --ci or --all\nlints and clients\n\
                 Lambda, Spin and Node.js scenarios\nthe test binaries {}",
                SLOW_BINARIES.join(", ")
            );
        }
        if self.args.is_sampled() {
            println!(
                "\n== not run without --all\npackages and installation, Schemathesis, the current RabbitMQ\n\
                 the test binaries {}",
                NIGHTLY_BINARIES.join(", ")
            );
        }
        self.steps.report(outcome)
    }

    fn run_steps(&mut self) -> Result<()> {
        let (workspace, args, forced) = (self.workspace, self.args, self.toolchain);
        self.steps.run("check formatting", |_| command::run(workspace.cargo().args(["fmt", "--all", "--check"])))?;
        members::check_targets(workspace)?;
        let toolchain = Toolchain::find(workspace, forced)?;
        // This command is never run. It only collects environment variables for the jobs.
        let mut common = Command::new("none");
        let (component, mut binaries, hosts) = self.build(&toolchain, &mut common)?;
        binaries.retain(|binary| args.has_all_hosts() || !SLOW_BINARIES.contains(&binary.name.as_str()));
        binaries.retain(|binary| !args.is_sampled() || !NIGHTLY_BINARIES.contains(&binary.name.as_str()));
        let cpu_bound: Vec<TestBinary> = binaries.extract_if(.., |binary| binary.is_cpu_bound()).collect();

        let (tested, prepared) = thread::scope(|scope| {
            let preparing = scope.spawn(|| {
                let hosts = hosts.map(|hosts| hosts.package(forced, &binaries)).transpose()?;
                Ok((hosts, Brokers::start(workspace)?))
            });
            let tested = self.run_cpu_bound(&component, &cpu_bound, &common);
            (tested, self.steps.run("build the packages and start the brokers", |_| joined(preparing)))
        });

        // The remaining tests often wait, which leaves CPU time for the checks that only compile.
        let remaining = thread::scope(|scope| {
            let compiling = args.has_all_checks().then(|| {
                scope.spawn(|| {
                    let (linted, installed) = match args.all {
                        true => (lint::run(workspace, &toolchain), install::test(workspace, &component)),
                        false => (
                            lint::run_on_test_build(workspace, &toolchain, &component),
                            install::check_source_package(workspace, &component),
                        ),
                    };
                    both(linted.context("the lints failed"), installed.context("the installation failed"))
                })
            });
            let tested = prepared.and_then(|(hosts, brokers)| {
                let jobs = match hosts {
                    Some(hosts) => hosts.into_jobs(&mut common),
                    None => binaries.iter().map(TestBinary::job).collect(),
                };
                self.run_with_brokers(jobs, common, brokers)
            });
            let compiled = compiling.map(|compiling| self.steps.run("lints and installation", |_| joined(compiling)));
            both(tested, compiled.unwrap_or(Ok(())))
        });
        both(tested, remaining)
    }

    /// Builds the component and the test binaries in the background. The other steps use the CPU
    /// time that whole-crate optimisation leaves.
    fn build(
        &mut self,
        toolchain: &Toolchain,
        common: &mut Command,
    ) -> Result<(BuiltComponent, Vec<TestBinary>, Option<OtherHosts<'a>>)> {
        let (workspace, args) = (self.workspace, self.args);
        thread::scope(|scope| {
            let built = scope.spawn(|| {
                test_build::build_wasmtime(workspace)?;
                let mut build = test_build::cargo(workspace, &BuiltComponent::build(workspace, toolchain)?, "build");
                TestBinary::build(&mut command::low_priority(build.args(["--bins", "--tests"])))
            });
            let mut hosts = self.steps.run("install test tools", |counts| {
                prepare_environment(args, common)?;
                args.has_all_hosts().then(|| OtherHosts::install(workspace, args, counts)).transpose()
            })?;
            if hosts.is_some() {
                self.steps.run("validate Lambda templates", |_| templates::check(workspace))?;
            }
            let component = self.steps.run("build and check the components", |counts| {
                let component = BuiltComponent::build(workspace, toolchain)?;
                let replica = Artifact {
                    name: "component",
                    bytes: &component.bytes,
                    golden: artifact::REPLICA_GOLDEN,
                    imports: &artifact::REPLICA_IMPORTS,
                    machine_paths: &machine_paths(workspace, toolchain)?,
                };
                artifact::check(workspace, &replica, args.bless, counts)?;
                hosts.iter_mut().try_for_each(|hosts| hosts.build_guests(toolchain, &component, counts))?;
                Ok(component)
            })?;
            Ok((component, self.steps.run("build binaries and tests", |_| joined(built))?, hosts))
        })
    }

    fn run_cpu_bound(&mut self, component: &BuiltComponent, binaries: &[TestBinary], common: &Command) -> Result<()> {
        let workspace = self.workspace;
        self.steps.run("core, simulation and experiment tests", |counts| {
            LocalCluster::warm_cache(DayflyBinary::of_test_build(workspace).path())?;
            let mut doctests = test_build::cargo(workspace, component, "test");
            doctests.args(["--doc", "--no-fail-fast"]);
            let jobs = binaries.iter().map(TestBinary::job).chain([Job::of_commands("doctests", vec![doctests])]);
            run_tests(workspace, jobs.collect(), common, &[(); 2].map(|()| Command::new("none")), counts)
        })
    }

    fn run_with_brokers(&mut self, jobs: Vec<Job<'_>>, mut common: Command, brokers: Brokers) -> Result<()> {
        let workspace = self.workspace;
        brokers.nodes.export_to(&mut common)?;
        let threads = thread::available_parallelism().map_or(1, usize::from).max(TEST_THREADS_MIN);
        common.env("RUST_TEST_THREADS", threads.to_string());
        // Delete the results of an earlier run, so that they are not reported as this run's.
        let file = workspace.target.join("matrix.tsv");
        if file.exists() {
            fs::remove_file(&file)?;
        }
        common.env(matrix::VARIABLE, &file);
        let mut lanes = [(); LANES].map(|()| Command::new("none"));
        std::iter::zip(&brokers.lanes, &mut lanes).for_each(|(rabbitmq, lane)| rabbitmq.export_to(lane));
        let outcome = self
            .steps
            .run("integration and conformance tests", |counts| run_tests(workspace, jobs, &common, &lanes, counts));
        both(outcome, ConformanceMatrix::read(&file).map(|matrix| self.matrix = Some(matrix)))
    }
}

/// The suite's brokers. They stop when they are dropped, even if a job fails.
struct Brokers {
    lanes: Vec<RabbitMq>,
    nodes: RabbitMqNodes,
}

impl Brokers {
    fn start(workspace: &Workspace) -> Result<Self> {
        let lanes = (0..LANES).map(|number| RabbitMq::start_for_tests(workspace, number)).collect::<Result<_>>()?;
        Ok(Self { lanes, nodes: RabbitMqNodes::start_for_tests(workspace)? })
    }
}

/// Runs jobs, and fails if no test passed, which indicates a misconfiguration.
fn run_tests(
    workspace: &Workspace,
    jobs: Vec<Job<'_>>,
    common: &Command,
    lanes: &[Command],
    counts: &mut TestCounts,
) -> Result<()> {
    let passed_before = counts.passed;
    harness::run_all(workspace, jobs, common, lanes, counts)?;
    ensure!(counts.passed > passed_before, "no test ran");
    Ok(())
}

/// Installs the tools that every level needs, and sets the variables that select tests. Unused
/// variables are removed, so that an inherited value cannot disable a test.
fn prepare_environment(args: TestArgs, common: &mut Command) -> Result<()> {
    Installation::system()?;
    // The guides' examples and the bucket backup test use curl.
    debian::require(&[("curl", "curl")])?;
    faketime::export_to(common)?;
    // With `RUST_BACKTRACE` set, anyhow would unwind the stack for every error in a polling loop.
    common.env("RUST_LIB_BACKTRACE", env::var_os("RUST_LIB_BACKTRACE").unwrap_or_else(|| "0".into()));
    for (name, value) in [
        (BLESS_VARIABLE, args.bless.then_some("1")),
        (SAMPLE_VARIABLE, args.is_sampled().then_some("1")),
        (RUNNERS_VARIABLE, (!args.has_all_hosts()).then_some(NATIVE_RUNNERS)),
    ] {
        match value {
            Some(value) => common.env(name, value),
            None => common.env_remove(name),
        };
    }
    Ok(())
}

/// Combines two results without dropping either error.
fn both(first: Result<()>, second: Result<()>) -> Result<()> {
    match (first, second) {
        (Err(first), Err(second)) => Err(anyhow!("{first:#}\nxtask: {second:#}")),
        (first, second) => first.and(second),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_failure_hides_another() {
        let (test, lint) = (|| Err(anyhow!("a test failed")), || Err(anyhow!("a lint failed")));
        let message = |outcome: Result<()>| outcome.expect_err("something failed").to_string();
        assert_eq!(message(both(test(), lint())), "a test failed\nxtask: a lint failed");
        assert_eq!(message(both(Ok(()), lint())), "a lint failed");
        assert_eq!(message(both(test(), Ok(()))), "a test failed");
    }
}
