//! Runs test jobs in parallel, since they spend much of their time waiting for a broker or a
//! timeout. Each command has a time limit, so one that hangs is reported and does not block the
//! others.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::{self, File};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::command;
use crate::test_counts::TestCounts;
use crate::workspace::Workspace;

/// Time limit for one command, after which it is assumed to hang.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(1_500);

/// How much of a failed job's output the final error repeats.
const DETAIL_LINES: usize = 40;

/// The slowest jobs, in the order in which they start. They come first, so that none is left
/// running alone at the end. `tests-mixed` runs beside jobs that mostly wait, because its replicas
/// give up on a silent peer sooner than a busy machine can restart a broker. `tests-rabbitmq` and
/// `tests-hosted` are far apart, because one would wait for the other's three-node broker.
const LONGEST: [&str; 15] = [
    "simulation-simulation",
    "tests-mixed",
    "tests-keeper",
    "native-keep",
    "tests-hosted",
    "tests-restart",
    "tests-conformance",
    "engine-amqp",
    "clients-schemathesis",
    "tests-upgrade",
    "tests-lambda",
    "tests-stored",
    "tests-deployments",
    "tests-spin",
    "tests-rabbitmq",
];

type Work<'a> = Box<dyn FnOnce(&JobRunner<'_>) -> Result<()> + Send + 'a>;

/// A test binary or another suite of tests.
pub struct Job<'a> {
    label: String,
    work: Work<'a>,
}

impl<'a> Job<'a> {
    pub fn new(label: impl Into<String>, work: impl FnOnce(&JobRunner<'_>) -> Result<()> + Send + 'a) -> Self {
        Self { label: label.into(), work: Box::new(work) }
    }

    /// Returns a job that runs the commands in order, until one fails.
    pub fn of_commands(label: impl Into<String>, mut commands: Vec<Command>) -> Self {
        Self::new(label, move |runner| commands.iter_mut().try_for_each(|command| runner.run(command)))
    }

    fn rank(&self) -> usize {
        LONGEST.iter().position(|label| *label == self.label).unwrap_or(LONGEST.len())
    }
}

/// Runs the commands of one job.
pub struct JobRunner<'a> {
    environment: [&'a Command; 2],
    output: File,
}

impl JobRunner<'_> {
    /// Runs a command with the job's output file and environment variables. Variables that the
    /// command sets itself take precedence.
    pub fn run(&self, command: &mut Command) -> Result<()> {
        let mut own = Command::new(OsString::new());
        command::copy_environment(&mut own, command);
        for source in self.environment.into_iter().chain([&own]) {
            command::copy_environment(command, source);
        }
        command.stdout(self.output.try_clone()?).stderr(self.output.try_clone()?);
        command::run_within(command, COMMAND_TIMEOUT)
    }
}

/// Runs jobs concurrently, and prints each job's output when it ends. Each element of `lanes` is a
/// worker that runs one job at a time. The commands in `common` and `lanes` only supply environment
/// variables. The error lists the jobs that failed.
pub fn run_all(
    workspace: &Workspace,
    mut jobs: Vec<Job<'_>>,
    common: &Command,
    lanes: &[Command],
    counts: &mut TestCounts,
) -> Result<()> {
    let directory = workspace.target.join("test-output");
    fs::create_dir_all(&directory)?;
    jobs.sort_by_cached_key(|job| (job.rank(), job.label.clone()));
    let total = jobs.len();
    let waiting = Mutex::new(VecDeque::from(jobs));
    let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
    let totals = Mutex::new((counts, Vec::new()));
    thread::scope(|scope| {
        for lane in lanes {
            scope.spawn(|| {
                while let Some(Job { label, work }) = next() {
                    let path = directory.join(format!("{label}.txt"));
                    println!("-- {label} started, writing its output to {}", workspace.display_path(&path));
                    let started = Instant::now();
                    let outcome = File::create(&path)
                        .with_context(|| format!("cannot write {}", path.display()))
                        .and_then(|output| work(&JobRunner { environment: [common, lane], output }));
                    let printed = String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).into_owned();
                    let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
                    totals.0.add_output(&printed);
                    print!("{printed}");
                    let status = if outcome.is_ok() { "finished" } else { "FAILED" };
                    println!("-- {label} {status} in {:.1} s", started.elapsed().as_secs_f64());
                    if let Err(error) = outcome {
                        totals.1.push(format!("{label}: {error:#}{}", failure_details(&printed)));
                    }
                }
            });
        }
    });
    let (_, failed) = totals.into_inner().unwrap_or_else(PoisonError::into_inner);
    ensure!(failed.is_empty(), "{} of {total} jobs failed:\n  {}", failed.len(), failed.join("\n  "));
    Ok(())
}

/// Returns libtest's report of the failed tests, or else the end of the output. It is repeated at
/// the end of a run, because CI may keep only that part of the log.
fn failure_details(output: &str) -> String {
    let lines: Vec<&str> = output.lines().filter(|line| !line.trim().is_empty()).collect();
    let start = lines.iter().position(|line| *line == "failures:").unwrap_or(lines.len().saturating_sub(DETAIL_LINES));
    lines[start..].iter().take(DETAIL_LINES).fold(String::new(), |text, line| text + &format!("\n    | {line:.500}"))
}

#[cfg(test)]
mod tests {
    use dayfly_test_support::ScratchPath;

    use super::*;

    fn shell(script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]);
        shell
    }

    fn run(jobs: Vec<Job<'_>>) -> (Result<()>, TestCounts) {
        let directory = ScratchPath::new("harness");
        let workspace = Workspace { root: directory.to_path_buf(), target: directory.to_path_buf() };
        let mut common = Command::new("none");
        common.env("COUNT", "3");
        let mut counts = TestCounts::default();
        (run_all(&workspace, jobs, &common, &[(); 2].map(|()| Command::new("none")), &mut counts), counts)
    }

    const PASSES: &str = "echo \"test result: ok. $COUNT passed; 0 failed; 0 ignored\"";

    #[test]
    fn failed_job_is_reported_and_all_tests_are_counted() {
        let fails = shell(
            "echo failures:; echo the cause; echo 'test result: FAILED. 1 passed; 2 failed; 0 ignored'; exit 101",
        );
        let (outcome, counts) = run(vec![
            Job::of_commands("well", vec![shell(PASSES)]),
            Job::of_commands("ill", vec![fails, shell(PASSES)]),
        ]);
        let error = outcome.expect_err("one fails").to_string();
        assert!(error.contains("1 of 2 jobs failed") && error.contains("ill: "), "{error}");
        assert!(error.contains("| the cause"), "{error}");
        assert_eq!(counts, TestCounts { passed: 4, failed: 2, skipped: Vec::new() });
    }

    #[test]
    fn variables_of_a_command_take_precedence() {
        let mut own = shell(PASSES);
        own.env("COUNT", "10");
        let (outcome, counts) = run(vec![Job::of_commands("both", vec![own, shell(PASSES)])]);
        outcome.expect("both commands pass");
        assert_eq!(counts.passed, 13);
    }
}
