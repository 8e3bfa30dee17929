//! Times the steps of the suite, and prints its totals.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::test_counts::{SLOW_JOB, TestCounts};

#[derive(Default)]
pub(super) struct Steps {
    pub(super) counts: TestCounts,
    /// The name and duration of each finished step.
    finished: Vec<(&'static str, Duration)>,
}

impl Steps {
    /// Runs one step, printing a heading before it and its result and duration after it.
    pub(super) fn run<T>(&mut self, name: &'static str, step: impl FnOnce(&mut TestCounts) -> Result<T>) -> Result<T> {
        println!("\n== {name}");
        let started = Instant::now();
        let outcome = step(&mut self.counts);
        let time = started.elapsed();
        let status = if outcome.is_ok() { "done" } else { "FAILED" };
        println!("== {name}: {status} in {:.1} s", time.as_secs_f64());
        self.finished.push((name, time));
        outcome.map_err(|error| error.context(format!("the step \"{name}\" failed")))
    }

    /// Prints the times, the slow jobs, the skipped tests, any error and the totals.
    pub(super) fn report(self, outcome: Result<()>) -> ExitCode {
        let TestCounts { passed, mut failed, ref skipped, .. } = self.counts;
        let slow_jobs = self.counts.slow_jobs();
        println!("\n== times");
        for (name, time) in &self.finished {
            println!("{:>8.1} s  {name}", time.as_secs_f64());
        }
        if !slow_jobs.is_empty() {
            println!("\n== jobs over {} s", SLOW_JOB.as_secs());
        }
        for job in slow_jobs {
            println!("{:>8.1} s  {}", job.time.as_secs_f64(), job.label);
        }
        if !skipped.is_empty() {
            println!("\n== skipped\n{}", skipped.join("\n"));
        }
        let mut code = ExitCode::SUCCESS;
        if let Err(error) = outcome {
            println!("\nxtask: {error:#}");
            // Count a failure without a failed test (a lint, compile error or crash), so that the
            // summary line does not report zero failures.
            failed = failed.max(1);
            code = ExitCode::FAILURE;
        }
        // The summary line uses the conventional "skipped" for what libtest calls "ignored".
        println!("\n{passed} passed, {failed} failed, {} skipped", skipped.len());
        code
    }
}
