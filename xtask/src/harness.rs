//! Runs test jobs in parallel, since they spend much of their time waiting for a broker or a
//! timeout. Each command has a time limit, so one that hangs is reported and does not block the
//! others.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::{self, File};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::command;
use crate::test_counts::{FinishedJob, TestCounts};
use crate::workspace::Workspace;

/// Time limit for one command, after which it is assumed to hang.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(1_500);
/// The limit in a background job, which gets little CPU time while the other jobs run.
const BACKGROUND_COMMAND_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The subdirectory of `target` that keeps the output of each job.
const OUTPUT_DIRECTORY: &str = "test-output";

/// How much of a failed job's output the final error repeats.
const DETAIL_LINES: usize = 40;

/// The number of background jobs that run at a time.
const BACKGROUND_LANES: usize = 2;

/// The slowest jobs, in the order in which they start, so that none is left running alone at the
/// end.
const LONGEST: [&str; 16] = [
    "simulation-integration",
    "core-integration",
    "lints",
    "tests-mixed",
    "tests-keeper",
    "tests-conformance",
    "clients-python",
    "tests-stored",
    "tests-bucket",
    "clients-js",
    "tests-hosted",
    "clients-web",
    "clients-embedded",
    "clients-workers",
    "tests-spin",
    "native-keep",
];

type Work<'a> = Box<dyn FnOnce(&JobRunner<'_>) -> Result<()> + Send + 'a>;

/// A test binary or another suite of tests.
pub struct Job<'a> {
    label: String,
    work: Work<'a>,
    is_background: bool,
}

impl<'a> Job<'a> {
    pub fn new(label: impl Into<String>, work: impl FnOnce(&JobRunner<'_>) -> Result<()> + Send + 'a) -> Self {
        Self { label: label.into(), work: Box::new(work), is_background: false }
    }

    /// Returns a job that runs the commands in order, until one fails.
    pub fn of_commands(label: impl Into<String>, mut commands: Vec<Command>) -> Self {
        Self::new(label, move |runner| commands.iter_mut().try_for_each(|command| runner.run(command)))
    }

    /// Marks a CPU-bound job that needs no broker. Its commands must have a low priority, so that
    /// they use only the CPU time that the waiting jobs leave.
    pub fn in_background(self) -> Self {
        Self { is_background: true, ..self }
    }

    pub fn label(&self) -> &str {
        &self.label
    }

    fn rank(&self) -> usize {
        LONGEST.iter().position(|label| *label == self.label).unwrap_or(LONGEST.len())
    }
}

/// Runs the commands of one job.
pub struct JobRunner<'a> {
    environment: &'a [&'a Command],
    output: File,
    timeout: Duration,
}

impl JobRunner<'_> {
    /// Runs a command with the job's output file and environment variables. Variables that the
    /// command sets itself take precedence.
    pub fn run(&self, command: &mut Command) -> Result<()> {
        let mut own = Command::new(OsString::new());
        command::copy_environment(&mut own, command);
        for source in self.environment.iter().copied().chain([&own]) {
            command::copy_environment(command, source);
        }
        command.stdout(self.output.try_clone()?).stderr(self.output.try_clone()?);
        command::run_within(command, self.timeout)
    }
}

/// Runs jobs concurrently, and prints each job's output when it ends. Each element of `lanes` is a
/// worker that runs one job at a time. Background jobs have separate workers. The commands in
/// `common` and `lanes` only supply environment variables. The error lists the jobs that failed.
pub fn run_all(
    workspace: &Workspace,
    mut jobs: Vec<Job<'_>>,
    common: &Command,
    lanes: &[Command],
    counts: &mut TestCounts,
) -> Result<()> {
    fs::create_dir_all(workspace.target.join(OUTPUT_DIRECTORY))?;
    jobs.sort_by_cached_key(|job| (job.rank(), job.label.clone()));
    let total = jobs.len();
    let (background, waiting): (VecDeque<_>, VecDeque<_>) = jobs.into_iter().partition(|job| job.is_background);
    let (background, waiting) = (Mutex::new(background), Mutex::new(waiting));
    let pool = JobPool { workspace, counts: Mutex::new(counts), failures: Mutex::default() };
    thread::scope(|scope| {
        for lane in lanes {
            scope.spawn(|| pool.drain(&waiting, &[common, lane]));
        }
        for _ in 0..BACKGROUND_LANES {
            scope.spawn(|| pool.drain(&background, &[common]));
        }
    });
    let failures = lock(&pool.failures);
    ensure!(failures.is_empty(), "{} of {total} jobs failed:\n  {}", failures.len(), failures.join("\n  "));
    Ok(())
}

/// The state that all workers share.
struct JobPool<'a> {
    workspace: &'a Workspace,
    counts: Mutex<&'a mut TestCounts>,
    failures: Mutex<Vec<String>>,
}

impl JobPool<'_> {
    fn drain(&self, queue: &Mutex<VecDeque<Job<'_>>>, environment: &[&Command]) {
        loop {
            let Some(job) = lock(queue).pop_front() else { return };
            self.run(job, environment);
        }
    }

    fn run(&self, Job { label, work, is_background }: Job<'_>, environment: &[&Command]) {
        let path = self.workspace.target.join(OUTPUT_DIRECTORY).join(format!("{label}.txt"));
        println!("-- {label} started, writing its output to {}", self.workspace.display_path(&path));
        let timeout = if is_background { BACKGROUND_COMMAND_TIMEOUT } else { COMMAND_TIMEOUT };
        let started = Instant::now();
        let outcome = File::create(&path)
            .with_context(|| format!("cannot write {}", path.display()))
            .and_then(|output| work(&JobRunner { environment, output, timeout }));
        let time = started.elapsed();
        let printed = String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).into_owned();
        // The lock also keeps the outputs of two jobs apart.
        let mut counts = lock(&self.counts);
        counts.add_output(&printed);
        counts.jobs.push(FinishedJob { label: label.clone(), time, has_passed: outcome.is_ok() });
        print!("{printed}");
        println!("-- {label} {} in {:.1} s", if outcome.is_ok() { "finished" } else { "FAILED" }, time.as_secs_f64());
        if let Err(error) = outcome {
            lock(&self.failures).push(format!("{label}: {error:#}{}", failure_details(&printed)));
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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
            Job::of_commands("well", vec![shell(PASSES)]).in_background(),
            Job::of_commands("ill", vec![fails, shell(PASSES)]),
        ]);
        let error = outcome.expect_err("one fails").to_string();
        assert!(error.contains("1 of 2 jobs failed") && error.contains("ill: "), "{error}");
        assert!(error.contains("| the cause"), "{error}");
        assert_eq!((counts.passed, counts.failed), (4, 2));
        assert!(counts.jobs.iter().all(|job| job.has_passed == (job.label == "well")), "{counts:?}");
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
