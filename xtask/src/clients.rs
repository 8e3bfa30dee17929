//! The test suites that are not written in Rust. They cover the client libraries, the web console,
//! the examples and the OpenAPI spec.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::component::BuiltComponent;
use crate::harness::{self, Job};
use crate::lambda::{Bootstrap, Packager};
use crate::local::LocalCluster;
use crate::program::DayflyBinary;
use crate::pypi::Virtualenv;
use crate::rabbitmq::{RabbitMq, RabbitMqNodes};
use crate::spin::SpinPackage;
use crate::test_counts::TestCounts;
use crate::toolchain::{Toolchain, ToolchainKind};
use crate::workspace::Workspace;
use crate::{command, conda, debian, embedded, program};

/// Hypothesis is pinned because its version determines which test cases a seed generates.
const HYPOTHESIS: &str = "hypothesis==6.177.3";
const SCHEMATHESIS: [&str; 2] = ["schemathesis==4.32.5", HYPOTHESIS];
const PYTHON_TOOLS: [&str; 26] = [
    "auditwheel==6.8.2",
    "botocore==1.45.8",
    "django==5.2.20",
    "django-ratelimit==4.1.0",
    "django-stubs==6.1.4",
    "djangorestframework==3.18.3",
    "flask==3.1.3",
    "flask-limiter==4.1.1",
    "flask-socketio==5.7.3",
    "gevent==26.9.0",
    "gunicorn==27.0.1",
    "httpx==0.29.0",
    HYPOTHESIS,
    "limits==5.8.0",
    "mypy==2.5.0",
    "openfeature-sdk==0.11.0",
    "pip==26.3.1",
    "pytest==9.2.0",
    "pytest-timeout==2.4.0",
    "PyYAML==6.0.5",
    "redis==8.2.1",
    "ruff==0.17.8",
    "slowapi==0.1.10",
    "starlette==1.11.2",
    "trustme==1.2.1",
    "types-PyYAML==6.0.12.20261223",
];

/// The versions of Node.js that Lambda has runtimes for.
const LAMBDA_NODES: [&str; 2] = ["nodejs=22", "nodejs=24"];

/// Time limit for installing one suite's npm dependencies.
const INSTALL_LIMIT: Duration = Duration::from_secs(900);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ClientSuite {
    /// clients/js
    Js,
    /// hosts/node: the npm package with an embedded replica
    Embedded,
    /// The Lambda tests of hosts/node, on each version of Node.js that Lambda offers
    LambdaNodes,
    /// hosts/node on Deno and Bun
    Runtimes,
    /// hosts/node/workers, in Cloudflare's runtime
    Workers,
    /// clients/python, the client commands behind a gateway (tests/api), the lints of
    /// packaging/tests, and the Prometheus alerts
    Python,
    /// tests/web: the web console and the examples, in Chromium
    Web,
    /// tests/web/lobby-outage.js: an example under load, through an outage of a three-node broker
    Outage,
    /// Requests that are generated from /v1/openapi.json
    Schemathesis,
}

impl ClientSuite {
    /// Installs the suite's tools, and returns the job that runs it against `program`. The caller
    /// builds the packages: the Node.js host for its suites, and Lambda and Spin for `Web` and
    /// `Workers`.
    pub fn job(self, workspace: &Workspace, program: &Path) -> Result<Job<'static>> {
        let label = format!("clients-{self:?}").to_lowercase();
        let mut commands = match self {
            Self::Js => vec![npm_script(workspace, "clients/js", "test")?],
            Self::Embedded => vec![embedded_tests(workspace)?],
            Self::LambdaNodes => lambda_node_tests(workspace)?,
            Self::Runtimes => vec![runtime_tests(workspace)?],
            Self::Workers => vec![npm(workspace, embedded::DIRECTORY, "run test:workers")],
            Self::Python => python(workspace)?,
            Self::Web => vec![require_nginx().and_then(|()| npm_script(workspace, "tests/web", "test"))?],
            Self::Outage => vec![npm_script(workspace, "tests/web", "test:outage")?],
            Self::Schemathesis => return schemathesis(workspace, label, program.to_owned()),
        };
        for command in &mut commands {
            command.env("DAYFLY", program);
        }
        Ok(Job::of_commands(label, commands))
    }
}

/// `cargo xtask test-clients`: runs the given suites, or all of them if none is given. A failing
/// suite does not stop the others.
pub fn test(
    workspace: &Workspace,
    forced: Option<ToolchainKind>,
    choice: &program::BinaryArgs,
    suites: &[ClientSuite],
) -> Result<()> {
    let suites = if suites.is_empty() { ClientSuite::value_variants() } else { suites };
    let toolchain = || Toolchain::find(workspace, forced);
    let program = choice
        .or_else(|| DayflyBinary::build_for_tests(workspace, &BuiltComponent::build(workspace, &toolchain()?)?))?;
    // This command is never run. It only collects environment variables for the suites.
    let mut common = Command::new("none");
    let has_any = |wanted: &[ClientSuite]| wanted.iter().any(|suite| suites.contains(suite));
    if has_any(&[ClientSuite::Embedded, ClientSuite::LambdaNodes, ClientSuite::Runtimes, ClientSuite::Workers]) {
        embedded::build(workspace, &toolchain()?)?;
    }
    if has_any(&[ClientSuite::Web, ClientSuite::Workers]) && choice.program.is_none() {
        export_platforms(workspace, &toolchain()?, &mut common)?;
    }
    let jobs = suites.iter().map(|suite| suite.job(workspace, program.path())).collect::<Result<_>>()?;
    let needs_broker = suites != [ClientSuite::Schemathesis];
    let rabbitmq = needs_broker.then(|| RabbitMq::start_fresh(workspace, "rabbitmq-clients")).transpose()?;
    let nodes = suites.contains(&ClientSuite::Outage).then(|| RabbitMqNodes::start_for_tests(workspace)).transpose()?;
    nodes.iter().try_for_each(|nodes| nodes.export_to(&mut common))?;
    let mut lane = Command::new("none");
    rabbitmq.iter().for_each(|rabbitmq| rabbitmq.export_to(&mut lane));
    harness::run_all(workspace, jobs, &common, &[lane], &mut TestCounts::default())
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
    let program = DayflyBinary::build_for_tests(workspace, &component)?;
    let packager = Packager::new(workspace, Bootstrap::OfQuickBuild);
    packager.export_to(&packager.package_x86_64(&program)?, command)?;
    SpinPackage::package_newest(workspace, toolchain, &component)?.export_to(command);
    Ok(())
}

/// Installs nginx without starting its service, and openssl for its test certificate.
fn require_nginx() -> Result<()> {
    debian::require(&[("openssl", "openssl")])?;
    let find = || (command::is_installed("nginx") || fs::metadata("/usr/sbin/nginx").is_ok()).then_some(());
    debian::find_or_install("nginx", "nginx", debian::install_servers, find)
}

fn npm(workspace: &Workspace, directory: &str, line: &str) -> Command {
    let mut npm = Command::new("npm");
    npm.current_dir(workspace.root.join(directory)).args(line.split(' '));
    npm
}

pub fn npm_install(workspace: &Workspace, directory: &str) -> Result<()> {
    debian::require(&[("npm", "npm")])?;
    command::run_within(&mut npm(workspace, directory, "ci --no-audit --no-fund"), INSTALL_LIMIT)
}

fn npm_script(workspace: &Workspace, directory: &str, script: &str) -> Result<Command> {
    debian::require(&[("chromium", "chromium")])?;
    npm_install(workspace, directory)?;
    let mut test = npm(workspace, directory, &format!("run {script}"));
    test.env("DAYFLY_TEST_CHROMIUM", command::find("chromium").context("chromium is not on the PATH")?);
    test.env("DAYFLY_TEST_PYTHON", python_tools(workspace)?.path("python"));
    Ok(test)
}

fn embedded_tests(workspace: &Workspace) -> Result<Command> {
    debian::require(&[("openssl", "openssl")])?;
    Ok(npm(workspace, embedded::DIRECTORY, "test"))
}

fn lambda_node_tests(workspace: &Workspace) -> Result<Vec<Command>> {
    let mut commands = Vec::new();
    for package in LAMBDA_NODES {
        let missing = || format!("installing {package} needs micromamba on the PATH");
        let mut node =
            Command::new(conda::find_or_install(workspace, package)?.with_context(missing)?.join("bin/node"));
        node.current_dir(workspace.root.join(embedded::DIRECTORY));
        node.args(["--test", "--test-reporter=spec", "--test-timeout=600000"]);
        node.args(["api", "lambda", "snapstart"].map(|name| format!("test/{name}.test.js")));
        commands.push(node);
    }
    Ok(commands)
}

fn runtime_tests(workspace: &Workspace) -> Result<Command> {
    let directory = format!("{}/test/runtimes", embedded::DIRECTORY);
    npm_install(workspace, &directory)?;
    Ok(npm(workspace, &directory, "test"))
}

fn python(workspace: &Workspace) -> Result<Vec<Command>> {
    let tools = python_tools(workspace)?;
    let command = |(tool, line): (&str, &str)| {
        let mut tool = tools.command(tool)?;
        tool.current_dir(workspace.root.join("clients/python")).args(line.split(' '));
        Ok(tool)
    };
    let lines = [
        (
            "ruff",
            "format --check --config pyproject.toml . ../../packaging ../../tests/api ../../examples/feature-flags",
        ),
        ("ruff", "check --config pyproject.toml . ../../packaging ../../tests/api ../../examples/feature-flags"),
        ("ruff", "format --check --config pyproject.toml ../../tests/lambda ../../hosts/lambda/templates/layer"),
        ("ruff", "format --check --config pyproject.toml ../../tests/applications"),
        ("ruff", "check --config pyproject.toml ../../tests/applications"),
        ("ruff", "check --config pyproject.toml ../../tests/lambda ../../hosts/lambda/templates/layer"),
        ("mypy", "--strict"),
        ("mypy", "--strict ../../tests/lambda ../../hosts/lambda/templates/layer"),
        ("pytest", "--quiet -rfEs"),
        ("pytest", "--quiet -rfEs -p no:cacheprovider ../../tests/api"),
    ];
    lines.into_iter().map(command).chain([alert_tests(workspace)]).collect()
}

fn alert_tests(workspace: &Workspace) -> Result<Command> {
    let find = || command::is_installed("promtool").then_some(());
    debian::find_or_install("promtool", "prometheus", debian::install_servers, find)?;
    let mut test = Command::new("promtool");
    test.current_dir(workspace.root.join("packaging/monitoring")).args(["test", "rules", "alerts.test.yml"]);
    Ok(test)
}

fn schemathesis(workspace: &Workspace, label: String, program: PathBuf) -> Result<Job<'static>> {
    let mut run = Virtualenv::find_or_install(workspace, "schemathesis", &SCHEMATHESIS)?.command("schemathesis")?;
    // Use an empty directory, or Schemathesis would replay the cases saved by an earlier run.
    let directory = workspace.cleared("schemathesis")?;
    fs::create_dir_all(&directory)?;
    run.current_dir(directory).arg("--config-file").arg(workspace.root.join("tests/api/schemathesis.toml"));
    run.env("SCHEMATHESIS_HOOKS", workspace.root.join("tests/api/hooks.py"));
    run.args(["run", "--checks", "all", "--seed", "1"]);
    Ok(Job::new(label, move |runner| {
        let cluster = LocalCluster::start(&program, &["--log-mib", "16"])?;
        runner.run(run.arg(format!("http://{}/v1/openapi.json", cluster.address)))
    }))
}
