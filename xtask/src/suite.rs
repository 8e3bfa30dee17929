//! All tests, but for those of clients, packages and installing.

use std::fs;
use std::process::{Command, ExitCode};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};

use crate::artifact::{self, Artifact};
use crate::command;
use crate::component::{self, Component, machine_paths};
use crate::earlier::{self, Earlier};
use crate::faketime;
use crate::garage;
use crate::harness::{self, TestProgram};
use crate::lambda::{Architecture, Packager};
use crate::local::LocalCluster;
use crate::matrix::{self, Matrix};
use crate::program::{self, Program};
use crate::rabbitmq::{Nodes, RabbitMq};
use crate::spin::{self, Application};
use crate::tally::{LineCounter, Tally};
use crate::templates;
use crate::toolchain::{Kind, Toolchain};
use crate::workspace::Workspace;

/// Tells tests to write their golden files anew.
const BLESS_VARIABLE: &str = "DAYFLY_BLESS";

/// So many tests of a file run at once at least, on however few processors: those over a broker spend most of their time
/// waiting.
const TEST_THREADS_MIN: usize = 4;

/// So many test programs run at once, each with a RabbitMQ of its own, since some stop theirs.
const LANES: usize = 2;

/// The packages that are tested natively, without wasmtime: in the profile with overflow checks and debug assertions.
const NATIVELY_TESTED: [&str; 10] = [
    "dayfly-core",
    "dayfly-model",
    "dayfly-keys",
    "dayfly-events",
    "dayfly-amqp",
    "dayfly-broker",
    "dayfly-driver",
    "dayfly-pages",
    "dayfly-shelf",
    "dayfly-signature",
];

/// They are a workspace of their own, which nothing else compiles.
fn lint_fuzz_targets(workspace: &Workspace) -> Result<()> {
    let mut clippy = workspace.cargo();
    clippy.args(["clippy", "--manifest-path", "component/core/fuzz/Cargo.toml", "--locked", "--", "-D", "warnings"]);
    // Named, so that it is not compiled: nothing is linked, and it would take a C++ compiler.
    command::run(&mut command::yielding(clippy.env("CUSTOM_LIBFUZZER_PATH", workspace.target.join("libfuzzer.a"))))
}

pub struct Suite<'a> {
    workspace: &'a Workspace,
    toolchain: Option<Kind>,
    bless: bool,
    tally: Tally,
    /// The steps that have ended, and how long each took.
    ended: Vec<(&'static str, Duration)>,
    /// What became of the scenarios, once they were played.
    matrix: Option<Matrix>,
}

impl<'a> Suite<'a> {
    pub fn new(workspace: &'a Workspace, toolchain: Option<Kind>, bless: bool) -> Self {
        Self { workspace, toolchain, bless, tally: Tally::default(), ended: Vec::new(), matrix: None }
    }

    /// Runs the steps until one fails, and prints what became of the scenarios, the times and the count.
    pub fn run(mut self) -> ExitCode {
        let outcome = thread::scope(|scope| self.steps(scope));
        if let Some(matrix) = &self.matrix {
            println!("\n== scenarios\n{}", matrix.shown());
        }
        println!("\n== times");
        for (name, time) in &self.ended {
            println!("{:>8.1} s  {name}", time.as_secs_f64());
        }
        let mut code = ExitCode::SUCCESS;
        if let Err(error) = outcome {
            println!("\nxtask: {error:#}");
            // A step that fails without a failed test (a lint, a compile error, a crash) is counted, or the last line
            // would lie.
            self.tally.failed = self.tally.failed.max(1);
            code = ExitCode::FAILURE;
        }
        // "skipped" is the word that readers of this line know; Rust's harness says "ignored" for the same.
        println!("\n{} passed, {} failed, {} skipped", self.tally.passed, self.tally.failed, self.tally.ignored);
        code
    }

    /// The steps. The component comes before what needs it; apart from that the quick ones come first. What contains wasmtime is built in the release profile alone.
    fn steps<'scope>(&mut self, background: &'scope Scope<'scope, '_>) -> Result<()>
    where
        'a: 'scope,
    {
        let workspace = self.workspace;
        self.step("format", |_| command::run(workspace.cargo().args(["fmt", "--all", "--check"])))?;
        let packager = self.step("tools for Lambda", |_| Packager::find_or_install(workspace))?;
        // It takes the processor that is idle while each guest is optimised as a whole, and while packages are installed.
        let mut bootstrap = command::yielding(&packager.bootstrap_build(Architecture::X86_64)?);
        let bootstrap = background.spawn(move || command::run(&mut bootstrap));
        let (toolchain, component) = self.step("component", |suite| {
            let toolchain = Toolchain::find(workspace, suite.toolchain)?;
            let component = Component::build(workspace, &toolchain)?;
            Ok((toolchain, component))
        })?;
        let machine_paths = machine_paths(workspace, &toolchain)?;
        self.step("checks of the component", |suite| {
            suite.check(&Artifact {
                name: "component",
                bytes: &component.bytes,
                golden: artifact::REPLICA_GOLDEN,
                imports: &artifact::REPLICA_IMPORTS,
                machine_paths: &machine_paths,
            })
        })?;
        let earlier = self.step("earlier components", |_| Earlier::build_pinned(workspace, &toolchain))?;
        self.step("tests of xtask", |suite| {
            suite.tests(workspace.cargo().args(["test", "--profile", "xtask", "--package", "xtask"]))
        })?;
        self.step("tests of the core, and of hosts without their platforms", |suite| {
            let packages = NATIVELY_TESTED.iter().flat_map(|package| ["--package", package]);
            let mut test = workspace.cargo();
            suite.tell_whether_to_bless(&mut test);
            suite.tests(test.args(["test", "--no-fail-fast"]).args(packages))
        })?;
        let application = self.step("applications for Spin, and checks of their guests", |suite| {
            let mut applications = Application::package_all(workspace, &toolchain, &component)?;
            for application in &applications {
                suite.check(&Artifact {
                    name: application.release.tests,
                    bytes: &application.guest,
                    golden: application.release.golden,
                    imports: &spin::GUEST_IMPORTS,
                    machine_paths: &machine_paths,
                })?;
            }
            Ok(applications.swap_remove(0))
        })?;
        let on_hosts = |subcommand| program::cargo_on_hosts(workspace, &component, subcommand);
        let name = "build of the program and its tests, and meanwhile the checks of the templates";
        let mut programs = self.step(name, |_| {
            thread::scope(|scope| {
                // Their validators are downloaded.
                let checked = scope.spawn(|| templates::check(workspace));
                let built = TestProgram::build_all(on_hosts("build").args(["--release", "--bins"]));
                checked.join().unwrap_or_else(|_| Err(anyhow!("the templates were not checked: a bug"))).and(built)
            })
        })?;
        // They are ended when they are dropped, also if the tests fail.
        let brokers = self.step("start of RabbitMQ, for each test program that runs at a time", |_| {
            (0..LANES).map(|number| RabbitMq::start_for_tests(workspace, number)).collect::<Result<Vec<_>>>()
        })?;
        let nodes = self.step("start of a RabbitMQ of three nodes", |_| Nodes::start_for_tests(workspace))?;
        let computing = programs.extract_if(.., |program| program.is_computing()).collect();
        let name =
            "package for Lambda, and meanwhile tests of the guest's own parts, the experiments and the simulation";
        let zip = self.step(name, |suite| {
            thread::scope(|scope| {
                let packaged = scope.spawn(|| {
                    bootstrap.join().unwrap_or_else(|_| Err(anyhow!("bootstrap was not built: a bug")))?;
                    packager.package(Architecture::X86_64)
                });
                let mut test = workspace.cargo();
                brokers[0].announce_to(&mut test);
                let tested = suite.tests(test.args(["test", "--no-fail-fast", "--package", "dayfly-spin"]));
                let filled = LocalCluster::fill_cache(Program::built(workspace).path());
                let mut common = on_hosts("test");
                suite.tell_whether_to_bless(&mut common);
                let computed =
                    harness::run_all(workspace, computing, &common, &[Command::new("cargo")], &mut suite.tally);
                let packaged = packaged.join().unwrap_or_else(|_| Err(anyhow!("the package was not made: a bug")));
                tested.and(filled).and(computed).and(packaged)
            })
        })?;
        let lint = || {
            let mut clippy = workspace.cargo();
            clippy.args(["clippy", "--workspace", "--all-targets", "--release", "--", "-D", "warnings"]);
            command::run(&mut command::yielding(clippy.env(component::VARIABLE, &component.path)))?;
            lint_fuzz_targets(workspace)?;
            spin::lint_guest(workspace, &toolchain)
        };
        self.step("tests of engine, program and scenarios, and meanwhile the lints", |suite| {
            let mut common = on_hosts("test");
            nodes.announce_to(&mut common)?;
            faketime::announce_to(&mut common)?;
            if !garage::announce_to(workspace, &mut common)? {
                println!("-- {} is skipped: it needs micromamba or garage on the PATH", garage::TESTS);
                programs.retain(|program| program.name != garage::TESTS);
                suite.tally.ignored += 1;
            }
            packager.announce_to(&zip, &mut common)?;
            application.announce_to(&mut common);
            earlier::announce_to(&earlier, &mut common)?;
            suite.tell_whether_to_bless(&mut common);
            let threads = thread::available_parallelism().map_or(1, usize::from).max(TEST_THREADS_MIN);
            common.env("RUST_TEST_THREADS", threads.to_string());
            // What an earlier run left must not be taken for this one's.
            let file = workspace.target.join("matrix.tsv");
            if file.exists() {
                fs::remove_file(&file)?;
            }
            common.env(matrix::VARIABLE, &file);
            let mut lanes = [(); LANES].map(|()| Command::new("cargo"));
            std::iter::zip(&brokers, &mut lanes).for_each(|(rabbitmq, lane)| rabbitmq.announce_to(lane));
            let (outcome, linted) = thread::scope(|scope| {
                // The tests mostly wait.
                let linted = scope.spawn(lint);
                let outcome = harness::run_all(workspace, programs, &common, &lanes, &mut suite.tally);
                (outcome, linted.join().unwrap_or_else(|_| Err(anyhow!("nothing was linted: a bug"))))
            });
            let matrix = Matrix::read(&file).map(|matrix| suite.matrix = Some(matrix));
            outcome.and(linted.context("the lints failed")).and(matrix)
        })
    }

    /// Tells a command's tests to write their golden files anew, or not to: a variable that was left set must not turn
    /// comparisons off.
    fn tell_whether_to_bless(&self, test: &mut Command) {
        match self.bless {
            true => test.env(BLESS_VARIABLE, "1"),
            false => test.env_remove(BLESS_VARIABLE),
        };
    }

    fn check(&mut self, artifact: &Artifact<'_>) -> Result<()> {
        let passed = artifact::check(self.workspace, artifact, self.bless, &mut self.tally);
        ensure!(passed, "the {} is not what it must be", artifact.name);
        Ok(())
    }

    /// Runs one step, with a heading and its time.
    fn step<T>(&mut self, name: &'static str, run: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        println!("\n== {name}");
        let begun = Instant::now();
        let outcome = run(self);
        let time = begun.elapsed();
        let word = if outcome.is_ok() { "done" } else { "FAILED" };
        println!("== {name}: {word} in {:.1} s", time.as_secs_f64());
        self.ended.push((name, time));
        outcome.map_err(|error| error.context(format!("the step \"{name}\" failed")))
    }

    /// Runs `cargo test`, and counts its tests. None at all is a failure: then something was left out by mistake.
    fn tests(&mut self, cargo_test: &mut Command) -> Result<()> {
        let mut counter = LineCounter::default();
        let outcome = command::run_watched(cargo_test, |piece| counter.add(piece));
        self.tally += counter.tally;
        outcome?;
        ensure!(counter.tally.passed > 0, "no test ran");
        Ok(())
    }
}
