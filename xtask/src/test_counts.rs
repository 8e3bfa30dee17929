//! Counts passed, failed and skipped tests in the output of libtest, pytest and Node.js.

use std::cmp::Reverse;
use std::time::Duration;

/// A job that takes longer is named in the report, so that the suite does not grow unnoticed.
pub const SLOW_JOB: Duration = Duration::from_secs(90);

/// Test counts, summed over the test binaries of a run.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct TestCounts {
    pub passed: u64,
    pub failed: u64,
    /// The skipped tests, each as `NAME: REASON`.
    pub skipped: Vec<String>,
    pub jobs: Vec<FinishedJob>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinishedJob {
    pub label: String,
    pub time: Duration,
    pub has_passed: bool,
}

impl TestCounts {
    /// Adds the counts and the skipped tests in the output of a job.
    pub fn add_output(&mut self, output: &str) {
        for line in output.lines() {
            self.add_libtest_line(line);
            self.add_pytest_line(line);
            self.add_node_line(line);
        }
    }

    fn add_libtest_line(&mut self, line: &str) {
        if let Some(counts) = line.strip_prefix("test result: ") {
            self.passed += number_before(counts, " passed");
            self.failed += number_before(counts, " failed");
        } else if let Some((name, reason)) = line.strip_prefix("test ").and_then(|it| it.split_once(" ... ignored")) {
            // libtest puts a comma before the reason, and libtest-mimic puts it in parentheses.
            let reason = reason.trim_start_matches(',').trim();
            let reason = reason.strip_prefix('(').and_then(|it| it.strip_suffix(')')).unwrap_or(reason);
            self.skip(name.trim(), if reason.is_empty() { "no reason given" } else { reason });
        }
    }

    /// Parses `3 passed, 1 failed in 5.01s`, and the lines that `pytest -rs` prints.
    fn add_pytest_line(&mut self, line: &str) {
        let line = line.trim_start_matches(['=', ' ']);
        if line.starts_with(|first: char| first.is_ascii_digit()) && line.contains(" in ") {
            self.passed += number_before(line, " passed");
            self.failed += number_before(line, " failed") + number_before(line, " error");
        } else if let Some((name, reason)) = line.strip_prefix("SKIPPED ").and_then(|it| it.split_once(": ")) {
            self.skip(name, reason);
        }
    }

    /// Parses the output of `node --test --test-reporter=spec`.
    fn add_node_line(&mut self, line: &str) {
        let count = |name: &str| line.strip_prefix(name).and_then(|number| number.parse().ok()).unwrap_or(0);
        self.passed += count("ℹ pass ");
        self.failed += count("ℹ fail ") + count("ℹ cancelled ");
        if let Some((name, reason)) = line.trim_start().strip_prefix("﹣ ").and_then(|it| it.rsplit_once(" # ")) {
            self.skip(name.rsplit_once(" (").map_or(name, |(name, _duration)| name), reason);
        }
    }

    /// Returns the jobs that exceeded [`SLOW_JOB`], slowest first.
    pub fn slow_jobs(&self) -> Vec<&FinishedJob> {
        let mut slow: Vec<&FinishedJob> = self.jobs.iter().filter(|job| job.time > SLOW_JOB).collect();
        slow.sort_by_key(|job| Reverse(job.time));
        slow
    }

    /// Records that the test or step `name` did not run.
    pub fn skip(&mut self, name: &str, reason: &str) {
        self.skipped.push(format!("{name}: {reason}"));
    }
}

/// Returns the number that immediately precedes `word` in `text`, or 0 if there is none.
fn number_before(text: &str, word: &str) -> u64 {
    let Some(end) = text.find(word) else { return 0 };
    let digits_at = text[..end].trim_end_matches(|c: char| c.is_ascii_digit()).len();
    text[digits_at..end].parse().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{FinishedJob, TestCounts};

    const OUTPUT: &str = "\
running 3 tests
test a ... ok
test b ... ignored, needs a broker
test c    ... ignored (no spin: set DAYFLY_SPIN)
test d ... ignored
test result: ok. 12 passed; 0 failed; 3 ignored; 0 measured; 7 filtered out; finished in 0.10s

test result: \u{1b}[31mFAILED\u{1b}[m. 1 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s
a line of a test: test result: 9 passed
";

    fn counts(passed: u64, failed: u64, skipped: &[&str]) -> TestCounts {
        let skipped = skipped.iter().map(|line| (*line).to_owned()).collect();
        TestCounts { passed, failed, skipped, jobs: Vec::new() }
    }

    fn parsed(output: &str) -> TestCounts {
        let mut counts = TestCounts::default();
        counts.add_output(output);
        counts
    }

    #[test]
    fn libtest_summaries_are_summed_and_other_lines_are_not() {
        let skipped = ["b: needs a broker", "c: no spin: set DAYFLY_SPIN", "d: no reason given"];
        assert_eq!(parsed(OUTPUT), counts(13, 2, &skipped));
    }

    #[test]
    fn jobs_over_90_seconds_are_listed_slowest_first() {
        let mut counts = TestCounts::default();
        for (label, seconds) in [("slow", 91), ("quick", 90), ("slowest", 300)] {
            counts.jobs.push(FinishedJob {
                label: label.to_owned(),
                time: Duration::from_secs(seconds),
                has_passed: true,
            });
        }
        let labels: Vec<&str> = counts.slow_jobs().iter().map(|job| job.label.as_str()).collect();
        assert_eq!(labels, ["slowest", "slow"]);
    }

    #[test]
    fn pytest_summaries_are_summed() {
        let output = "\
SKIPPED [1] test_a.py:3: needs root: try sudo
1 failed, 143 passed, 1 skipped, 1 error in 163.64s (0:02:43)
=========== 14 passed in 108.72s (0:01:48) ===========
  37129 generated, 37129 passed
";
        assert_eq!(parsed(output), counts(157, 2, &["[1] test_a.py:3: needs root: try sudo"]));
    }

    #[test]
    fn node_summaries_are_summed() {
        let output = "\
✔ a replica is skipped (12.28ms)
  ﹣ a page (dark) (0.1ms) # needs Chromium
ℹ pass 97
ℹ fail 1
ℹ cancelled 2
ℹ skipped 1
";
        assert_eq!(parsed(output), counts(97, 3, &["a page (dark): needs Chromium"]));
    }
}
