//! Builds the Rust test binaries, and creates the commands that run them.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::command;
use crate::harness::Job;

/// The directories of the packages whose tests are CPU-bound and need no broker.
const CPU_BOUND_PACKAGES: [&str; 8] = [
    "component/core",
    "component/crypto",
    "crates/amqp",
    "crates/bucket-log",
    "crates/common",
    "crates/experiments",
    "tests/model",
    "tests/simulation",
];
/// The end of the name of the binary that holds a package's integration tests. The name starts with
/// the package's directory, so that `--workspace --test NAME` builds only that binary.
pub const INTEGRATION: &str = "-integration";
/// libtest flag that also runs the tests that are ignored because they need an external service.
pub const WITH_SERVICES: &str = "--include-ignored";
/// The ignored functions that are entry points or measurements rather than tests.
const NOT_TESTS: [&str; 4] = [
    "checkpoints::saves_until_it_is_killed",
    "random::one_seed",
    "structures::blocks::tests::choice_of_block_size",
    "structures::sketch::tests::measure_time_and_success_rate",
];
/// The libraries that must be built with overflow checks and debug assertions (see `Cargo.toml`).
const CHECKED: [&str; 2] = ["dayfly_core", "dayfly_simulation"];

/// A test binary that cargo has built.
#[derive(Debug, PartialEq, Eq)]
pub struct TestBinary {
    /// The target's name, as in `cargo test --test NAME`.
    name: String,
    path: PathBuf,
    /// The directory of the binary's package, which is the working directory for its tests.
    directory: PathBuf,
}

impl TestBinary {
    /// Runs a cargo command that builds the simulation and test targets, and returns the binaries.
    pub fn build(cargo: &mut Command) -> Result<Vec<Self>> {
        let messages = cargo_messages(cargo)?;
        require_checks(&messages)?;
        let binaries: Vec<Self> = messages.lines().filter_map(Self::from_message).collect();
        ensure!(!binaries.is_empty(), "cargo built no test binaries");
        Ok(binaries)
    }

    /// Like [`Self::build`], for targets that may not depend on the simulation.
    pub fn build_some(cargo: &mut Command) -> Result<Vec<Self>> {
        Ok(cargo_messages(cargo)?.lines().filter_map(Self::from_message).collect())
    }

    /// Returns the name of the package's directory.
    pub fn package(&self) -> String {
        package_name(&self.directory)
    }

    pub fn has_job_per_module(&self) -> bool {
        has_job_per_module(&self.directory, &self.name)
    }

    /// Returns the label of the job that runs the whole binary.
    pub fn label(&self) -> String {
        job_label(&self.directory, &self.name)
    }

    /// Returns the names of the binary's tests.
    pub fn list(&self) -> Result<Vec<String>> {
        let listing = command::capture(self.command().args(["--list", "--format", "terse"]))?;
        Ok(listing.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }

    /// Returns the job that runs the tests whose name contains a filter.
    pub fn job<'a>(&self, filters: &[&str]) -> Job<'a> {
        // A custom harness accepts only one filter.
        let commands = filters.iter().map(|filter| self.command_with(&[filter]));
        match is_cpu_bound(&self.directory) {
            true => {
                Job::of_commands(self.label(), commands.map(|it| command::low_priority(&it)).collect()).in_background()
            }
            false => Job::of_commands(self.label(), commands.collect()),
        }
    }

    /// Returns the job that runs exactly these tests of one module.
    pub fn module_job<'a>(&self, label: String, tests: &[String]) -> Job<'a> {
        let mut command = self.command_with(tests);
        command.arg("--exact");
        Job::of_commands(label, vec![command])
    }

    fn command_with(&self, filters: &[impl AsRef<OsStr>]) -> Command {
        let mut command = self.command();
        command.args(filters).args(NOT_TESTS.iter().flat_map(|name| ["--skip", name]));
        command
    }

    /// Returns the command that runs the tests, including those that need a service.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        // Use the same working directory and `CARGO_MANIFEST_DIR` as `cargo test`.
        command.current_dir(&self.directory).env("CARGO_MANIFEST_DIR", &self.directory);
        command.arg(WITH_SERVICES);
        command
    }

    /// Parses a line of cargo's JSON output, and returns the test binary that it describes, if any.
    fn from_message(line: &str) -> Option<Self> {
        let message: Value = serde_json::from_str(line).ok()?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let is_test = message["reason"] == "compiler-artifact" && message["profile"]["test"] == true;
        Some(Self {
            name: text(&message["target"]["name"]).filter(|_| is_test)?,
            path: text(&message["executable"])?.into(),
            directory: Path::new(message["manifest_path"].as_str()?).parent()?.to_owned(),
        })
    }
}

/// Returns whether each top-level module of a test target needs a separate job. Some stop the job's
/// broker, and all mostly wait.
pub fn has_job_per_module(package: &Path, target: &str) -> bool {
    target.ends_with(INTEGRATION) && !is_cpu_bound(package)
}

/// Returns the label of the job for a test target, or for one of its modules.
pub fn job_label(package: &Path, name: &str) -> String {
    match name.ends_with(INTEGRATION) {
        true => name.to_owned(),
        false => format!("{}-{name}", package_name(package)),
    }
}

fn cargo_messages(cargo: &mut Command) -> Result<String> {
    command::capture(cargo.args(["--message-format", "json-render-diagnostics"]))
}

fn package_name(package: &Path) -> String {
    package.file_name().unwrap_or_default().display().to_string()
}

fn is_cpu_bound(package: &Path) -> bool {
    CPU_BOUND_PACKAGES.iter().any(|directory| package.ends_with(directory))
}

/// Fails unless cargo's JSON messages show that the simulation was built with its runtime checks.
fn require_checks(messages: &str) -> Result<()> {
    let messages: Vec<Value> = messages.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    for name in CHECKED {
        let is_artifact =
            |message: &&Value| message["reason"] == "compiler-artifact" && message["target"]["name"] == name;
        let profiles: Vec<&Value> = messages.iter().filter(is_artifact).map(|message| &message["profile"]).collect();
        let is_checked = |profile: &&Value| profile["overflow_checks"] == true && profile["debug_assertions"] == true;
        ensure!(
            !profiles.is_empty() && profiles.iter().all(is_checked),
            "{name} was not built with overflow checks and debug assertions: enable them in Cargo.toml"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_binaries_are_parsed_from_cargo_messages() {
        let message = |reason: &str, test: bool, executable: &str| {
            format!(
                r#"{{"reason":"{reason}","manifest_path":"/w/hosts/native/Cargo.toml","target":{{"kind":["test"],"name":"node"}},"profile":{{"test":{test}}},"executable":{executable}}}"#
            )
        };
        let program = TestBinary { name: "node".into(), path: "/t/node-1".into(), directory: "/w/hosts/native".into() };
        assert_eq!(TestBinary::from_message(&message("compiler-artifact", true, r#""/t/node-1""#)), Some(program));
        for other in [
            message("compiler-artifact", false, r#""/t/node-1""#),
            message("compiler-artifact", true, "null"),
            message("build-script-executed", true, r#""/t/node-1""#),
            "no JSON".to_owned(),
        ] {
            assert_eq!(TestBinary::from_message(&other), None, "{other}");
        }
    }

    #[test]
    fn a_simulation_without_runtime_checks_is_rejected() {
        let messages = |overflow_checks: bool| {
            let profile = serde_json::json!({ "overflow_checks": overflow_checks, "debug_assertions": true });
            let message =
                |name| format!(r#"{{"reason":"compiler-artifact","target":{{"name":"{name}"}},"profile":{profile}}}"#);
            CHECKED.map(message).join("\n")
        };
        assert!(require_checks(&messages(true)).is_ok());
        assert!(require_checks(&messages(false)).is_err());
        assert!(require_checks("").is_err());
    }
}
