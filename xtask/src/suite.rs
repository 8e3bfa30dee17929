//! `cargo xtask test`: builds the test jobs, runs them, and reports the results.

mod hosts;
mod plan;
mod steps;

use std::process::{Command, ExitCode};
use std::{env, fs, thread};

use anyhow::{Result, anyhow, ensure};
use clap::Args;

use self::hosts::OtherHosts;
use self::plan::{Level, Plan};
use self::steps::Steps;
use crate::artifact::{self, Artifact};
use crate::command::{self, joined};
use crate::component::{BuiltComponent, ComponentProfile, machine_paths};
use crate::harness::{self, Job};
use crate::local::LocalCluster;
use crate::matrix::{self, ConformanceMatrix};
use crate::program::DayflyBinary;
use crate::rabbitmq::{Installation, RabbitMq, RabbitMqNodes};
use crate::test_binary::TestBinary;
use crate::toolchain::{Toolchain, ToolchainKind};
use crate::workspace::Workspace;
use crate::{debian, faketime, install, lint, members, quick_build};

/// Environment variable that makes tests overwrite their golden files.
const BLESS_VARIABLE: &str = "DAYFLY_BLESS";

/// Minimum number of test threads per binary, even on fewer cores. Broker tests spend most of their
/// time waiting.
const TEST_THREADS_MIN: usize = 4;

/// Number of jobs that run concurrently, besides the CPU-bound ones. Each gets its own RabbitMQ,
/// since some tests stop the broker. With more, two cores are so busy that tests miss deadlines.
const LANES: usize = 3;

/// An environment variable that sets a number of random seeds, and its values below
/// [`Level::All`]. The user's value takes precedence, and the pinned seeds always run.
struct SeedCount {
    variable: &'static str,
    native: &'static str,
    ci: &'static str,
}

/// The seeds per simulation, and per conformance scenario in virtual time.
const SEED_COUNTS: [SeedCount; 2] = [
    SeedCount { variable: "DAYFLY_SEEDS", native: "25", ci: "50" },
    SeedCount { variable: "DAYFLY_TEST_SEEDS", native: "2", ci: "3" },
];

/// Environment variable that restricts the conformance suite to the listed runners.
const RUNNERS_VARIABLE: &str = "DAYFLY_TEST_RUNNERS";

/// Environment variable that makes runners that share their host logic with another run a sample.
const SAMPLE_VARIABLE: &str = "DAYFLY_TEST_SAMPLE";

#[derive(Args, Clone, Copy)]
pub struct TestArgs {
    /// Also run the lints, and the tests of Lambda, Spin, Node.js, upgrades, broker restarts and
    /// the clients.
    #[arg(long)]
    ci: bool,
    /// Run everything: also the long real-time tests, the optimised packages and their
    /// installation, the templates, the current RabbitMQ, Schemathesis, the experiments, each
    /// package alone, and every scenario on every runner.
    #[arg(long)]
    all: bool,
    /// Run the Rust tests of --all, and regenerate the golden files instead of comparing with them.
    /// Review the diff before you commit it.
    #[arg(long)]
    bless: bool,
}

impl TestArgs {
    /// Returns the level of the Rust tests.
    fn level(self) -> Level {
        if self.all || self.bless {
            Level::All
        } else if self.ci {
            Level::Ci
        } else {
            Level::Native
        }
    }
}

/// The results of the build.
struct Built<'a> {
    component: BuiltComponent,
    binaries: Vec<TestBinary>,
    /// `None` at [`Level::Native`].
    hosts: Option<OtherHosts<'a>>,
}

pub struct Suite<'a> {
    workspace: &'a Workspace,
    toolchain: Option<ToolchainKind>,
    args: TestArgs,
    steps: Steps,
    /// The results of the conformance suite, once it has run.
    matrix: Option<ConformanceMatrix>,
    /// The tests that were built but need a higher level.
    deferred: Vec<String>,
}

impl<'a> Suite<'a> {
    pub fn new(workspace: &'a Workspace, toolchain: Option<ToolchainKind>, args: TestArgs) -> Self {
        Self { workspace, toolchain, args, steps: Steps::default(), matrix: None, deferred: Vec::new() }
    }

    /// Runs the steps until one fails, then prints the conformance results, step timings and test
    /// totals.
    pub fn run(mut self) -> ExitCode {
        let outcome = self.run_steps();
        if let Some(matrix) = &self.matrix {
            println!("\n== scenarios\n{}", matrix.render());
        }
        if self.args.level() < Level::Ci {
            println!(
                "\n== not run without --ci or --all\nlints, clients, upgrades, stored data, Lambda, Spin and Node.js"
            );
        }
        if self.args.level() < Level::All {
            println!(
                "\n== not run at this level\npackages, installation, templates, Schemathesis, the current RabbitMQ"
            );
            self.deferred.iter().for_each(|name| println!("{name}"));
        }
        self.steps.report(outcome)
    }

    fn run_steps(&mut self) -> Result<()> {
        let (workspace, level, forced) = (self.workspace, self.args.level(), self.toolchain);
        self.steps.run("check formatting", |_| command::run(workspace.cargo().args(["fmt", "--all", "--check"])))?;
        members::check_targets(workspace)?;
        let toolchain = Toolchain::find(workspace, forced)?;
        // This command is never run. It only collects environment variables for the jobs.
        let mut common = Command::new("none");
        let Built { component, binaries, hosts } = self.build(&toolchain, &mut common)?;
        let Plan { mut jobs, deferred } = Plan::new(&binaries, level)?;
        self.deferred = deferred;
        jobs.extend(self.compiler_jobs(&toolchain, &component));

        let brokers = self.steps.run("build the packages and start the brokers", |_| {
            thread::scope(|scope| {
                let brokers = scope.spawn(|| Brokers::start(workspace, level));
                LocalCluster::warm_cache(DayflyBinary::of_quick_build(workspace).path())?;
                if let Some(hosts) = hosts {
                    hosts.package(forced, &binaries)?.add_to(&mut jobs, &mut common);
                }
                joined(brokers)
            })
        })?;
        self.run_jobs(jobs, common, &brokers)
    }

    /// Builds the test binaries in the background, while the tools are installed and the components
    /// are built.
    fn build(&mut self, toolchain: &Toolchain, common: &mut Command) -> Result<Built<'a>> {
        let (workspace, args) = (self.workspace, self.args);
        let profile = if args.level() == Level::Native { ComponentProfile::Quick } else { ComponentProfile::Shipped };
        thread::scope(|scope| {
            let binaries = scope.spawn(|| build_test_binaries(workspace, toolchain, args.level()));
            let mut hosts = self.steps.run("install test tools", |counts| {
                prepare_environment(args, common)?;
                (args.level() > Level::Native).then(|| OtherHosts::install(workspace, args, counts)).transpose()
            })?;
            let component = self.steps.run("build and check the components", |counts| {
                let component = BuiltComponent::build_as(workspace, toolchain, profile)?;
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
            Ok(Built { component, binaries: self.steps.run("build binaries and tests", |_| joined(binaries))?, hosts })
        })
    }

    /// Returns the jobs that mostly compile: the documentation examples, the lints and the
    /// installation.
    fn compiler_jobs<'j>(&self, toolchain: &'j Toolchain, component: &'j BuiltComponent) -> Vec<Job<'j>>
    where
        'a: 'j,
    {
        let workspace = self.workspace;
        let mut doctests = match self.args.level() {
            Level::Native => quick_build::native(workspace, toolchain, "test"),
            Level::Ci | Level::All => quick_build::cargo(workspace, component, "test"),
        };
        doctests.args(["--doc", "--no-fail-fast"]);
        let mut jobs = vec![Job::of_commands("doctests", vec![command::low_priority(&doctests)])];
        if self.args.all {
            jobs.push(Job::new("lints", |_| lint::run(workspace, toolchain)));
            jobs.push(Job::new("installation", |_| install::test(workspace, component)));
        } else if self.args.ci {
            jobs.push(Job::new("lints", |_| lint::run_on_quick_build(workspace, toolchain, component)));
            jobs.push(Job::new("source-package", |_| install::check_source_package(workspace, component)));
        }
        jobs.into_iter().map(Job::in_background).collect()
    }

    fn run_jobs(&mut self, jobs: Vec<Job<'_>>, mut common: Command, brokers: &Brokers) -> Result<()> {
        let workspace = self.workspace;
        brokers.nodes.iter().try_for_each(|nodes| nodes.export_to(&mut common))?;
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
        let outcome = self.steps.run("tests", |counts| {
            let passed_before = counts.passed;
            harness::run_all(workspace, jobs, &common, &lanes, counts)?;
            ensure!(counts.passed > passed_before, "no test ran");
            Ok(())
        });
        both(outcome, ConformanceMatrix::read(&file).map(|matrix| self.matrix = Some(matrix)))
    }
}

fn build_test_binaries(workspace: &Workspace, toolchain: &Toolchain, level: Level) -> Result<Vec<TestBinary>> {
    let mut build = match level {
        Level::Native => quick_build::native(workspace, toolchain, "build"),
        Level::Ci | Level::All => {
            quick_build::build_wasmtime(workspace)?;
            quick_build::cargo(workspace, &BuiltComponent::build(workspace, toolchain)?, "build")
        }
    };
    TestBinary::build(&mut command::low_priority(build.args(["--bins", "--tests"])))
}

/// The suite's brokers. They stop when they are dropped, even if a job fails.
struct Brokers {
    lanes: Vec<RabbitMq>,
    /// The three-node broker, which only [`Level::All`] needs.
    nodes: Option<RabbitMqNodes>,
}

impl Brokers {
    fn start(workspace: &Workspace, level: Level) -> Result<Self> {
        thread::scope(|scope| {
            let lanes: Vec<_> =
                (0..LANES).map(|number| scope.spawn(move || RabbitMq::start_for_tests(workspace, number))).collect();
            let nodes = (level == Level::All).then(|| RabbitMqNodes::start_for_tests(workspace)).transpose()?;
            Ok(Self { lanes: lanes.into_iter().map(joined).collect::<Result<_>>()?, nodes })
        })
    }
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
    for count in SEED_COUNTS.iter().filter(|count| env::var_os(count.variable).is_none()) {
        match args.level() {
            Level::Native => common.env(count.variable, count.native),
            Level::Ci => common.env(count.variable, count.ci),
            Level::All => common.env_remove(count.variable),
        };
    }
    common.env_remove(RUNNERS_VARIABLE);
    let is_all = args.level() == Level::All;
    for (name, is_set) in [(BLESS_VARIABLE, args.bless), (SAMPLE_VARIABLE, !is_all)] {
        match is_set {
            true => common.env(name, "1"),
            false => common.env_remove(name),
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
