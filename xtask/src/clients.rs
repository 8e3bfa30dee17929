//! `cargo xtask test-clients`: runs the non-Rust test suites, which cover the client libraries, the
//! web console, the examples and the OpenAPI spec.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use crate::component::BuiltComponent;
use crate::lambda::Packager;
use crate::local::LocalCluster;
use crate::program::DayflyBinary;
use crate::pypi::Virtualenv;
use crate::rabbitmq::RabbitMq;
use crate::spin::SpinPackage;
use crate::toolchain::{Toolchain, ToolchainKind};
use crate::workspace::Workspace;
use crate::{command, debian, embedded, program};

/// Hypothesis is pinned because its version determines which test cases a seed generates.
const HYPOTHESIS: &str = "hypothesis==6.177.3";
const SCHEMATHESIS: [&str; 2] = ["schemathesis==4.32.5", HYPOTHESIS];
const PYTHON_TOOLS: [&str; 11] = [
    "auditwheel==6.8.2",
    "botocore==1.45.8",
    "httpx==0.29.0",
    HYPOTHESIS,
    "mypy==2.5.0",
    "pytest==9.2.0",
    "pytest-timeout==2.4.0",
    "PyYAML==6.0.5",
    "ruff==0.17.8",
    "trustme==1.2.1",
    "types-PyYAML==6.0.12.20261223",
];

/// Time limit for each test command, after which it is assumed to hang.
const COMMAND_MAX: Duration = Duration::from_secs(900);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ClientSuite {
    /// clients/js
    Js,
    /// hosts/node: the npm package with an embedded replica
    Embedded,
    /// clients/python, the client commands behind a gateway (tests/api), and the lints of
    /// packaging/tests
    Python,
    /// tests/web: the web console and the examples, in Chromium
    Web,
    /// Requests that are generated from /v1/openapi.json
    Schemathesis,
}

/// Runs the given suites, or all of them if none is given. A failing suite does not stop the
/// others.
pub fn test(
    workspace: &Workspace,
    toolchain: Option<ToolchainKind>,
    choice: &program::BinaryArgs,
    suites: &[ClientSuite],
) -> Result<()> {
    let suites = if suites.is_empty() { ClientSuite::value_variants() } else { suites };
    let program = choice.or_else(|| {
        DayflyBinary::build_for_tests(
            workspace,
            &BuiltComponent::build(workspace, &Toolchain::find(workspace, toolchain)?)?,
        )
    })?;
    // This command is never run. It only collects environment variables for the suites.
    let mut common = Command::new("none");
    common.env("DAYFLY", program.path());
    if suites.contains(&ClientSuite::Web) && choice.program.is_none() {
        export_platforms(workspace, &Toolchain::find(workspace, toolchain)?, &mut common)?;
    }
    let needs_broker = suites != [ClientSuite::Schemathesis];
    let rabbitmq = needs_broker.then(|| RabbitMq::start_fresh(workspace, "rabbitmq-clients")).transpose()?;
    rabbitmq.iter().for_each(|rabbitmq| rabbitmq.export_to(&mut common));

    let mut failed = Vec::new();
    for suite in suites {
        let (name, started) = (format!("{suite:?}").to_lowercase(), Instant::now());
        println!("\n== {name}");
        let outcome = match suite {
            ClientSuite::Js => npm(workspace, "clients/js", &common),
            ClientSuite::Embedded => test_embedded(workspace, toolchain, &common),
            ClientSuite::Python => python(workspace, &common),
            ClientSuite::Web => require_nginx().and_then(|()| npm(workspace, "tests/web", &common)),
            ClientSuite::Schemathesis => schemathesis(workspace, &program),
        };
        let status = if outcome.is_ok() { "done" } else { "FAILED" };
        println!("== {name}: {status} in {:.1} s", started.elapsed().as_secs_f64());
        failed.extend(outcome.err().map(|error| format!("{name}: {error:#}")));
    }
    ensure!(failed.is_empty(), "{} of {} suites failed:\n  {}", failed.len(), suites.len(), failed.join("\n  "));
    Ok(())
}

/// Installs the virtualenv for all Python tests, in which the checkout's client is importable.
pub fn python_tools(workspace: &Workspace) -> Result<Virtualenv> {
    let tools = Virtualenv::find_or_install(workspace, "python", &PYTHON_TOOLS)?;
    let site =
        command::capture(tools.command("python")?.args(["-c", "import site; print(site.getsitepackages()[0])"]))?;
    let client = workspace.root.join("clients/python/src");
    fs::write(format!("{}/dayfly.pth", site.trim_end()), client.as_os_str().as_encoded_bytes())?;
    Ok(tools)
}

/// Builds the Lambda and Spin packages and their emulators, and exports the package paths to
/// `command`. Some of the examples run on these platforms.
pub fn export_platforms(workspace: &Workspace, toolchain: &Toolchain, command: &mut Command) -> Result<()> {
    let component = BuiltComponent::build(workspace, toolchain)?;
    let packager = Packager::find_or_install(workspace)?;
    packager.export_to(&packager.build_for_tests(&component)?, command)?;
    SpinPackage::package_newest(workspace, toolchain, &component)?.export_to(command);
    Ok(())
}

/// Installs nginx without starting its service, and openssl for its test certificate.
fn require_nginx() -> Result<()> {
    debian::require(&[("openssl", "openssl")])?;
    let find = || (command::is_installed("nginx") || fs::metadata("/usr/sbin/nginx").is_ok()).then_some(());
    debian::find_or_install("nginx", "nginx", debian::install_servers, find)
}

fn npm(workspace: &Workspace, directory: &str, common: &Command) -> Result<()> {
    debian::require(&[("npm", "npm"), ("chromium", "chromium")])?;
    let chromium = command::find("chromium").context("chromium is not on the PATH")?;
    let python = python_tools(workspace)?.path("python");
    for line in ["ci --no-audit --no-fund", "test"] {
        let mut npm = Command::new("npm");
        command::copy_environment(&mut npm, common);
        npm.env("DAYFLY_TEST_CHROMIUM", &chromium).env("DAYFLY_TEST_PYTHON", &python);
        command::run_within(npm.current_dir(workspace.root.join(directory)).args(line.split(' ')), COMMAND_MAX)?;
    }
    Ok(())
}

fn test_embedded(workspace: &Workspace, toolchain: Option<ToolchainKind>, common: &Command) -> Result<()> {
    debian::require(&[("openssl", "openssl")])?;
    let directory = embedded::build(workspace, &Toolchain::find(workspace, toolchain)?)?;
    let mut npm = Command::new("npm");
    command::copy_environment(&mut npm, common);
    command::run_within(npm.current_dir(directory).arg("test"), COMMAND_MAX)
}

fn python(workspace: &Workspace, common: &Command) -> Result<()> {
    let tools = python_tools(workspace)?;
    for (tool, line) in [
        (
            "ruff",
            "format --check --config pyproject.toml . ../../packaging ../../tests/api ../../examples/feature-flags",
        ),
        ("ruff", "check --config pyproject.toml . ../../packaging ../../tests/api ../../examples/feature-flags"),
        ("ruff", "format --check --config pyproject.toml ../../tests/lambda ../../hosts/lambda/templates/layer"),
        ("ruff", "check --config pyproject.toml ../../tests/lambda ../../hosts/lambda/templates/layer"),
        ("mypy", "--strict"),
        ("mypy", "--strict ../../tests/lambda ../../hosts/lambda/templates/layer"),
        ("pytest", "--quiet"),
        ("pytest", "--quiet -p no:cacheprovider ../../tests/api"),
    ] {
        let mut tool = tools.command(tool)?;
        command::copy_environment(&mut tool, common);
        tool.current_dir(workspace.root.join("clients/python")).args(line.split(' '));
        command::run_within(&mut tool, COMMAND_MAX)?;
    }
    Ok(())
}

fn schemathesis(workspace: &Workspace, program: &DayflyBinary) -> Result<()> {
    let mut run = Virtualenv::find_or_install(workspace, "schemathesis", &SCHEMATHESIS)?.command("schemathesis")?;
    // Use an empty directory, or Schemathesis would replay the cases saved by an earlier run.
    let directory = workspace.cleared("schemathesis")?;
    fs::create_dir_all(&directory)?;
    let cluster = LocalCluster::start(program.path(), &["--log-mib", "16"])?;
    run.current_dir(directory).arg("--config-file").arg(workspace.root.join("tests/api/schemathesis.toml"));
    run.env("SCHEMATHESIS_HOOKS", workspace.root.join("tests/api/hooks.py"));
    run.args(["run", "--checks", "all", "--seed", "1"]).arg(format!("http://{}/v1/openapi.json", cluster.address));
    command::run_within(&mut run, COMMAND_MAX)
}
