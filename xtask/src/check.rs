//! `cargo xtask check`: finds the mistakes that need no build, in formatting, in the JavaScript and
//! Python code, and in the files that must agree with the source.

mod error_codes;
mod guarantees;
mod markdown;
mod pages;
mod wit;

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::harness::{self, Job};
use crate::test_counts::TestCounts;
use crate::workspace::Workspace;
use crate::{clients, embedded, members, mutations, npm};

/// The number of tools that run at a time.
const LANES: usize = 3;

/// The npm projects whose script `lint` formats, lints and type-checks, each with its job's label.
const NPM_PROJECTS: [(&str, &str); 3] =
    [("check-js", "clients/js"), ("check-embedded", embedded::DIRECTORY), ("check-web", "tests/web")];

/// A function that returns a description of each mistake in the checkout at a path.
type SourceCheck = fn(&Path) -> Result<Vec<String>>;

const SOURCE_CHECKS: [(&str, SourceCheck); 5] = [
    ("check-error-codes", error_codes::undeclared),
    ("check-guarantees", guarantees::missing_tests),
    ("check-links", pages::broken_references),
    ("check-mutations", mutations::outdated),
    ("check-wit", wit::mismatches),
];

/// Runs all checks. A failing check does not stop the others.
pub fn run(workspace: &Workspace) -> Result<()> {
    let mut jobs = rust_jobs(workspace);
    jobs.push(python(workspace)?);
    for (label, directory) in NPM_PROJECTS {
        npm::install(workspace, directory)?;
        jobs.push(Job::of_commands(label, vec![npm::script(workspace, directory, "lint")]));
    }
    run_jobs(workspace, jobs)
}

/// Runs the checks that need only Rust.
pub fn run_on_rust(workspace: &Workspace) -> Result<()> {
    run_jobs(workspace, rust_jobs(workspace))
}

fn run_jobs(workspace: &Workspace, jobs: Vec<Job<'_>>) -> Result<()> {
    let none = || Command::new("none");
    harness::run_all(workspace, jobs, &none(), &[(); LANES].map(|()| none()), &mut TestCounts::default())
}

fn rust_jobs(workspace: &Workspace) -> Vec<Job<'_>> {
    let mut jobs = vec![rust_format(workspace), Job::new("check-test-targets", |_| members::check_targets(workspace))];
    for (label, check) in SOURCE_CHECKS {
        jobs.push(Job::new(label, move |_| require_none(&check(&workspace.root)?)));
    }
    jobs
}

fn require_none(mistakes: &[String]) -> Result<()> {
    ensure!(mistakes.is_empty(), "\n    {}", mistakes.join("\n    "));
    Ok(())
}

fn rust_format(workspace: &Workspace) -> Job<'static> {
    let (mut members, mut fuzz_targets) = (workspace.cargo(), workspace.cargo());
    members.args(["fmt", "--all", "--check"]);
    fuzz_targets.args(["fmt", "--check", "--manifest-path", "component/core/fuzz/Cargo.toml"]);
    Job::of_commands("check-rust", vec![members, fuzz_targets])
}

fn python(workspace: &Workspace) -> Result<Job<'static>> {
    let tools = clients::python_tools(workspace)?;
    let lines = [
        ("ruff", "format --check --config pyproject.toml --extend-exclude *.md ../.."),
        ("ruff", "check --config pyproject.toml ../.."),
        ("mypy", "--strict"),
        ("mypy", "--strict ../../tests/lambda ../../hosts/lambda/templates/layer"),
    ];
    let mut commands = Vec::new();
    for (tool, arguments) in lines {
        let mut command = tools.command(tool)?;
        command.current_dir(workspace.root.join("clients/python")).args(arguments.split(' '));
        commands.push(command);
    }
    Ok(Job::of_commands("check-python", commands))
}
