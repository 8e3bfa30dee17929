//! Formats the results of the conformance suite as a table of scenarios by runners.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

/// Environment variable that names the file to which the conformance suite writes its results.
pub const VARIABLE: &str = "DAYFLY_TEST_MATRIX";

/// The runners that use virtual time instead of a real host.
const VIRTUAL_TIME_RUNNERS: [&str; 2] = ["core", "component"];

/// The possible results of a scenario, as `[name in the results file, table mark, legend text]`.
const MARKS: [[&str; 3]; 5] = [
    ["passed", "ok", "passed"],
    ["failed", "FAILED", "failed"],
    ["known", "known", "listed in tests/known-differences.toml"],
    ["refused", "-", "not supported by the runner"],
    ["not-run", ".", "not run: filtered, or outside the runner's sample"],
];

/// One scenario's results, with a mark per runner in column order.
struct ScenarioRow {
    scenario: String,
    marks: Vec<&'static str>,
}

pub struct ConformanceMatrix {
    runners: Vec<String>,
    rows: Vec<ScenarioRow>,
    /// Number of scenarios per runner that were unsupported or failed, keyed by mark and reason.
    reasons: BTreeMap<(&'static str, String), BTreeMap<String, usize>>,
}

impl ConformanceMatrix {
    /// Reads the results file written by the conformance suite.
    pub fn read(file: &Path) -> Result<Self> {
        Self::parse(&fs::read_to_string(file).context("cannot read the conformance results")?)
    }

    fn parse(text: &str) -> Result<Self> {
        let mut matrix = Self { runners: Vec::new(), rows: Vec::new(), reasons: BTreeMap::new() };
        for line in text.lines() {
            let [scenario, runner, word, reason] = line.split('\t').collect::<Vec<_>>()[..] else {
                bail!("malformed result line: {line:?}");
            };
            let mark = MARKS.iter().find(|[known, ..]| *known == word);
            let [_, mark, _] = mark.with_context(|| format!("unknown outcome: {word:?}"))?;
            if matrix.rows.last().is_none_or(|row| row.scenario != scenario) {
                matrix.rows.push(ScenarioRow { scenario: scenario.to_owned(), marks: Vec::new() });
            }
            let is_first = matrix.rows.len() == 1;
            let marks = &mut matrix.rows.last_mut().context("the matrix has no rows")?.marks;
            if is_first {
                matrix.runners.push(runner.to_owned());
            }
            let column = matrix.runners.get(marks.len());
            ensure!(
                column.is_some_and(|column| column == runner),
                "unexpected result from {runner} for {scenario}: every scenario must list the \
                 same runners in the same order"
            );
            marks.push(*mark);
            if !reason.is_empty() {
                let by_runner = matrix.reasons.entry((*mark, reason.to_owned())).or_default();
                *by_runner.entry(runner.to_owned()).or_default() += 1;
            }
        }
        ensure!(!matrix.rows.is_empty(), "no scenario has an outcome");
        let is_full = |row: &ScenarioRow| row.marks.len() == matrix.runners.len();
        ensure!(matrix.rows.iter().all(is_full), "a scenario has no outcome on some runner");
        Ok(matrix)
    }

    /// Renders the table, its legend, and the list of scenarios that ran on no real host.
    pub fn render(&self) -> String {
        let legend = MARKS.map(|[_, mark, meaning]| (mark, format!("{mark}: {meaning}")));
        let names = self.rows.iter().map(|row| row.scenario.len()).chain(legend.iter().map(|(_, name)| name.len()));
        let width = names.max().unwrap_or(0);
        let mut out = String::new();
        let mut line = |name: &str, cells: &mut dyn Iterator<Item = String>| {
            let mut text = format!("{name:width$}");
            for (runner, cell) in std::iter::zip(&self.runners, cells) {
                let _ = write!(text, "  {cell:>0$}", runner.len().max("FAILED".len()));
            }
            out.push_str(text.trim_end());
            out.push('\n');
        };
        line("", &mut self.runners.iter().cloned());
        for row in &self.rows {
            line(&row.scenario, &mut row.marks.iter().map(|mark| (*mark).to_owned()));
        }
        for (mark, name) in &legend {
            let count = |at: usize| self.rows.iter().filter(|row| row.marks[at] == *mark).count();
            line(name, &mut (0..self.runners.len()).map(|at| count(at).to_string()));
        }
        for ((mark, reason), runners) in &self.reasons {
            let counts: Vec<_> = runners.iter().map(|(runner, count)| format!("{runner} {count}")).collect();
            let _ = write!(out, "\n{mark}  {reason}: {}", counts.join(", "));
        }
        let not_on_host: Vec<_> =
            self.rows.iter().filter(|row| !self.ran_on_host(row)).map(|row| &*row.scenario).collect();
        let _ = write!(out, "\n\n{} of {} scenarios ran on no host", not_on_host.len(), self.rows.len());
        for scenario in &not_on_host {
            let _ = write!(out, "\n  {scenario}");
        }
        out
    }

    /// Returns whether the scenario ran on at least one real host, with any result.
    fn ran_on_host(&self, row: &ScenarioRow) -> bool {
        let mut cells = std::iter::zip(&self.runners, &row.marks);
        cells.any(|(runner, mark)| {
            !VIRTUAL_TIME_RUNNERS.contains(&runner.as_str()) && ["ok", "FAILED", "known"].contains(mark)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: &str = "long_name\tcore\tpassed\t\nlong_name\tnode\trefused\tno clock\n\
        b\tcore\tfailed\t\nb\tnode\tknown\theads\nc\tcore\tnot-run\t\nc\tnode\trefused\tno clock\n";

    #[test]
    fn table_lists_scenarios_and_reasons() {
        let table = ConformanceMatrix::parse(LINES).expect("valid results").render();
        let lines: Vec<&str> = table.lines().collect();
        let cells = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(cells(lines[0]), ["core", "node"]);
        assert_eq!(cells(lines[1]), ["long_name", "ok", "-"]);
        assert_eq!(cells(lines[2]), ["b", "FAILED", "known"]);
        assert_eq!(cells(lines[3]), ["c", ".", "-"]);
        assert_eq!(cells(lines[4]), ["ok:", "passed", "1", "0"]);
        assert!(lines[..9].iter().all(|line| line.len() == lines[0].len()), "{table}");
        assert!(table.contains("\n-  no clock: node 2\n"), "{table}");
        assert!(table.contains("\nknown  heads: node 1"), "{table}");
        assert!(table.ends_with("\n2 of 3 scenarios ran on no host\n  long_name\n  c"), "{table}");
    }

    #[test]
    fn malformed_results_are_rejected() {
        for text in [
            "",
            "s\tcore\tpassed\n",
            "s\tcore\tgreat\t\n",
            "s\tcore\tpassed\t\ns\tnode\tpassed\t\nt\tnode\tpassed\t\n",
            "s\tcore\tpassed\t\ns\tnode\tpassed\t\nt\tcore\tpassed\t\n",
        ] {
            assert!(ConformanceMatrix::parse(text).is_err(), "{text:?}");
        }
    }
}
