//! Runs test binaries in parallel, since they spend most of their time waiting for a broker or a
//! timeout. Each has a time limit, so a binary that hangs is reported and does not block the
//! others.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::command;
use crate::test_counts::{LineCounter, TestCounts};
use crate::workspace::Workspace;

/// Time limit for one test binary, after which it is assumed to hang.
const BINARY_TIMEOUT: Duration = Duration::from_secs(1_500);
/// The slowest test binaries. They start first, so that none is left running alone at the end.
const LONGEST: [&str; 4] = ["conformance", "restart", "keeper", "keep"];
/// The test binary that runs last, when the machine is nearly idle. Its replicas give up on a
/// silent peer after a short time, and under the load of the conformance suite a broker can take
/// longer than that to start.
const LAST: &str = "mixed";
/// CPU-bound test binaries that need no broker. They run separately, because they would make broker
/// tests miss their deadlines.
const CPU_BOUND: [&str; 2] = ["experiment", "simulation"];
/// libtest flag that also runs the tests that are ignored because they need an external service.
pub const WITH_SERVICES: &str = "--include-ignored";
/// libtest arguments that skip the ignored functions that are entry points rather than tests.
const NOT_TESTS: [&str; 5] = ["--exact", "--skip", "saves_until_it_is_killed", "--skip", "random::one_seed"];
/// The libraries that must be built with overflow checks and debug assertions (see `Cargo.toml`).
const CHECKED: [&str; 2] = ["dayfly_core", "dayfly_simulation"];

/// A test binary that cargo has built.
#[derive(Debug, PartialEq, Eq)]
pub struct TestBinary {
    /// The target's name, as in `cargo test --test NAME`.
    pub name: String,
    path: PathBuf,
    /// The directory of the binary's package, which is the working directory for its tests.
    directory: PathBuf,
}

impl TestBinary {
    /// Builds all test binaries with `cargo build --tests` and returns them in the order in which
    /// to run them.
    pub fn build_all(cargo_build: &mut Command) -> Result<Vec<Self>> {
        let messages = command::capture(cargo_build.args(["--tests", "--message-format", "json-render-diagnostics"]))?;
        require_checks(&messages)?;
        let mut programs: Vec<Self> = messages.lines().filter_map(Self::from_message).collect();
        ensure!(!programs.is_empty(), "cargo built no test binaries");
        let other = |program: &Self| LONGEST.len() + usize::from(program.name == LAST);
        let rank = |program: &Self| LONGEST.iter().position(|name| *name == program.name).unwrap_or(other(program));
        programs.sort_by(|one, other| (rank(one), &one.name).cmp(&(rank(other), &other.name)));
        Ok(programs)
    }

    pub fn is_cpu_bound(&self) -> bool {
        CPU_BOUND.contains(&self.name.as_str())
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

    /// Returns the name prefixed with the package directory, since two packages may have tests of
    /// the same name.
    fn label(&self) -> String {
        format!("{}-{}", self.directory.file_name().unwrap_or_default().display(), self.name)
    }

    /// Runs the binary with the environment variables of the given commands, and writes its output
    /// to a file.
    fn run(&self, environment: [&Command; 2], output: &Path) -> Result<()> {
        let file = File::create(output).with_context(|| format!("cannot write {}", output.display()))?;
        let mut command = Command::new(&self.path);
        command.arg(WITH_SERVICES).args(NOT_TESTS);
        environment.into_iter().for_each(|source| command::copy_environment(&mut command, source));
        // Use the same working directory and `CARGO_MANIFEST_DIR` as `cargo test`.
        command.current_dir(&self.directory).env("CARGO_MANIFEST_DIR", &self.directory);
        command.stdout(file.try_clone()?).stderr(file);
        command::run_within(&mut command, BINARY_TIMEOUT)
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

/// Runs test binaries concurrently, and prints each binary's output when it exits. Each element of
/// `lanes` is a worker that runs one binary at a time. The commands in `common` and `lanes` only
/// supply environment variables. The error lists the binaries that failed.
pub fn run_all(
    workspace: &Workspace,
    programs: Vec<TestBinary>,
    common: &Command,
    lanes: &[Command],
    counts: &mut TestCounts,
) -> Result<()> {
    let directory = workspace.target.join("test-output");
    fs::create_dir_all(&directory)?;
    let total = programs.len();
    let waiting = Mutex::new(VecDeque::from(programs));
    let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
    let totals = Mutex::new((LineCounter::default(), Vec::new()));
    thread::scope(|scope| {
        for lane in lanes {
            scope.spawn(|| {
                while let Some(program) = next() {
                    let label = program.label();
                    let output = directory.join(format!("{label}.txt"));
                    println!("-- {label} started, writing its output to {}", workspace.display_path(&output));
                    let started = Instant::now();
                    let outcome = program.run([common, lane], &output);
                    let printed = fs::read(&output).unwrap_or_default();
                    let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
                    totals.0.add(&printed);
                    print!("{}", String::from_utf8_lossy(&printed));
                    println!("-- {label} finished in {:.1} s", started.elapsed().as_secs_f64());
                    if let Err(error) = outcome {
                        totals.1.push(format!("{label}: {error:#}"));
                    }
                }
            });
        }
    });
    let (counter, failed) = totals.into_inner().unwrap_or_else(PoisonError::into_inner);
    let passed = counter.counts.passed;
    *counts += counter.counts;
    if !failed.is_empty() {
        bail!("{} of {total} test programs failed:\n  {}", failed.len(), failed.join("\n  "));
    }
    ensure!(passed > 0, "no test ran");
    Ok(())
}

#[cfg(test)]
mod tests {
    use dayfly_test_support::ScratchPath;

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

    #[test]
    fn failed_binary_is_reported_and_all_tests_are_counted() {
        let directory = ScratchPath::new("harness");
        let program = |name: &str, script: &str| {
            let path = directory.join(name);
            fs::write(&path, format!("#!/bin/sh\n{script}\n")).expect("write the script");
            let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
            fs::set_permissions(&path, executable).expect("make the script executable");
            TestBinary { name: name.to_owned(), path, directory: directory.to_path_buf() }
        };
        fs::create_dir_all(&directory).expect("create the directory");
        let programs = vec![
            program("well", "echo \"test result: ok. $COUNT passed; 0 failed; 0 ignored\""),
            program("ill", "echo 'test result: FAILED. 1 passed; 2 failed; 0 ignored'; exit 101"),
        ];
        let workspace = Workspace { root: directory.to_path_buf(), target: directory.to_path_buf() };
        let mut common = Command::new("none");
        common.env("COUNT", "3");
        let lanes = [(); 2].map(|()| Command::new("none"));
        let mut counts = TestCounts::default();
        let error = run_all(&workspace, programs, &common, &lanes, &mut counts).expect_err("one fails");
        assert!(error.to_string().contains("1 of 2 test programs failed") && error.to_string().contains("-ill: "));
        assert_eq!(counts, TestCounts { passed: 4, failed: 2, skipped: Vec::new() });
    }
}
