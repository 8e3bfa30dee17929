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
use crate::tally::{LineCounter, Tally};
use crate::workspace::Workspace;

/// Time limit for one test binary, after which it is assumed to hang.
const PROGRAM_MAX: Duration = Duration::from_secs(1_500);
/// The slowest test binaries. They start first, so that none is left running alone at the end.
const LONGEST: [&str; 4] = ["conformance", "restart", "keeper", "keep"];
/// This test binary runs last, when the machine is nearly idle. Under the load of the conformance
/// suite, its broker can take longer to start than the test's retention.
const LAST: &str = "mixed";
/// CPU-bound test binaries that need no broker. They run separately, because they would make broker
/// tests miss their deadlines.
const COMPUTING: [&str; 2] = ["experiment", "simulation"];
/// libtest flag that also runs the tests that are ignored because they need an external service.
pub const WITH_SERVICES: &str = "--include-ignored";
/// libtest arguments that skip the ignored functions that are entry points rather than tests.
const NOT_TESTS: [&str; 5] = ["--exact", "--skip", "saves_until_it_is_killed", "--skip", "random::one_seed"];
/// The libraries that must be built with overflow checks and debug assertions (see `Cargo.toml`).
const CHECKED: [&str; 2] = ["dayfly_core", "dayfly_simulation"];

/// A test binary that cargo has built.
#[derive(Debug, PartialEq, Eq)]
pub struct TestProgram {
    /// The target's name, as in `cargo test --test NAME`.
    pub name: String,
    path: PathBuf,
    /// The directory of the binary's package, which is the working directory for its tests.
    folder: PathBuf,
}

impl TestProgram {
    /// Builds all test binaries with `cargo build --tests` and returns them in the order in which
    /// to run them.
    pub fn build_all(cargo_build: &mut Command) -> Result<Vec<Self>> {
        let messages = command::capture(cargo_build.args(["--tests", "--message-format", "json-render-diagnostics"]))?;
        require_checks(&messages)?;
        let mut programs: Vec<Self> = messages.lines().filter_map(Self::of_message).collect();
        ensure!(!programs.is_empty(), "cargo built no test binaries");
        let other = |program: &Self| LONGEST.len() + usize::from(program.name == LAST);
        let place = |program: &Self| LONGEST.iter().position(|name| *name == program.name).unwrap_or(other(program));
        programs.sort_by(|one, other| (place(one), &one.name).cmp(&(place(other), &other.name)));
        Ok(programs)
    }

    pub fn is_computing(&self) -> bool {
        COMPUTING.contains(&self.name.as_str())
    }

    /// Parses a line of cargo's JSON output, and returns the test binary that it describes, if any.
    fn of_message(line: &str) -> Option<Self> {
        let message: Value = serde_json::from_str(line).ok()?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let is_test = message["reason"] == "compiler-artifact" && message["profile"]["test"] == true;
        Some(Self {
            name: text(&message["target"]["name"]).filter(|_| is_test)?,
            path: text(&message["executable"])?.into(),
            folder: Path::new(message["manifest_path"].as_str()?).parent()?.to_owned(),
        })
    }

    /// Returns the name prefixed with the package directory, since two packages may have tests of
    /// the same name.
    fn label(&self) -> String {
        format!("{}-{}", self.folder.file_name().unwrap_or_default().display(), self.name)
    }

    /// Runs the binary with the environment variables of the given commands, and writes its output
    /// to a file.
    fn run(&self, environment: [&Command; 2], output: &Path) -> Result<()> {
        let file = File::create(output).with_context(|| format!("cannot write {}", output.display()))?;
        let mut command = Command::new(&self.path);
        command.arg(WITH_SERVICES).args(NOT_TESTS);
        environment.into_iter().for_each(|of| command::take_environment(&mut command, of));
        // Use the same working directory and `CARGO_MANIFEST_DIR` as `cargo test`.
        command.current_dir(&self.folder).env("CARGO_MANIFEST_DIR", &self.folder);
        command.stdout(file.try_clone()?).stderr(file);
        command::run_within(&mut command, PROGRAM_MAX)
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

/// Runs test binaries concurrently, one at a time per lane, and prints each binary's output when it
/// exits. `common` and `lanes` only supply environment variables. The error lists the binaries that
/// failed.
pub fn run_all(
    workspace: &Workspace,
    programs: Vec<TestProgram>,
    common: &Command,
    lanes: &[Command],
    tally: &mut Tally,
) -> Result<()> {
    let folder = workspace.target.join("test-output");
    fs::create_dir_all(&folder)?;
    let total = programs.len();
    let waiting = Mutex::new(VecDeque::from(programs));
    let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
    let sums = Mutex::new((LineCounter::default(), Vec::new()));
    thread::scope(|scope| {
        for lane in lanes {
            scope.spawn(|| {
                while let Some(program) = next() {
                    let label = program.label();
                    let output = folder.join(format!("{label}.txt"));
                    println!("-- {label} started, writing its output to {}", workspace.shown(&output));
                    let begun = Instant::now();
                    let outcome = program.run([common, lane], &output);
                    let printed = fs::read(&output).unwrap_or_default();
                    let mut sums = sums.lock().unwrap_or_else(PoisonError::into_inner);
                    sums.0.add(&printed);
                    print!("{}", String::from_utf8_lossy(&printed));
                    println!("-- {label} finished in {:.1} s", begun.elapsed().as_secs_f64());
                    if let Err(error) = outcome {
                        sums.1.push(format!("{label}: {error:#}"));
                    }
                }
            });
        }
    });
    let (counter, failed) = sums.into_inner().unwrap_or_else(PoisonError::into_inner);
    *tally += counter.tally;
    if !failed.is_empty() {
        bail!("{} of {total} test programs failed:\n  {}", failed.len(), failed.join("\n  "));
    }
    ensure!(counter.tally.passed > 0, "no test ran");
    Ok(())
}

#[cfg(test)]
mod tests {
    use dayfly_test_support::ScratchPath;

    use super::*;

    #[test]
    fn of_cargos_messages_those_tell_of_tests_that_have_a_program() {
        let message = |reason: &str, test: bool, executable: &str| {
            format!(
                r#"{{"reason":"{reason}","manifest_path":"/w/hosts/native/Cargo.toml","target":{{"kind":["test"],"name":"node"}},"profile":{{"test":{test}}},"executable":{executable}}}"#
            )
        };
        let program = TestProgram { name: "node".into(), path: "/t/node-1".into(), folder: "/w/hosts/native".into() };
        assert_eq!(TestProgram::of_message(&message("compiler-artifact", true, r#""/t/node-1""#)), Some(program));
        for other in [
            message("compiler-artifact", false, r#""/t/node-1""#),
            message("compiler-artifact", true, "null"),
            message("build-script-executed", true, r#""/t/node-1""#),
            "no JSON".to_owned(),
        ] {
            assert_eq!(TestProgram::of_message(&other), None, "{other}");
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
    fn a_program_that_fails_is_named_and_the_others_are_counted() {
        let folder = ScratchPath::new("harness");
        let program = |name: &str, script: &str| {
            let path = folder.join(name);
            fs::write(&path, format!("#!/bin/sh\n{script}\n")).expect("write the script");
            let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
            fs::set_permissions(&path, executable).expect("make the script executable");
            TestProgram { name: name.to_owned(), path, folder: folder.to_path_buf() }
        };
        fs::create_dir_all(&folder).expect("create the directory");
        let programs = vec![
            program("well", "echo \"test result: ok. $COUNT passed; 0 failed; 0 ignored\""),
            program("ill", "echo 'test result: FAILED. 1 passed; 2 failed; 0 ignored'; exit 101"),
        ];
        let workspace = Workspace { root: folder.to_path_buf(), target: folder.to_path_buf() };
        let mut common = Command::new("none");
        common.env("COUNT", "3");
        let lanes = [(); 2].map(|()| Command::new("none"));
        let mut tally = Tally::default();
        let error = run_all(&workspace, programs, &common, &lanes, &mut tally).expect_err("one fails");
        assert!(error.to_string().contains("1 of 2 test programs failed") && error.to_string().contains("-ill: "));
        assert_eq!(tally, Tally { passed: 4, failed: 2, ignored: 0 });
    }
}
