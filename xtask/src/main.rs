//! `cargo xtask`: sets up, builds, runs and tests Dayfly. What it needs and does not find, it installs where it may, or
//! it says in one line what to install.

mod artifact;
mod bench;
mod broker_tests;
mod clients;
mod command;
mod component;
mod conda;
mod debian;
mod earlier;
mod experiments;
mod faketime;
mod garage;
mod harness;
mod install;
mod lambda;
mod lint;
mod local;
mod matrix;
mod members;
mod mutations;
mod packages;
mod program;
mod pypi;
mod rabbitmq;
mod soak;
mod source;
mod spin;
mod stored;
mod suite;
mod tally;
mod templates;
mod toolchain;
mod workspace;
mod zip;

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

use crate::component::Component;
use crate::lambda::{Architecture, Packager};
use crate::program::Program;
use crate::rabbitmq::Nodes;
use crate::spin::Application;
use crate::suite::Suite;
use crate::toolchain::Toolchain;
use crate::workspace::Workspace;

/// Sets up, builds, runs and tests Dayfly.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", arg_required_else_help = true)]
struct Arguments {
    /// With which toolchain to compile the component.
    ///
    /// Without it: the Rust in use, if it has the target wasm32-unknown-unknown;
    /// else with the target that `rustup target add` brings;
    /// else Debian's packages rustc-web, cargo-web and rust-web-src, which are installed if you are root.
    #[arg(long, value_enum, env = toolchain::VARIABLE, verbatim_doc_comment)]
    toolchain: Option<toolchain::Kind>,

    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Build and run a local cluster: `dayfly up`. Ctrl-C ends it.
    ///
    /// The first time this compiles everything, some minutes on two cores.
    Up {
        /// What follows goes to `dayfly up`, as in `cargo xtask up --replicas 8 --ephemeral`.
        /// Its own help: `cargo xtask up -- --help`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGS", verbatim_doc_comment)]
        arguments: Vec<OsString>,
    },
    /// Run the tests of the core, the component and the native program, and stop at the first step that fails.
    ///
    /// It starts a RabbitMQ of its own. Before the end stands what became of each scenario on each host; the last line counts
    /// the tests: `N passed, N failed, N skipped`.
    Test(suite::Choice),
    /// Run clippy on all code, as `test --all` does.
    Lint,
    /// Install the program as its users do, from a git URL and from the source package, and try each: a cluster, a write, a read.
    ///
    /// It installs what git knows as it is now, into a folder of its own, and removes all of it. It takes some minutes more than a build.
    TestInstall,
    /// Test the clients, the page, the examples and the OpenAPI spec against the program, with their lints.
    ///
    /// It installs Chromium and its tools from npm and PyPI, and starts a RabbitMQ of its own. It needs Node.js 20 or later.
    /// With --program, the suite `web` needs lambda-platform and spin-emulator beside the program, and the folders of
    /// their packages in DAYFLY_TEST_LAMBDA and DAYFLY_SPIN_PACKAGE.
    TestClients {
        /// Only these suites.
        suites: Vec<clients::ClientSuite>,
        #[command(flatten)]
        program: program::Choice,
    },
    /// Make the packages, install each into an empty environment, and run a cluster there. Needs root, on Debian.
    TestPackages(program::Choice),
    /// Run only the tests of --data s3://…, against Garage, an S3-compatible server that is installed from conda-forge.
    TestBucket {
        /// Only tests whose name contains this.
        filter: Option<String>,
    },
    /// Run only the tests that exercise RabbitMQ, on the system's release or on the current one.
    TestBroker(broker_tests::BrokerTestArgs),
    /// Build the program, with the component inside, at target/release/dayfly.
    Build,
    /// Build the replica component at target/component/dayfly-replica.wasm, the bytes that every host runs.
    ///
    /// The same sources and toolchain give the same bytes on every machine. The file is written only if it changes.
    Component,
    /// Make a Debian package, wheels, npm tarballs and a container image in target/package, or what a subcommand names.
    ///
    /// docs/guides/install.md describes them.
    #[command(args_conflicts_with_subcommands = true)]
    Package {
        #[command(subcommand)]
        other: Option<Packaged>,
        #[command(flatten)]
        program: program::Choice,
    },
    /// Plant the bugs of tests/mutations one by one into a copy of the core, and demand that a test fails for each.
    Mutations {
        /// Only mutations whose name contains one of these.
        filters: Vec<String>,
        /// Run only those tests of the simulation whose name contains this, and none of the core. Much quicker.
        #[arg(long, value_name = "FILTER")]
        simulation: Option<String>,
    },
    /// Play rolling upgrades: replicas of an earlier component and of the present one in one cluster.
    Upgrade {
        /// Commits, such as HEAD^, whose components are built and tried; usually those of tests/upgrade.toml.
        commits: Vec<String>,
    },
    /// Write the fixture tests/fixtures/stored/NAME with this version, for testing later versions against.
    Store {
        /// The name of the fixture: the version, or its commit.
        name: String,
        /// The fixture whose requests and expected contents are copied.
        #[arg(long, value_name = "NAME", default_value = "1660ea6")]
        like: String,
    },
    /// Run a RabbitMQ on this machine, to try Dayfly with. Ctrl-C ends it; its data stays in the folder `target`.
    ///
    /// It listens on 127.0.0.1 only. Debian's package is installed if it is missing and you are root.
    Rabbitmq {
        /// The port to listen on.
        #[arg(long, default_value_t = rabbitmq::PORT)]
        port: u16,
        /// Run a broker of three nodes, on this port and the next two. It keeps no data.
        #[arg(long)]
        nodes: bool,
    },
    /// Run one cluster of native replicas, functions and applications for Spin under load and faults, and tell what came
    /// of it: what was lost, and whether memory or queues grow. Ctrl-C ends it early, with the report.
    ///
    /// It builds and packages what it needs, and starts a RabbitMQ of its own. The exit code is 1 if anything was lost,
    /// wrong or growing. tests/README.md tells what is checked.
    Soak(soak::Choice),
    /// Run the experiments that docs/experiments.md shows, and write its tables. Ctrl-C ends the run that is under way.
    ///
    /// Reports are kept. What has one, of the present component and the same scenario, is not run again, so that long ones
    /// may be made one by one. Rows of what has none stay as they are.
    Experiments(experiments::Choice),
    /// Run the benchmarks: of operations, natively and through the component, of dissemination over RabbitMQ, and of the
    /// packaged function for Lambda (its start, its memory, and what an hour costs), and of the packaged application for
    /// Spin (requests to new and to running instances, and what a write stores), and of requests over HTTP beside Redis.
    Bench(bench::Choice),
}

#[derive(Subcommand)]
enum Packaged {
    /// Make the zip for AWS Lambda (provided.al2023) at target/lambda/dayfly-lambda-x86_64.zip, or -arm64.zip.
    ///
    /// In it are the program `bootstrap`, linked for Lambda's older glibc, and the component as machine code.
    /// cargo-lambda and zig, which link it, are installed from PyPI into the folder `target`; that takes a python3.
    #[command(verbatim_doc_comment)]
    Lambda {
        /// For AWS's own processors, a fifth cheaper. Has rustup add their target.
        #[arg(long)]
        arm64: bool,
    },
    /// Make the applications for Fermyon Spin: target/spin/dayfly-spin for Spin 4.1 and later, and dayfly-spin-4.0 for 4.0 and later.
    ///
    /// Each is a folder with `spin.toml`, which `spin up` runs and `spin registry push` publishes: the guest that was
    /// built for this release, and the very bytes of the replica component. `spinapp.yaml` is for SpinKube.
    #[command(verbatim_doc_comment)]
    Spin,
    /// Make the source package at target/package/dayfly-VERSION.tar.gz, from which `cargo install` makes the program.
    ///
    /// In it are the files that git knows, as they are now, and the component, so that its users need nothing but Rust:
    /// `tar xf dayfly-VERSION.tar.gz && cargo install --locked --path dayfly-VERSION/hosts/native`
    #[command(verbatim_doc_comment)]
    Source,
}

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Does one task. An error is one that nothing has printed yet.
fn run(Arguments { toolchain, task }: Arguments) -> Result<ExitCode> {
    let workspace = Workspace::find()?;
    let find_toolchain = || Toolchain::find(&workspace, toolchain);
    let build_component = || Component::build(&workspace, &find_toolchain()?);
    match task {
        Task::Component => drop(build_component()?),
        Task::Build => drop(Program::build(&workspace, &build_component()?)?),
        Task::Up { arguments } => {
            let arguments: Vec<OsString> = std::iter::once("up".into()).chain(arguments).collect();
            return Err(Program::build(&workspace, &build_component()?)?.become_it(&arguments));
        }
        Task::Test(choice) => return Ok(Suite::new(&workspace, toolchain, choice).run()),
        Task::Lint => {
            let toolchain = find_toolchain()?;
            lint::run(&workspace, &toolchain, &Component::build(&workspace, &toolchain)?)?;
        }
        Task::TestClients { suites, program } => clients::test(&workspace, toolchain, &program, &suites)?,
        Task::TestBucket { filter } => garage::test(&workspace, &build_component()?, filter.as_deref())?,
        Task::TestBroker(arguments) => arguments.run(&workspace, &build_component()?)?,
        Task::TestPackages(program) => packages::test(&workspace, &program.find_or_build(&workspace, toolchain)?)?,
        Task::Package { other: None, program } => {
            packages::make(&workspace, &program.find_or_build(&workspace, toolchain)?)?;
        }
        Task::Package { other: Some(Packaged::Lambda { arm64 }), .. } => {
            let packager = Packager::find_or_install(&workspace)?;
            let architecture = if arm64 { Architecture::Arm64 } else { Architecture::X86_64 };
            packager.build_all(&build_component()?, architecture)?;
        }
        Task::Package { other: Some(Packaged::Spin), .. } => {
            let toolchain = find_toolchain()?;
            Application::package_all(&workspace, &toolchain, &Component::build(&workspace, &toolchain)?)?;
        }
        Task::Package { other: Some(Packaged::Source), .. } => drop(source::package(&workspace, &build_component()?)?),
        Task::TestInstall => {
            let component = build_component()?;
            Program::build(&workspace, &component)?;
            install::test(&workspace, &component)?;
        }
        Task::Mutations { filters, simulation } => mutations::check(&workspace, &filters, simulation.as_deref())?,
        Task::Upgrade { commits } => earlier::test(&workspace, &find_toolchain()?, &commits)?,
        Task::Store { name, like } => stored::make(&workspace, &find_toolchain()?, &name, &like)?,
        Task::Rabbitmq { port, nodes } => Nodes::run_in_foreground(&workspace, port, nodes)?,
        Task::Soak(choice) => {
            let toolchain = find_toolchain()?;
            let component = Component::build(&workspace, &toolchain)?;
            return Err(soak::become_soak(&workspace, &toolchain, &component, &choice));
        }
        Task::Experiments(choice) => {
            let program = Program::build(&workspace, &build_component()?)?;
            return Err(program.become_it(&experiments::arguments(&workspace, &choice)?));
        }
        Task::Bench(choice) => {
            let toolchain = find_toolchain()?;
            let component = Component::build(&workspace, &toolchain)?;
            bench::run(&workspace, &toolchain, &component, &choice)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
