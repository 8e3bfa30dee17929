//! `cargo xtask`: sets up, builds, runs and tests Dayfly. Missing tools are installed when
//! possible; otherwise the error explains what to install.

mod artifact;
mod bench;
mod broker_tests;
mod check;
mod clients;
mod command;
mod component;
mod conda;
mod debian;
mod embedded;
mod experiments;
mod faketime;
mod gate;
mod harness;
mod host_component;
mod install;
mod lambda;
mod lint;
mod local;
mod matrix;
mod members;
mod mutations;
mod npm;
mod object_stores;
mod os;
mod other_systems;
mod packages;
mod program;
mod pyjwt;
mod pypi;
mod quick_build;
mod rabbitmq;
mod soak;
mod source;
mod spin;
mod stored;
mod suite;
mod templates;
mod test_binary;
mod test_counts;
mod toolchain;
mod upgrade;
mod workspace;
mod zip;

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::{Parser, Subcommand};

use crate::component::{BuiltComponent, ComponentProfile};
use crate::lambda::{Bootstrap, PackageArchitecture, Packager};
use crate::program::DayflyBinary;
use crate::rabbitmq::RabbitMqNodes;
use crate::spin::SpinPackage;
use crate::suite::Suite;
use crate::workspace::Workspace;

/// Sets up, builds, runs and tests Dayfly.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", arg_required_else_help = true)]
struct XtaskArgs {
    #[command(subcommand)]
    task: XtaskCommand,
}

#[derive(Subcommand)]
enum XtaskCommand {
    /// Build Dayfly and run a local cluster with `dayfly up`. Ctrl-C stops it.
    ///
    /// The first run compiles everything, which takes a while on two cores. The binary,
    /// target/debug/dayfly, is mostly unoptimised, and `cargo xtask test` reuses its build.
    Up {
        /// Build and run target/release/dayfly, which is faster but takes twice as long to build.
        #[arg(long)]
        release: bool,
        /// Arguments for `dayfly up`, as in `cargo xtask up --replicas 8 --ephemeral`.
        /// To list them, run `cargo xtask up -- --help`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGS", verbatim_doc_comment)]
        arguments: Vec<OsString>,
    },
    /// Test the core, the component and the `dayfly` binary.
    ///
    /// Starts a private RabbitMQ. The output ends with the result of each scenario on each host,
    /// and the totals: `N passed, N failed, N skipped`.
    Test(suite::TestArgs),
    /// Find mistakes without a build: formatting, the JavaScript and Python lints and types,
    /// outdated mutations, broken links in the manual, and undeclared error codes.
    ///
    /// Installs the tools from npm and PyPI. Needs Node.js 26, and Python.
    Check,
    /// Run clippy and rustdoc on all code, and check each library alone, as `test --all` does.
    Lint,
    /// Test installation from a git URL and from the source package, with a write and a read on
    /// each.
    ///
    /// Installs the current contents of the files tracked by git into a temporary directory, and
    /// removes it afterwards. Takes a few minutes longer than a build.
    TestInstall,
    /// Build the packages, install each in a clean environment, and run a cluster there. Needs root
    /// on Debian.
    TestPackages(program::BinaryArgs),
    /// Run only the RabbitMQ tests, against the system's RabbitMQ or the current release.
    TestBroker(broker_tests::BrokerTestArgs),
    /// Build target/release/dayfly, with the replica component embedded, as
    /// `cargo build --release --package dayfly` does.
    Build,
    /// Build target/debug/lambda-platform and target/debug/spin-emulator, which run the packages
    /// for Lambda and Spin on this machine.
    Emulators,
    /// Build target/component/dayfly-replica.wasm, the replica component that every host runs.
    ///
    /// The build is reproducible: the same sources and toolchain produce the same bytes on every
    /// machine. The file is rewritten only if it changes.
    Component {
        /// Build target/quick-component/dayfly-replica.wasm instead, which the dev profile embeds.
        /// It is less optimised, and not reproducible.
        #[arg(long)]
        quick: bool,
    },
    /// Build target/component/dayfly-host.wasm, the host logic for hosts in any language.
    HostComponent,
    /// Build a Debian package, wheels, npm tarballs and a container image in target/package, or the
    /// package that a subcommand selects.
    ///
    /// docs/guides/install.md describes the packages.
    #[command(args_conflicts_with_subcommands = true)]
    Package {
        #[command(subcommand)]
        other: Option<PackageKind>,
        #[command(flatten)]
        program: program::BinaryArgs,
    },
    /// Run mutation tests: apply each bug in tests/mutations to a copy of the core, and check that
    /// a test fails.
    Mutations {
        /// Apply only mutations whose name contains one of these strings.
        filters: Vec<String>,
    },
    /// Run the simulations that check TTLs with 67,000 seeds. Do this after any change to a TTL
    /// rule.
    Gate(gate::GateArgs),
    /// Test rolling upgrades, with replicas of an earlier version and the current one in one
    /// cluster.
    Upgrade {
        /// Earlier commits to build and test against, such as HEAD^. Defaults to the previous
        /// release, which tests/upgrade.toml names.
        commits: Vec<String>,
    },
    /// Write the fixture tests/fixtures/stored/NAME with this version, for testing later versions
    /// against.
    Store {
        /// The name of the fixture: the version, or its commit.
        name: String,
        /// The fixture whose requests and expected contents are copied.
        #[arg(long, value_name = "NAME", default_value = "19d74d43")]
        like: String,
    },
    /// Run a local RabbitMQ for trying Dayfly. Ctrl-C stops it; its data stays in the `target`
    /// directory.
    ///
    /// It listens on 127.0.0.1 only. Debian's package is installed if it is missing and you are
    /// root.
    Rabbitmq {
        /// The port to listen on.
        #[arg(long, default_value_t = rabbitmq::PORT)]
        port: u16,
        /// Run a three-node broker, on this port and the next two. Its data is not kept.
        #[arg(long)]
        nodes: bool,
    },
    /// Run a soak test: one cluster with replicas of every host, under load and injected faults.
    ///
    /// Reports lost writes and any growth of memory or queues. Ctrl-C stops the test early and
    /// prints the report. Builds the packages that it needs and starts a private RabbitMQ. Exits
    /// with 1 if it finds lost data, wrong values or growth. tests/README.md lists the checks.
    Soak(soak::XtaskSoakArgs),
    /// Run the experiments in crates/experiments/results.md and regenerate their tables. Ctrl-C
    /// stops the current run.
    ///
    /// Reports are kept. An experiment is skipped if it already has a report for the current
    /// component and the same scenario, so long experiments can be run one at a time. Table rows
    /// without a report are left unchanged.
    Experiments(experiments::ExperimentsArgs),
    /// Run the benchmarks.
    ///
    /// They cover operations (native and through the component), broadcast over RabbitMQ, the
    /// Lambda package (start-up, memory and hourly cost), the Spin package (requests to new and
    /// running instances, and data stored per write), and HTTP requests compared with Redis.
    Bench(bench::BenchArgs),
}

#[derive(Subcommand)]
enum PackageKind {
    /// Build the AWS Lambda zip (provided.al2023): target/lambda/dayfly-lambda-x86_64.zip or
    /// -arm64.zip.
    ///
    /// It contains the `bootstrap` binary, linked for Lambda's older glibc, and the precompiled
    /// component. The build installs cargo-lambda and zig from PyPI into `target`, which requires
    /// python3.
    #[command(verbatim_doc_comment)]
    Lambda {
        /// Build for AWS Graviton (arm64), which costs a fifth less. Adds the Rust target with
        /// rustup.
        #[arg(long)]
        arm64: bool,
    },
    /// Build the AWS Lambda layer: target/lambda/dayfly-layer-x86_64.zip or -arm64.zip.
    ///
    /// It adds a replica to a function in any language, and serves the HTTP API on localhost. The
    /// build is that of `package lambda`, whose zip it also creates.
    #[command(verbatim_doc_comment)]
    LambdaLayer {
        /// Build for AWS Graviton (arm64). Adds the Rust target with rustup.
        #[arg(long)]
        arm64: bool,
    },
    /// Build the packages that run on every system: the npm packages dayfly and dayfly-embedded,
    /// and the Python client. Needs only Rust, Node.js and Python.
    Portable,
    /// Build only the npm package with an embedded replica: target/package/dayfly-embedded-VERSION.tgz.
    Embedded,
    /// Build the Fermyon Spin applications in target/spin.
    ///
    /// dayfly-spin is for Spin 4.1 and later, and dayfly-spin-4.0 for Spin 4.0 and later. Each is a
    /// directory for `spin up` or `spin registry push`. It contains `spin.toml`, the guest built
    /// for that Spin release, the unmodified replica component, and `spinapp.yaml` for SpinKube.
    #[command(verbatim_doc_comment)]
    Spin,
    /// Build the source package for `cargo install`: target/package/dayfly-VERSION.tar.gz.
    ///
    /// It contains the current contents of the files tracked by git, and the compiled component, so
    /// installing it needs only Rust:
    /// `tar xf dayfly-VERSION.tar.gz && cargo install --locked --path dayfly-VERSION/hosts/native`
    #[command(verbatim_doc_comment)]
    Source,
}

fn main() -> ExitCode {
    match run(XtaskArgs::parse()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the selected task. The caller prints any error.
fn run(XtaskArgs { task }: XtaskArgs) -> Result<ExitCode> {
    let workspace = Workspace::find()?;
    let build_component = || BuiltComponent::build(&workspace);
    let build_program = || DayflyBinary::build(&workspace, &[]);
    let package_directory = workspace.target.join("package");
    let package_embedded = || {
        embedded::build(&workspace)?;
        embedded::pack(&workspace, &package_directory)
    };
    match task {
        XtaskCommand::Component { quick } => {
            let profile = if quick { ComponentProfile::Quick } else { ComponentProfile::Shipped };
            BuiltComponent::build_as(&workspace, profile)?;
        }
        XtaskCommand::HostComponent => drop(host_component::build(&workspace, ComponentProfile::Shipped)?),
        XtaskCommand::Build => drop(build_program()?),
        XtaskCommand::Emulators => {
            quick_build::build_binaries(&workspace, &build_component()?)?;
            let directory = quick_build::directory(&workspace);
            eprintln!("xtask: lambda-platform and spin-emulator are ready in {}", workspace.display_path(&directory));
        }
        XtaskCommand::Up { release, mut arguments } => {
            // clap does not parse a flag that follows an argument for `dayfly up`.
            let release = arguments.extract_if(.., |argument| argument == "--release").count() > 0 || release;
            let arguments: Vec<OsString> = std::iter::once("up".into()).chain(arguments).collect();
            if release {
                return Err(build_program()?.exec(&arguments));
            }
            let program = DayflyBinary::build_quickly(&workspace)?;
            eprintln!("xtask: this build is unoptimised; `cargo xtask up --release` runs faster");
            return Err(program.exec(&arguments));
        }
        XtaskCommand::Test(args) => return Ok(Suite::new(&workspace, &args)?.run()),
        XtaskCommand::Check => check::run(&workspace)?,
        XtaskCommand::Lint => lint::run(&workspace)?,
        XtaskCommand::TestBroker(arguments) => arguments.run(&workspace, &build_component()?)?,
        XtaskCommand::TestPackages(program) => {
            let program = program.or_else(|| DayflyBinary::build_for_tests(&workspace, &build_component()?))?;
            packages::test(&workspace, &program)?
        }
        XtaskCommand::Package { other: Some(PackageKind::Portable), .. } => {
            packages::make_portable(&workspace, &package_directory)?
        }
        XtaskCommand::Package { other: None, program } => {
            ensure!(cfg!(target_os = "linux"), "these packages need Linux; run `cargo xtask package portable`");
            packages::make(&workspace, &program.or_else(build_program)?, &package_directory)?;
            // With `--program`, nothing is compiled.
            if program.program.is_none() {
                package_embedded()?;
            }
        }
        XtaskCommand::Package { other: Some(PackageKind::Embedded), .. } => drop(package_embedded()?),
        XtaskCommand::Package {
            other: Some(ref kind @ (PackageKind::Lambda { arm64 } | PackageKind::LambdaLayer { arm64 })),
            ..
        } => {
            let packager = Packager::new(&workspace, Bootstrap::Deployed);
            let architecture = if arm64 { PackageArchitecture::Arm64 } else { PackageArchitecture::X86_64 };
            packager.build(architecture)?;
            if matches!(kind, PackageKind::LambdaLayer { .. }) {
                packager.package_layer(architecture)?;
            }
        }
        XtaskCommand::Package { other: Some(PackageKind::Spin), .. } => {
            SpinPackage::package_all(&workspace, &BuiltComponent::build(&workspace)?)?;
        }
        XtaskCommand::Package { other: Some(PackageKind::Source), .. } => {
            drop(source::package(&workspace, &build_component()?)?)
        }
        XtaskCommand::TestInstall => {
            build_program()?;
            install::test(&workspace, &build_component()?)?;
        }
        XtaskCommand::Mutations { filters } => mutations::check(&workspace, &filters)?,
        XtaskCommand::Gate(args) => args.run(&workspace)?,
        XtaskCommand::Upgrade { commits } => upgrade::test(&workspace, &commits)?,
        XtaskCommand::Store { name, like } => stored::make(&workspace, &name, &like)?,
        XtaskCommand::Rabbitmq { port, nodes } => RabbitMqNodes::run_in_foreground(&workspace, port, nodes)?,
        XtaskCommand::Soak(args) => {
            let component = BuiltComponent::build(&workspace)?;
            return Err(soak::exec_soak(&workspace, &component, &build_program()?, &args));
        }
        XtaskCommand::Experiments(args) => {
            let program = build_program()?;
            return Err(program.exec(&experiments::arguments(&workspace, &args)?));
        }
        XtaskCommand::Bench(args) => bench::run(&workspace, &args)?,
    }
    Ok(ExitCode::SUCCESS)
}
