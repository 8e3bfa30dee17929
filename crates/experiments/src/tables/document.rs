//! Replaces the generated tables in a Markdown document. Each table lies between two marker
//! comments.

use std::fmt::Write;

use anyhow::{Context, bail, ensure};

const NOT_RUN: &str = "not run";
const MARKER: &str = "<!-- Table ";

#[derive(Clone, Debug, PartialEq)]
pub enum MarkdownCell {
    /// Text that does not depend on a run, such as a label or a published result.
    Known(String),
    /// A measured value, or `None` if the run has no report.
    Measured(Option<String>),
}

/// A table row. Its first `keys` cells identify it across updates of the document.
#[derive(Clone, Debug, PartialEq)]
pub struct MarkdownRow {
    pub cells: Vec<MarkdownCell>,
    pub keys: usize,
}

#[derive(Clone, Debug)]
pub struct Section {
    pub name: String,
    pub head: Vec<String>,
    pub rows: Vec<MarkdownRow>,
}

impl Section {
    fn begin(&self) -> String {
        format!("{MARKER}{}: written by a program, not by hand. -->\n", self.name)
    }

    fn end(&self) -> String {
        format!("<!-- The end of {}. -->\n", self.name)
    }

    /// Renders the table. Cells without a report keep their value from the `old` table, so skipping
    /// a run loses no results. If the row is new or the columns have changed, it shows `not run`.
    fn text(&self, old: &str) -> String {
        let mut out = line(&self.head);
        let rule: String = self.head.iter().map(|_| "|---").chain(["|\n"]).collect();
        let old_rows: Vec<Vec<&str>> = match old.trim_start().strip_prefix(&out) {
            Some(rows) => rows.lines().map(cells).collect(),
            None => Vec::new(),
        };
        out.push_str(&rule);
        for row in &self.rows {
            out.push_str(&line(&row.shown(&old_rows)));
        }
        out
    }
}

impl MarkdownRow {
    fn shown(&self, old_rows: &[Vec<&str>]) -> Vec<String> {
        let is_key = |(cell, old): (&MarkdownCell, &&str)| matches!(cell, MarkdownCell::Known(text) if text == old);
        let is_old = |old: &&Vec<&str>| {
            old.len() == self.cells.len() && std::iter::zip(&self.cells[..self.keys], *old).all(is_key)
        };
        let old = old_rows.iter().find(is_old);
        let mut is_first = true;
        let mut missing = |index: usize| {
            let text = old.map_or(if is_first { NOT_RUN } else { super::NO_VALUE }, |old| old[index]);
            is_first = false;
            text.to_owned()
        };
        let shown = |(index, cell): (usize, &MarkdownCell)| match cell {
            MarkdownCell::Known(text) | MarkdownCell::Measured(Some(text)) => text.clone(),
            MarkdownCell::Measured(None) => missing(index),
        };
        self.cells.iter().enumerate().map(shown).collect()
    }
}

fn line(cells: &[String]) -> String {
    format!("| {} |\n", cells.join(" | "))
}

fn cells(line: &str) -> Vec<&str> {
    line.trim().trim_matches('|').split('|').map(str::trim).collect()
}

pub fn with_sections(document: &str, sections: &[Section]) -> anyhow::Result<String> {
    let mut out = document.to_owned();
    for section in sections {
        let (begin, end) = (section.begin(), section.end());
        let marks = || {
            format!(
                "expected the marker lines {begin:?} and {end:?}, in that order and with no other table between them"
            )
        };
        let (before, rest) = out.split_once(&begin).with_context(marks)?;
        let (old, after) = rest.split_once(&end).with_context(marks)?;
        ensure!(!old.contains(MARKER), "{}", marks());
        let mut text = String::new();
        write!(text, "{before}{begin}\n{}\n{end}{after}", section.text(old))?;
        out = text;
    }
    let known = |line: &&str| sections.iter().any(|section| section.begin().trim_end() == *line);
    if let Some(stray) = out.lines().filter(|line| line.starts_with(MARKER)).find(|line| !known(line)) {
        bail!("the document contains the table marker {stray:?}, but the experiment list defines no such table");
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(text: &str) -> MarkdownCell {
        MarkdownCell::Known(text.to_owned())
    }

    fn ours(text: &str) -> MarkdownCell {
        MarkdownCell::Measured(Some(text.to_owned()))
    }

    fn section(rows: Vec<Vec<MarkdownCell>>) -> Section {
        let rows = rows.into_iter().map(|cells| MarkdownRow { cells, keys: 1 }).collect();
        Section { name: "t".to_owned(), head: ["run", "theirs", "ours", "more"].map(str::to_owned).to_vec(), rows }
    }

    fn document(table: &str) -> String {
        format!(
            "before\n\n<!-- Table t: written by a program, not by hand. -->\n{table}<!-- The end of t. -->\nafter\n"
        )
    }

    #[test]
    fn rows_without_a_report_stay_and_new_ones_are_not_run() {
        let a = vec![known("a"), known("5"), ours("4"), ours("1.25")];
        let b = |theirs| vec![known("b"), known(theirs), MarkdownCell::Measured(None), MarkdownCell::Measured(None)];
        let head = "| run | theirs | ours | more |\n|---|---|---|---|\n";
        let first = with_sections(&document(""), &[section(vec![a, b("7")])]).expect("the document has markers");
        let rows = "| a | 5 | 4 | 1.25 |\n| b | 7 | not run | – |\n";
        assert_eq!(first, document(&format!("\n{head}{rows}\n")));
        // Update the document with a report for row `b` only. Row `a` must keep its earlier
        // measured values, but show its new published value (6).
        let a = vec![known("a"), known("6"), MarkdownCell::Measured(None), MarkdownCell::Measured(None)];
        let b = vec![known("b"), known("7"), ours("3"), ours("2.33")];
        let second = with_sections(&first, &[section(vec![b, a.clone()])]).expect("the document has markers");
        let rows = "| b | 7 | 3 | 2.33 |\n| a | 6 | 4 | 1.25 |\n";
        assert_eq!(second, document(&format!("\n{head}{rows}\n")));
        // After a column heading changes, the old values are discarded because their meaning may
        // differ.
        let mut other = section(vec![a]);
        other.head[3] = "less".to_owned();
        let third = with_sections(&second, &[other]).expect("the document has markers");
        assert!(third.contains("| a | 6 | not run | – |"), "{third}");
    }

    #[test]
    fn markers_must_match_tables() {
        let error = |document: &str| with_sections(document, &[section(Vec::new())]).expect_err("refused").to_string();
        assert!(error("").contains("expected the marker lines"));
        assert!(error(&document(&document(""))).contains("expected the marker lines"));
        let stray = document("") + "<!-- Table u: written by a program, not by hand. -->\n";
        assert!(error(&stray).contains("defines no such table"), "{}", error(&stray));
    }
}
