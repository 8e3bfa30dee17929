//! Reads the files and tables that the checks compare.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

/// A code span in the second column of a table.
pub(super) struct TableEntry {
    /// The first cell of the same row.
    pub(super) row: String,
    pub(super) span: String,
}

pub(super) fn read(root: &Path, path: &str) -> Result<String> {
    fs::read_to_string(root.join(path)).with_context(|| format!("cannot read {path}"))
}

/// Returns the entries of the first table in `text` whose header row starts with `header`.
pub(super) fn table_entries(text: &str, header: &str) -> Result<Vec<TableEntry>> {
    let table = text.lines().skip_while(|line| !line.starts_with(header));
    let mut entries = Vec::new();
    for row in table.skip(2).take_while(|line| line.starts_with('|')) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let is_valid = cells.len() > 2 && (cells[2].contains('`') || cells[2] == "none");
        ensure!(is_valid, "the second cell names nothing in {row}");
        for span in cells[2].split('`').skip(1).step_by(2) {
            entries.push(TableEntry { row: cells[1].to_owned(), span: span.to_owned() });
        }
    }
    ensure!(!entries.is_empty(), "there is no table with the header {header}");
    Ok(entries)
}
