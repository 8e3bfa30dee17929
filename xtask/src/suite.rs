//! `cargo xtask test`: builds the test jobs, runs them, and reports the results.

mod build;
mod failed;
mod hosts;
mod needs;
mod plan;
mod selection;
mod steps;

use std::process::{Command, ExitCode};
use std::{env, fs, thread};

use anyhow::{Result, anyhow, ensure};
use clap::Args;

use self::failed::FailedJobs;
use self::hosts::OtherHosts;
use self::needs::Need;
use self::plan::{Level, Plan};
use self::selection::{JobFilter, Selection};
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
use crate::workspace::Workspace;
use crate::{check, debian, faketime, install, lint, quick_build};

/// Environment variable that makes tests overwrite their golden files.
const BLESS_VARIABLE: &str = "DAYFLY_BLESS";

/// Minimum number of test threads per binary, even on fewer cores. Broker tests spend most of their
/// time waiting.
const TEST_THREADS_MIN: usize = 4;

/// Number of jobs that run concurrently, besides the CPU-bound ones. Each gets its own RabbitMQ,
/// since some tests stop the broker. With more, two cores are so busy that tests miss deadlines.
const LANES: usize = 2;

/// The jobs that pass without reporting a number of tests.
const JOBS_WITHOUT_TESTS: [&str; 5] =
    ["clients-alerts", "clients-schemathesis", "installation", "lints", "source-package"];

/// The random seeds per simulation, and per conformance scenario in virtual time, below
/// [`Level::All`]. The user's value takes precedence, and the pinned seeds always run.
const SEED_COUNTS: [(&str, &str); 2] = [("DAYFLY_SEEDS", "25"), ("DAYFLY_TEST_SEEDS", "2")];

/// Environment variable that restricts the conformance suite to the listed runners.
const RUNNERS_VARIABLE: &str = "DAYFLY_TEST_RUNNERS";

/// Environment variable that makes runners that share their host logic with another run a sample.
const SAMPLE_VARIABLE: &str = "DAYFLY_TEST_SAMPLE";

#[derive(Args)]
pub struct TestArgs {
    /// Also run the lints, and the tests of Lambda, Spin, Node.js, upgrades, broker restarts and
    /// the clients.
    #[arg(long)]
    ci: bool,
    /// Run everything: also the long real-time tests, the optimised packages and their
    /// installation, the templates, the current RabbitMQ, Schemathesis, the experiments, other
    /// systems, each package alone, and every scenario on every runner.
    #[arg(long)]
    all: bool,
    /// Run the Rust tests of --all, and regenerate the golden files instead of comparing with them.
    /// Review the diff before you commit it.
    #[arg(long)]
    bless: bool,
    /// Run only the jobs whose name contains JOB, and of those the tests whose name contains TEST.
    ///
    /// Compiles incrementally, with the quick components, and starts only the services that these
    /// jobs need. In a JavaScript job, TEST selects files. An unknown JOB lists all jobs. Examples:
    /// native-keep, simulation-integration::durability, clients-js::groups.
    #[arg(long, value_name = "JOB[::TEST]", num_args = 1..)]
    only: Vec<JobFilter>,
    /// Like --only, for the jobs that have failed and not passed since.
    #[arg(long, conflicts_with = "only")]
    failed: bool,
}

impl TestArgs {
    /// Returns the level of the Rust tests.
    fn level(&self) -> Level {
        if self.all || self.bless {
            Level::All
        } else if self.ci {
            Level::Ci
        } else {
            Level::Native
        }
    }

    fn selection(&self, workspace: &Workspace) -> Result<Selection> {
        if self.failed {
            let failed = FailedJobs::read(workspace)?;
            ensure!(!failed.labels.is_empty(), "no failed job is recorded");
            let filters = failed.labels.iter().map(|label| label.parse()).collect::<Result<Vec<_>>>()?;
            Selection::only(self.level().max(failed.level()), &filters, &selection::job_labels(workspace)?)
        } else if self.only.is_empty() {
            Ok(Selection::whole(self.level()))
        } else {
            Selection::only(self.level(), &self.only, &selection::job_labels(workspace)?)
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
    selection: Selection,
    bless: bool,
}

/// The results of a run.
#[derive(Default)]
struct Report {
    steps: Steps,
    /// The results of the conformance suite, once it has run.
    matrix: Option<ConformanceMatrix>,
    /// The tests that were built but need a higher level.
    deferred: Vec<String>,
}

impl<'a> Suite<'a> {
    pub fn new(workspace: &'a Workspace, args: &TestArgs) -> Result<Self> {
        ensure!(cfg!(unix), "the tests need Linux or macOS; on Windows, run them in WSL");
        ensure!(
            cfg!(target_os = "linux") || args.level() == Level::Native,
            "this level needs Linux, because it runs the Lambda package and reads procfs"
        );
        Ok(Self { workspace, selection: args.selection(workspace)?, bless: args.bless })
    }

    /// Runs the steps until one fails, then prints the conformance results, step timings and test
    /// totals.
    pub fn run(&self) -> ExitCode {
        let mut report = Report::default();
        let outcome = self.run_steps(&mut report);
        if let Some(matrix) = &report.matrix {
            println!("\n== scenarios\n{}", matrix.render());
        }
        let (level, is_whole) = (self.selection.level, !self.selection.is_partial());
        if level < Level::Ci {
            println!(
                "\n== not run without --ci or --all\nlints, clients, upgrades, stored data, Lambda, Spin and Node.js"
            );
        }
        if level < Level::All && (is_whole || !report.deferred.is_empty()) {
            println!("\n== not run at this level");
            if is_whole {
                println!("packages, installation, templates, Schemathesis, the current RabbitMQ, other systems");
                println!("other JavaScript runtimes, Vitest, the memory of a Worker, a three-node outage");
            }
            report.deferred.iter().for_each(|name| println!("{name}"));
        }
        report.steps.report(outcome)
    }

    fn run_steps(&self, report: &mut Report) -> Result<()> {
        let (workspace, selection) = (self.workspace, &self.selection);
        self.check(&mut report.steps)?;
        // This command is never run. It only collects environment variables for the jobs.
        let mut common = Command::new("none");
        prepare_environment(selection, self.bless, &mut common)?;
        thread::scope(|scope| {
            let brokers = scope.spawn(|| Brokers::start(workspace, selection));
            let Built { component, binaries, hosts } = self.build(&mut report.steps)?;
            let Plan { mut jobs, deferred, skipped } = Plan::new(&binaries, selection)?;
            skipped.iter().for_each(|(name, reason)| report.steps.counts.skip(name, reason));
            report.deferred = deferred;
            jobs.extend(self.compiler_jobs(&component));
            let brokers = report.steps.run("build the packages and start the brokers", |_| {
                if selection.needs(Need::Program) {
                    LocalCluster::warm_cache(DayflyBinary::of_quick_build(workspace).path())?;
                }
                if let Some(hosts) = hosts {
                    hosts.package(&binaries)?.add_to(&mut jobs, &mut common);
                }
                joined(brokers)
            })?;
            self.run_jobs(jobs, common, &brokers, report)
        })
    }

    /// Runs the checks that need no build. The lowest level needs neither Node.js nor Python.
    fn check(&self, steps: &mut Steps) -> Result<()> {
        match self.selection.level {
            _ if self.selection.is_partial() => Ok(()),
            Level::Native => steps.run("check the Rust sources and the manual", |_| check::run_on_rust(self.workspace)),
            Level::Ci | Level::All => steps.run("check", |_| check::run(self.workspace)),
        }
    }

    /// Builds the test binaries in the background, while the tools are installed and the components
    /// are built.
    fn build(&self, steps: &mut Steps) -> Result<Built<'_>> {
        let (workspace, selection, bless) = (self.workspace, &self.selection, self.bless);
        thread::scope(|scope| {
            let binaries = scope.spawn(|| build::test_binaries(workspace, selection));
            let mut hosts = steps.run("install test tools", |counts| {
                let has_hosts = selection.level > Level::Native;
                has_hosts.then(|| OtherHosts::install(workspace, selection, bless, counts)).transpose()
            })?;
            let component = steps.run("build the components", |counts| {
                let component = BuiltComponent::build_as(workspace, build::profile(selection))?;
                if !selection.is_partial() {
                    let replica = Artifact {
                        name: "component",
                        bytes: &component.bytes,
                        golden: artifact::REPLICA_GOLDEN,
                        imports: &artifact::REPLICA_IMPORTS,
                        machine_paths: &machine_paths(workspace)?,
                    };
                    artifact::check(workspace, &replica, bless, counts)?;
                }
                hosts.iter_mut().try_for_each(|hosts| hosts.build_guests(&component, counts))?;
                Ok(component)
            })?;
            Ok(Built { component, binaries: steps.run("build binaries and tests", |_| joined(binaries))?, hosts })
        })
    }

    /// Returns the jobs that mostly compile: the documentation examples, the lints and the
    /// installation.
    fn compiler_jobs<'j>(&'j self, component: &'j BuiltComponent) -> Vec<Job<'j>> {
        let workspace = self.workspace;
        let mut doctests = match self.selection.level {
            Level::Native => quick_build::native(workspace, "test"),
            Level::Ci | Level::All => quick_build::cargo(workspace, component, "test"),
        };
        doctests.args(["--doc", "--no-fail-fast"]);
        let mut jobs = vec![Job::of_commands("doctests", vec![command::low_priority(&doctests)])];
        match self.selection.level {
            Level::All if !self.bless => {
                jobs.push(Job::new("lints", |_| lint::run(workspace)));
                jobs.push(Job::new("installation", |_| install::test(workspace, component)));
            }
            Level::Ci => {
                jobs.push(Job::new("lints", |_| lint::run_on_quick_build(workspace, component)));
                jobs.push(Job::new("source-package", |_| install::check_source_package(workspace, component)));
            }
            Level::Native | Level::All => {}
        }
        jobs.into_iter().filter(|job| self.selection.includes(job.label())).map(Job::in_background).collect()
    }

    fn run_jobs(&self, jobs: Vec<Job<'_>>, mut common: Command, brokers: &Brokers, report: &mut Report) -> Result<()> {
        let workspace = self.workspace;
        ensure!(!jobs.is_empty(), "no test is selected: check the filter, or pass --all");
        brokers.nodes.iter().try_for_each(|nodes| nodes.export_to(&mut common))?;
        let threads = thread::available_parallelism().map_or(1, usize::from).max(TEST_THREADS_MIN);
        common.env("RUST_TEST_THREADS", threads.to_string());
        // Delete the results of an earlier run, so that they are not reported as this run's.
        let file = workspace.target.join("matrix.tsv");
        if file.exists() {
            fs::remove_file(&file)?;
        }
        common.env(matrix::VARIABLE, &file);
        let counts_tests = jobs.iter().any(|job| !JOBS_WITHOUT_TESTS.contains(&job.label()));
        let outcome = report.steps.run("tests", |counts| {
            let passed_before = counts.passed;
            harness::run_all(workspace, jobs, &common, &brokers.lanes(), counts)?;
            ensure!(counts.passed > passed_before || !counts_tests, "no test ran");
            Ok(())
        });
        let mut failed = FailedJobs::read(workspace)?;
        failed.update(&self.selection, &report.steps.counts.jobs);
        let outcome = both(outcome, failed.write(workspace));
        if self.selection.is_partial() {
            return outcome;
        }
        both(outcome, ConformanceMatrix::read(&file).map(|matrix| report.matrix = Some(matrix)))
    }
}

/// The suite's brokers. They stop when they are dropped, even if a job fails.
struct Brokers {
    single: Vec<RabbitMq>,
    /// The three-node broker, which only [`Level::All`] needs.
    nodes: Option<RabbitMqNodes>,
}

impl Brokers {
    fn start(workspace: &Workspace, selection: &Selection) -> Result<Self> {
        thread::scope(|scope| {
            let start = |_| scope.spawn(|| RabbitMq::start_for_tests(workspace));
            let single: Vec<_> = (0..LANES.min(selection.brokers_wanted())).map(start).collect();
            let nodes =
                selection.needs(Need::BrokerNodes).then(|| RabbitMqNodes::start_for_tests(workspace)).transpose()?;
            Ok(Self { single: single.into_iter().map(joined).collect::<Result<_>>()?, nodes })
        })
    }

    /// Returns the environment variables of each lane. There is one lane per broker, if any.
    fn lanes(&self) -> Vec<Command> {
        let count = if self.single.is_empty() { LANES } else { self.single.len() };
        let mut lanes: Vec<Command> = (0..count).map(|_| Command::new("none")).collect();
        std::iter::zip(&self.single, &mut lanes).for_each(|(rabbitmq, lane)| rabbitmq.export_to(lane));
        lanes
    }
}

/// Installs the tools that every level needs, and sets the variables that select tests. Unused
/// variables are removed, so that an inherited value cannot disable a test.
fn prepare_environment(selection: &Selection, bless: bool, common: &mut Command) -> Result<()> {
    if selection.needs(Need::Broker) || selection.needs(Need::BrokerNodes) {
        Installation::system()?;
    }
    // The guides' examples and the bucket backup test use curl.
    debian::require(&[("curl", "curl")])?;
    if cfg!(target_os = "linux") {
        faketime::export_to(common)?;
    }
    // With `RUST_BACKTRACE` set, anyhow would unwind the stack for every error in a polling loop.
    common.env("RUST_LIB_BACKTRACE", env::var_os("RUST_LIB_BACKTRACE").unwrap_or_else(|| "0".into()));
    let is_all = selection.level == Level::All;
    common.envs(SEED_COUNTS.into_iter().filter(|(variable, _)| !is_all && env::var_os(variable).is_none()));
    common.env_remove(RUNNERS_VARIABLE);
    for (name, is_set) in [(BLESS_VARIABLE, bless), (SAMPLE_VARIABLE, !is_all)] {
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
