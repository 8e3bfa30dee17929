//! Records the result of each scenario on each runner, which `cargo xtask test` prints as a table.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};

/// The environment variable that names the file to which the results are written.
pub const VARIABLE: &str = "DAYFLY_TEST_MATRIX";

/// The result of one scenario on one runner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MatrixCell {
    /// The scenario was not selected.
    NotRun,
    /// The scenario passed.
    Passed,
    /// The scenario failed.
    Failed,
    /// The scenario failed as expected, for this reason.
    Known(String),
    /// The runner does not support the scenario, for this reason.
    Unsupported(String),
}

/// The results of a test run, keyed by scenario index and runner index.
pub struct ResultMatrix {
    outcomes: Mutex<BTreeMap<(usize, usize), MatrixCell>>,
}

impl ResultMatrix {
    /// Creates a matrix of the given size, with every cell marked as not run.
    pub fn new(scenarios: usize, runners: usize) -> Self {
        let pairs = (0..scenarios).flat_map(|scenario| (0..runners).map(move |runner| (scenario, runner)));
        Self { outcomes: Mutex::new(pairs.map(|pair| (pair, MatrixCell::NotRun)).collect()) }
    }

    /// Records a result, replacing any earlier result for the same scenario and runner.
    pub fn record(&self, scenario: usize, runner: usize, outcome: MatrixCell) {
        self.outcomes.lock().unwrap_or_else(PoisonError::into_inner).insert((scenario, runner), outcome);
    }

    /// Formats one tab-separated line per cell: scenario, runner, result and reason.
    pub fn lines(&self, scenarios: &[&str], runners: &[&str]) -> String {
        let outcomes = self.outcomes.lock().unwrap_or_else(PoisonError::into_inner);
        let line = |((scenario, runner), outcome): (&(usize, usize), &MatrixCell)| {
            let (word, reason) = match outcome {
                MatrixCell::NotRun => ("not-run", ""),
                MatrixCell::Passed => ("passed", ""),
                MatrixCell::Failed => ("failed", ""),
                MatrixCell::Known(reason) => ("known", reason.as_str()),
                MatrixCell::Unsupported(reason) => ("refused", reason.as_str()),
            };
            let reason = reason.split_whitespace().collect::<Vec<_>>().join(" ");
            format!("{}\t{}\t{word}\t{reason}\n", scenarios[*scenario], runners[*runner])
        };
        outcomes.iter().map(line).collect()
    }

    /// Writes the results to `file`, one tab-separated line per cell.
    pub fn write(&self, file: &Path, scenarios: &[&str], runners: &[&str]) -> Result<()> {
        fs::write(file, self.lines(scenarios, runners)).with_context(|| format!("cannot write {}", file.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pair_has_a_line() {
        let matrix = ResultMatrix::new(2, 2);
        matrix.record(0, 1, MatrixCell::Failed);
        matrix.record(0, 1, MatrixCell::Passed);
        matrix.record(1, 0, MatrixCell::Unsupported("it\thas\nnone".to_owned()));
        matrix.record(1, 1, MatrixCell::Known("so it is".to_owned()));
        let lines = "s\tcore\tnot-run\t\ns\tnode\tpassed\t\nt\tcore\trefused\tit has none\nt\tnode\tknown\tso it is\n";
        assert_eq!(matrix.lines(&["s", "t"], &["core", "node"]), lines);
    }
}
