//! Builds the Rust test binaries, and creates the commands that run them.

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
/// The name of the binary that holds a package's integration tests.
pub const INTEGRATION: &str = "integration";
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
    /// Runs a `cargo build` command that selects test targets, and returns their binaries.
    pub fn build(cargo_build: &mut Command) -> Result<Vec<Self>> {
        let messages = command::capture(cargo_build.args(["--message-format", "json-render-diagnostics"]))?;
        require_checks(&messages)?;
        let binaries: Vec<Self> = messages.lines().filter_map(Self::from_message).collect();
        ensure!(!binaries.is_empty(), "cargo built no test binaries");
        Ok(binaries)
    }

    /// Returns the name of the package's directory.
    pub fn package(&self) -> String {
        self.directory.file_name().unwrap_or_default().display().to_string()
    }

    fn is_cpu_bound(&self) -> bool {
        CPU_BOUND_PACKAGES.iter().any(|package| self.directory.ends_with(package))
    }

    /// Returns whether each top-level module needs a separate job. Some stop the job's broker, and
    /// all mostly wait.
    pub fn has_job_per_module(&self) -> bool {
        self.name == INTEGRATION && !self.is_cpu_bound()
    }

    /// Returns the names of the binary's tests.
    pub fn list(&self) -> Result<Vec<String>> {
        let listing = command::capture(self.command().args(["--list", "--format", "terse"]))?;
        Ok(listing.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }

    /// Returns the job that runs all tests of the binary.
    pub fn job<'a>(&self) -> Job<'a> {
        self.job_of(&self.name, &[])
    }

    /// Returns a job that runs exactly these tests, or all if none is given.
    pub fn job_of<'a>(&self, name: &str, tests: &[String]) -> Job<'a> {
        let mut command = self.command();
        command.arg("--exact").args(tests).args(NOT_TESTS.iter().flat_map(|name| ["--skip", name]));
        let label = format!("{}-{name}", self.package());
        match self.is_cpu_bound() {
            true => Job::of_commands(label, vec![command::low_priority(&command)]).in_background(),
            false => Job::of_commands(label, vec![command]),
        }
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
