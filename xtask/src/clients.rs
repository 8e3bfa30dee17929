//! The test suites that are not written in Rust. They cover the client libraries, the web console,
//! the examples and the OpenAPI spec.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::harness::Job;
use crate::local::LocalCluster;
use crate::pypi::Virtualenv;
use crate::workspace::Workspace;
use crate::{command, debian, embedded, npm};

/// Hypothesis is pinned because its version determines which test cases a seed generates.
const HYPOTHESIS: &str = "hypothesis==6.179.0";
const SCHEMATHESIS: [&str; 2] = ["schemathesis==4.32.5", HYPOTHESIS];
const PYTHON_TOOLS: [&str; 26] = [
    "auditwheel==6.8.2",
    "botocore==1.45.14",
    "django==5.2.20",
    "django-ratelimit==4.1.0",
    "django-stubs==6.1.4",
    "djangorestframework==3.18.4",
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
    "types-PyYAML==6.0.12.20261230",
];

/// Environment variable that restricts the npm scripts to the test files whose name contains it.
const FILE_VARIABLE: &str = "DAYFLY_TEST_FILE";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ClientSuite {
    /// clients/js
    Js,
    /// hosts/node: the npm package with an embedded replica
    Embedded,
    /// hosts/node on Deno and Bun
    Runtimes,
    /// hosts/node/workers, in Cloudflare's runtime
    Workers,
    /// hosts/node/test/workers/memory.js: full stores in one isolate
    Memory,
    /// examples/workers, in Cloudflare's Vitest integration
    Vitest,
    /// clients/python
    Python,
    /// tests/api: the client commands behind a gateway
    Gateway,
    /// packaging/monitoring: the Prometheus alerts
    Alerts,
    /// tests/web: the web console and the examples, in Chromium
    Web,
    /// tests/web/only-node.js: Next.js, the web console and a Worker, from the tarballs alone
    OnlyNode,
    /// tests/web/lobby-outage.js: an example under load, through an outage of a three-node broker
    Outage,
    /// Requests that are generated from /v1/openapi.json
    Schemathesis,
}

impl ClientSuite {
    pub fn label(self) -> String {
        format!("clients-{self:?}").to_lowercase()
    }

    /// Installs the suite's tools, and returns the job that runs it against `program`, once for
    /// each filter. The caller builds the packages that it needs.
    pub fn job(self, workspace: &Workspace, program: &Path, filters: &[&str]) -> Result<Job<'static>> {
        if self == Self::Schemathesis {
            return schemathesis(workspace, self.label(), program.to_owned());
        }
        let mut commands = Vec::new();
        for filter in filters {
            for mut command in self.commands(workspace, filter)? {
                command.env("DAYFLY", program).env(FILE_VARIABLE, filter);
                commands.push(command);
            }
        }
        Ok(Job::of_commands(self.label(), commands))
    }

    fn commands(self, workspace: &Workspace, filter: &str) -> Result<Vec<Command>> {
        let command = match self {
            Self::Js => npm_script(workspace, "clients/js", "test")?,
            Self::Embedded => embedded_tests(workspace)?,
            Self::Runtimes => runtime_tests(workspace)?,
            Self::Workers => npm::script(workspace, embedded::DIRECTORY, "test:workers"),
            Self::Memory => npm::script(workspace, embedded::DIRECTORY, "test:memory"),
            Self::Vitest => vitest_tests(workspace)?,
            Self::Python => pytest(workspace, &["-k", filter])?,
            Self::Gateway => pytest(workspace, &["-k", filter, "-p", "no:cacheprovider", "../../tests/api"])?,
            Self::Alerts => alert_tests(workspace)?,
            Self::Web => require_nginx().and_then(|()| npm_script(workspace, "tests/web", "test"))?,
            Self::OnlyNode => npm_script(workspace, "tests/web", "test:only-node")?,
            Self::Outage => npm_script(workspace, "tests/web", "test:outage")?,
            Self::Schemathesis => return Ok(Vec::new()),
        };
        Ok(vec![command])
    }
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

/// Installs nginx without starting its service, and openssl for its test certificate.
fn require_nginx() -> Result<()> {
    debian::require(&[("openssl", "openssl")])?;
    let find = || (command::is_installed("nginx") || fs::metadata("/usr/sbin/nginx").is_ok()).then_some(());
    debian::find_or_install("nginx", "nginx", debian::install_servers, find)
}

fn npm_script(workspace: &Workspace, directory: &str, script: &str) -> Result<Command> {
    debian::require(&[("chromium", "chromium")])?;
    npm::install(workspace, directory)?;
    let mut test = npm::script(workspace, directory, script);
    test.env("DAYFLY_TEST_CHROMIUM", command::find("chromium").context("chromium is not on the PATH")?);
    test.env("DAYFLY_TEST_PYTHON", python_tools(workspace)?.path("python"));
    Ok(test)
}

fn embedded_tests(workspace: &Workspace) -> Result<Command> {
    debian::require(&[("openssl", "openssl")])?;
    debian::require_server("redis-server", "redis-server")?;
    Ok(npm::script(workspace, embedded::DIRECTORY, "test"))
}

fn vitest_tests(workspace: &Workspace) -> Result<Command> {
    npm::install(workspace, &format!("{}/test/vitest", embedded::DIRECTORY))?;
    let mut node = Command::new("node");
    node.current_dir(workspace.root.join(embedded::DIRECTORY));
    node.args(["--test", "--test-reporter=spec", "--test-timeout=600000", "test/vitest/example.test.js"]);
    Ok(node)
}

fn runtime_tests(workspace: &Workspace) -> Result<Command> {
    let directory = format!("{}/test/runtimes", embedded::DIRECTORY);
    npm::install(workspace, &directory)?;
    Ok(npm::script(workspace, &directory, "test"))
}

fn pytest(workspace: &Workspace, arguments: &[&str]) -> Result<Command> {
    let mut pytest = python_tools(workspace)?.command("pytest")?;
    pytest.current_dir(workspace.root.join("clients/python")).args(["--quiet", "-rfEs"]).args(arguments);
    Ok(pytest)
}

fn alert_tests(workspace: &Workspace) -> Result<Command> {
    debian::require_server("promtool", "prometheus")?;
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
        let cluster = LocalCluster::start(&program, &["--broker-log-mib", "16"])?;
        runner.run(run.arg(format!("http://{}/v1/openapi.json", cluster.address)))
    }))
}
