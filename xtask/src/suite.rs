//! `cargo xtask test`: runs all tests except those of the clients, packages and installation.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use clap::Args;

use crate::artifact::{self, Artifact};
use crate::broker_tests::{self, VERSION_DEPENDENT};
use crate::command::{self, joined};
use crate::component::{BuiltComponent, machine_paths};
use crate::debian;
use crate::embedded;
use crate::faketime;
use crate::garage;
use crate::harness::{self, TestBinary};
use crate::host_component;
use crate::lambda::{PackageArchitecture, Packager};
use crate::lint;
use crate::local::LocalCluster;
use crate::matrix::{self, ConformanceMatrix};
use crate::members;
use crate::program::{self, DayflyBinary};
use crate::pyjwt;
use crate::rabbitmq::{Installation, RabbitMq, RabbitMqNodes};
use crate::spin::{self, SpinPackage};
use crate::templates;
use crate::test_counts::{LineCounter, TestCounts};
use crate::toolchain::{Toolchain, ToolchainKind};
use crate::upgrade::{self, EarlierBuild};
use crate::workspace::Workspace;

/// Environment variable that makes tests overwrite their golden files.
const BLESS_VARIABLE: &str = "DAYFLY_BLESS";

/// Minimum number of test threads per binary, even on fewer cores. Broker tests spend most of their
/// time waiting.
const TEST_THREADS_MIN: usize = 4;

/// Number of test binaries that run concurrently. Each gets its own RabbitMQ, since some tests stop
/// the broker.
const LANES: usize = 2;

/// Environment variable that restricts the conformance suite to the listed runners.
const RUNNERS_VARIABLE: &str = "DAYFLY_TEST_RUNNERS";
/// The conformance runners that need no Lambda, Spin or npm package.
const NATIVE_RUNNERS: &str = "core,component,native,program,node";

/// Environment variable that makes runners that differ only in their transport run a sample.
const SAMPLE_VARIABLE: &str = "DAYFLY_TEST_SAMPLE";

/// Test binaries that run only with `--ci` or `--all`. Most need the Lambda or the Spin package,
/// and building those doubles the build time. `restart` spends minutes waiting for the broker.
const SLOW_BINARIES: [&str; 14] = [
    "bucket",
    "deployments",
    "hosted",
    "keeper",
    "lambda",
    "lambda_watch",
    "mixed",
    "restart",
    "security",
    "spin",
    "spin_emulator",
    "spin_restart",
    "stored",
    "upgrade",
];

#[derive(Args, Clone, Copy)]
pub struct TestArgs {
    /// Also run the lints, and the tests of Lambda, Spin, Node.js, upgrades and broker restarts.
    #[arg(long)]
    ci: bool,
    /// Like --ci, but compile each library alone, and run every scenario on every runner.
    /// Otherwise, runners that differ only in their transport run the host scenarios and a sample.
    #[arg(long)]
    all: bool,
    /// Run everything, and regenerate the golden files instead of comparing with them. Review the
    /// diff before you commit it.
    #[arg(long)]
    bless: bool,
}

/// The artifacts that `--ci` builds in addition to the `dayfly` binary.
struct PlatformArtifacts<'a> {
    packager: Packager<'a>,
    zip: PathBuf,
    application: SpinPackage,
}

pub struct Suite<'a> {
    workspace: &'a Workspace,
    toolchain: Option<ToolchainKind>,
    has_all_hosts: bool,
    is_exhaustive: bool,
    bless: bool,
    counts: TestCounts,
    /// The name and duration of each finished step.
    finished_steps: Vec<(&'static str, Duration)>,
    /// The results of the conformance suite, once it has run.
    matrix: Option<ConformanceMatrix>,
}

impl<'a> Suite<'a> {
    pub fn new(
        workspace: &'a Workspace,
        toolchain: Option<ToolchainKind>,
        TestArgs { ci, all, bless }: TestArgs,
    ) -> Self {
        Self {
            workspace,
            toolchain,
            has_all_hosts: ci || all || bless,
            is_exhaustive: all || bless,
            bless,
            counts: TestCounts::default(),
            finished_steps: Vec::new(),
            matrix: None,
        }
    }

    /// Runs the steps until one fails, then prints the conformance results, step timings and test
    /// totals.
    pub fn run(mut self) -> ExitCode {
        let outcome = thread::scope(|scope| self.steps(scope));
        if let Some(matrix) = &self.matrix {
            println!("\n== scenarios\n{}", matrix.render());
        }
        println!("\n== times");
        for (name, time) in &self.finished_steps {
            println!("{:>8.1} s  {name}", time.as_secs_f64());
        }
        if !self.has_all_hosts {
            let programs = SLOW_BINARIES.join(", ");
            println!(
                "\n== not run without --ci or --all\nlints, Lambda, Spin and Node.js scenarios, and the test binaries {programs}"
            );
        }
        if !self.counts.skipped.is_empty() {
            println!("\n== skipped\n{}", self.counts.skipped.join("\n"));
        }
        let mut code = ExitCode::SUCCESS;
        if let Err(error) = outcome {
            println!("\nxtask: {error:#}");
            // Count a failure without a failed test (a lint, compile error or crash), so that the
            // summary line does not report zero failures.
            self.counts.failed = self.counts.failed.max(1);
            code = ExitCode::FAILURE;
        }
        // The summary line uses the conventional "skipped" for what libtest calls "ignored".
        println!(
            "\n{} passed, {} failed, {} skipped",
            self.counts.passed,
            self.counts.failed,
            self.counts.skipped.len()
        );
        code
    }

    /// Runs all steps, with the quick ones first where dependencies allow. Builds run in the
    /// background, to use the cores that whole-crate optimisation leaves idle. Packages that depend
    /// on wasmtime are only built in the release profile.
    fn steps<'scope>(&mut self, background: &'scope Scope<'scope, '_>) -> Result<()>
    where
        'a: 'scope,
    {
        let workspace = self.workspace;
        self.step("check formatting", |_| command::run(workspace.cargo().args(["fmt", "--all", "--check"])))?;
        let mut lambda = None;
        if self.has_all_hosts {
            let packager = self.step("install Lambda tools", |_| Packager::find_or_install(workspace))?;
            let mut bootstrap = command::low_priority(&packager.bootstrap_build(PackageArchitecture::X86_64)?);
            lambda = Some((packager, background.spawn(move || command::run(&mut bootstrap))));
        }
        let (toolchain, component) = self.step("build and check the component", |suite| {
            let toolchain = Toolchain::find(workspace, suite.toolchain)?;
            let component = BuiltComponent::build(workspace, &toolchain)?;
            suite.check(&Artifact {
                name: "component",
                bytes: &component.bytes,
                golden: artifact::REPLICA_GOLDEN,
                imports: &artifact::REPLICA_IMPORTS,
                machine_paths: &machine_paths(workspace, &toolchain)?,
            })?;
            Ok((toolchain, component))
        })?;
        let is_exhaustive = self.is_exhaustive;
        let lint = self.has_all_hosts.then_some(|| lint::run(workspace, &toolchain, is_exhaustive));
        let (tested, linted) =
            with_lints(lint, |start_lints| self.test_steps(background, lambda, &toolchain, &component, start_lints));
        let linted = linted.map_or(Ok(()), |linted| self.step("lints", |_| linted));
        both(tested, linted)
    }

    /// Runs the steps that need the component. Calls `start_lints` once the CPUs are mostly idle.
    fn test_steps<'scope>(
        &mut self,
        background: &'scope Scope<'scope, '_>,
        lambda: Option<(Packager<'a>, ScopedJoinHandle<'scope, Result<()>>)>,
        toolchain: &Toolchain,
        component: &BuiltComponent,
        start_lints: &mut dyn FnMut(),
    ) -> Result<()>
    where
        'a: 'scope,
    {
        let workspace = self.workspace;
        let on_hosts = |subcommand| program::cargo_on_hosts(workspace, component, subcommand);
        let mut build = command::low_priority(on_hosts("build").args(["--release", "--bins"]));
        let built = background.spawn(move || TestBinary::build_all(&mut build));
        self.step("xtask tests", |suite| {
            suite.tests(workspace.cargo().args(["test", "--profile", "xtask", "--package", members::XTASK]))
        })?;
        self.step("core and library tests", |suite| {
            let packages = members::tested_natively(workspace)?;
            let packages = packages.iter().flat_map(|package| ["--package", package]);
            let mut test = workspace.cargo();
            suite.set_bless_variable(&mut test);
            suite.tests(test.args(["test", "--no-fail-fast"]).args(packages))
        })?;
        let guests = self.has_all_hosts.then(|| self.build_guests(toolchain, component)).transpose()?;
        let mut programs = self.step("build binaries and tests", |_| joined(built))?;
        // Doctests are run separately, since `cargo build --tests` omits them. It is fine if there
        // are none.
        self.step("doctests", |suite| {
            suite.count_tests(on_hosts("test").args(["--release", "--doc", "--no-fail-fast"])).map(drop)
        })?;
        programs.retain(|program| self.has_all_hosts || !SLOW_BINARIES.contains(&program.name.as_str()));
        // The brokers stop when they are dropped, even if the tests fail.
        let brokers = self.step("start test brokers", |_| {
            (0..LANES).map(|number| RabbitMq::start_for_tests(workspace, number)).collect::<Result<Vec<_>>>()
        })?;
        let nodes = self.step("start three-node broker", |_| RabbitMqNodes::start_for_tests(workspace))?;
        let packaging = lambda.map(|(packager, bootstrap)| {
            background.spawn(move || {
                joined(bootstrap)?;
                Ok((packager.package(PackageArchitecture::X86_64)?, packager))
            })
        });
        let mut common = on_hosts("test");
        self.set_bless_variable(&mut common);
        self.step("experiment and simulation tests", |suite| {
            LocalCluster::warm_cache(DayflyBinary::built(workspace).path())?;
            let cpu_bound = programs.extract_if(.., |program| program.is_cpu_bound()).collect();
            harness::run_all(workspace, cpu_bound, &common, &[Command::new("cargo")], &mut suite.counts)
        })?;
        let mut platforms = None;
        if let Some((application, packaging)) = guests.zip(packaging) {
            self.step("Spin guest tests", |suite| {
                let mut test = workspace.cargo();
                brokers[0].export_to(&mut test);
                suite.tests(test.args([
                    "test",
                    "--no-fail-fast",
                    "--package",
                    members::SPIN_GUEST,
                    "--",
                    harness::WITH_SERVICES,
                ]))
            })?;
            let (zip, packager) = self.step("build Lambda package", |_| joined(packaging))?;
            platforms = Some(PlatformArtifacts { packager, zip, application });
        }
        nodes.export_to(&mut common)?;
        // The remaining tests mostly wait for I/O, which leaves CPU time for the lints.
        start_lints();
        self.step("integration and conformance tests", |suite| {
            suite.run_broker_tests(programs, common, platforms.as_ref(), &brokers)
        })?;
        drop((brokers, nodes));
        if !self.has_all_hosts {
            return Ok(());
        }
        self.step("tests on the current RabbitMQ", |suite| {
            let Some(current) = Installation::current(workspace)? else {
                suite.counts.skip("tests on the current RabbitMQ", "needs micromamba on the PATH");
                return Ok(());
            };
            broker_tests::run_on(current, workspace, component, &VERSION_DEPENDENT, |test| suite.tests(test))
        })
    }

    /// Builds the Node.js host, and checks the Spin applications and Lambda templates. Returns the
    /// application for the newest Spin release.
    fn build_guests(&mut self, toolchain: &Toolchain, component: &BuiltComponent) -> Result<SpinPackage> {
        let workspace = self.workspace;
        let application = self.step("build and check Spin applications", |suite| {
            let mut applications = SpinPackage::package_all(workspace, toolchain, component)?;
            for application in &applications {
                suite.check(&Artifact {
                    name: application.release.tests,
                    bytes: &application.guest,
                    golden: application.release.golden,
                    imports: &spin::GUEST_IMPORTS,
                    machine_paths: &machine_paths(workspace, toolchain)?,
                })?;
            }
            Ok(applications.swap_remove(0))
        })?;
        self.step("build and check the host component", |suite| {
            suite.check(&Artifact {
                name: "host_component",
                bytes: &host_component::build(workspace, toolchain)?.bytes,
                golden: host_component::GOLDEN,
                imports: &host_component::IMPORTS,
                machine_paths: &machine_paths(workspace, toolchain)?,
            })
        })?;
        self.step("build the Node.js host", |_| embedded::build(workspace, toolchain))?;
        self.step("validate Lambda templates", |_| templates::check(workspace))?;
        Ok(application)
    }

    /// Runs the test binaries that use a broker. `common` only supplies environment variables.
    fn run_broker_tests(
        &mut self,
        mut programs: Vec<TestBinary>,
        mut common: Command,
        platforms: Option<&PlatformArtifacts<'_>>,
        brokers: &[RabbitMq],
    ) -> Result<()> {
        let workspace = self.workspace;
        // The guides' examples and the bucket backup test use curl.
        debian::require(&[("curl", "curl")])?;
        faketime::export_to(&mut common)?;
        common.env(RUNNERS_VARIABLE, NATIVE_RUNNERS);
        match self.is_exhaustive {
            true => common.env_remove(SAMPLE_VARIABLE),
            false => common.env(SAMPLE_VARIABLE, "1"),
        };
        if let Some(PlatformArtifacts { packager, zip, application }) = platforms {
            common.env_remove(RUNNERS_VARIABLE);
            if !garage::export_to(workspace, &mut common)? {
                programs.retain(|program| program.name != garage::TESTS);
                self.counts.skip(garage::TESTS, "needs micromamba or garage on the PATH");
            }
            pyjwt::export_to(workspace, &mut common)?;
            packager.export_to(zip, &mut common)?;
            application.export_to(&mut common);
            upgrade::export_to(&EarlierBuild::pinned(workspace)?, &mut common)?;
        }
        let threads = thread::available_parallelism().map_or(1, usize::from).max(TEST_THREADS_MIN);
        common.env("RUST_TEST_THREADS", threads.to_string());
        // Delete the results of an earlier run, so that they are not reported as this run's.
        let file = workspace.target.join("matrix.tsv");
        if file.exists() {
            fs::remove_file(&file)?;
        }
        common.env(matrix::VARIABLE, &file);
        let mut lanes = [(); LANES].map(|()| Command::new("cargo"));
        std::iter::zip(brokers, &mut lanes).for_each(|(rabbitmq, lane)| rabbitmq.export_to(lane));
        let outcome = harness::run_all(workspace, programs, &common, &lanes, &mut self.counts);
        outcome.and(ConformanceMatrix::read(&file).map(|matrix| self.matrix = Some(matrix)))
    }

    /// Sets or removes `DAYFLY_BLESS`, which makes tests overwrite their golden files. Removing it
    /// stops an inherited value from disabling the golden file comparisons.
    fn set_bless_variable(&self, test: &mut Command) {
        match self.bless {
            true => test.env(BLESS_VARIABLE, "1"),
            false => test.env_remove(BLESS_VARIABLE),
        };
    }

    fn check(&mut self, artifact: &Artifact<'_>) -> Result<()> {
        let passed = artifact::check(self.workspace, artifact, self.bless, &mut self.counts);
        ensure!(passed, "checks of {} failed", artifact.name);
        Ok(())
    }

    /// Runs one step, printing a heading before it and its result and duration after it.
    fn step<T>(&mut self, name: &'static str, run: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        println!("\n== {name}");
        let started = Instant::now();
        let outcome = run(self);
        let time = started.elapsed();
        let status = if outcome.is_ok() { "done" } else { "FAILED" };
        println!("== {name}: {status} in {:.1} s", time.as_secs_f64());
        self.finished_steps.push((name, time));
        outcome.map_err(|error| error.context(format!("the step \"{name}\" failed")))
    }

    /// Runs `cargo test` and counts its tests. Fails if none ran, which indicates a
    /// misconfiguration.
    fn tests(&mut self, cargo_test: &mut Command) -> Result<()> {
        ensure!(self.count_tests(cargo_test)? > 0, "no test ran");
        Ok(())
    }

    /// Runs `cargo test`, adds its tests to the total, and returns how many passed.
    fn count_tests(&mut self, cargo_test: &mut Command) -> Result<u64> {
        let mut counter = LineCounter::default();
        let outcome = command::run_watched(cargo_test, |chunk| counter.add(chunk));
        let passed = counter.counts.passed;
        self.counts += counter.counts;
        outcome.map(|()| passed)
    }
}

/// Runs `tests`, and `lint` whether or not they pass. The lints start in the background when
/// `tests` calls its argument, or else after `tests` has returned.
fn with_lints(
    mut lint: Option<impl FnOnce() -> Result<()> + Send>,
    tests: impl FnOnce(&mut dyn FnMut()) -> Result<()>,
) -> (Result<()>, Option<Result<()>>) {
    thread::scope(|scope| {
        let mut running = None;
        let mut start = || running = running.take().or_else(|| lint.take().map(|lint| scope.spawn(lint)));
        let tested = tests(&mut start);
        start();
        (tested, running.map(joined))
    })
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
    fn lint_failures_are_reported_whenever_the_tests_fail() {
        for fails_early in [true, false] {
            let (tested, linted) = with_lints(Some(|| Err(anyhow!("a lint failed"))), |start_lints| {
                ensure!(!fails_early, "a test failed");
                start_lints();
                Err(anyhow!("a test failed"))
            });
            let error = both(tested, linted.expect("the lints ran")).expect_err("both failed");
            assert_eq!(error.to_string(), "a test failed\nxtask: a lint failed");
        }
    }
}
