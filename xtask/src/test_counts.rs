//! Counts passed, failed and ignored tests by parsing libtest's output.

use std::ops::AddAssign;

/// Test counts, summed over the test binaries of a run.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct TestCounts {
    pub passed: u64,
    pub failed: u64,
    /// The skipped tests, each as `NAME: REASON`.
    pub skipped: Vec<String>,
}

impl TestCounts {
    /// Adds the counts from a summary line such as `test result: ok. 3 passed; 0 failed; …`, which
    /// each test binary prints once, or the test that a line reports as ignored.
    pub fn add_line(&mut self, line: &str) {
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

    /// Records that the test or step `name` did not run.
    pub fn skip(&mut self, name: &str, reason: &str) {
        self.skipped.push(format!("{name}: {reason}"));
    }
}

impl AddAssign for TestCounts {
    fn add_assign(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped.extend(other.skipped);
    }
}

/// Returns the number that immediately precedes `word` in `text`, or 0 if there is none.
fn number_before(text: &str, word: &str) -> u64 {
    let Some(end) = text.find(word) else { return 0 };
    let digits_at = text[..end].trim_end_matches(|c: char| c.is_ascii_digit()).len();
    text[digits_at..end].parse().unwrap_or(0)
}

/// Splits streamed output into lines and sums the test counts in them.
#[derive(Default)]
pub struct LineCounter {
    pub counts: TestCounts,
    /// The incomplete last line of the output so far.
    unfinished: Vec<u8>,
}

impl LineCounter {
    pub fn add(&mut self, chunk: &[u8]) {
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            self.unfinished.extend_from_slice(part);
            if part.ends_with(b"\n") {
                self.counts.add_line(&String::from_utf8_lossy(&self.unfinished));
                self.unfinished.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{LineCounter, TestCounts};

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

    fn expected() -> TestCounts {
        let skipped = ["b: needs a broker", "c: no spin: set DAYFLY_SPIN", "d: no reason given"];
        TestCounts { passed: 13, failed: 2, skipped: skipped.map(str::to_owned).to_vec() }
    }

    #[test]
    fn summaries_are_summed_and_other_lines_are_not() {
        let mut counter = LineCounter::default();
        counter.add(OUTPUT.as_bytes());
        assert_eq!(counter.counts, expected());
    }

    #[test]
    fn output_may_be_split_anywhere() {
        for length in 1..OUTPUT.len() {
            let mut counter = LineCounter::default();
            OUTPUT.as_bytes().chunks(length).for_each(|chunk| counter.add(chunk));
            assert_eq!(counter.counts, expected(), "pieces of {length}");
        }
    }
}
