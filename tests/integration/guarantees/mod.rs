//! Checks the documentation against the code: links, error codes, the lists in `wit/`, and
//! the table of guarantees in `tests/README.md`.

mod contract;
mod pages;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::expectation::CODES;

const HTTP_API: &str = "docs/reference/http-api.md";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn document(path: &str) -> Result<String> {
    fs::read_to_string(root().join(path)).with_context(|| path.to_owned())
}

/// Reads the table in `page` whose header row is `header`. Returns each code span of its second
/// column, paired with the first cell of the same row.
fn table_entries(page: &str, header: &str) -> Result<Vec<(String, String)>> {
    let text = document(page)?;
    let rows = text.lines().skip_while(|line| *line != header).skip(2).take_while(|line| line.starts_with('|'));
    let mut entries = Vec::new();
    for row in rows {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        ensure!(cells.len() > 2 && cells[2].contains('`'), "{page}: the second cell names nothing in {row}");
        entries.extend(cells[2].split('`').skip(1).step_by(2).map(|span| (cells[1].to_owned(), span.to_owned())));
    }
    ensure!(!entries.is_empty(), "{page} has no table with the header {header}");
    Ok(entries)
}

#[test]
fn tests_in_the_table_of_guarantees_exist() -> Result<()> {
    let mut sources = String::new();
    for file in pages::files(&root())? {
        if file.ends_with(".rs") || (file.starts_with("crates/conformance/scenarios/") && file.ends_with(".toml")) {
            sources += &document(&file)?;
        }
    }
    let mut missing = table_entries("tests/README.md", "| guarantee | tests |")?;
    missing.retain(|(_, name)| {
        !sources.contains(&format!("fn {name}(")) && !sources.contains(&format!("name = \"{name}\""))
    });
    ensure!(missing.is_empty(), "tests/README.md names tests that do not exist: {missing:?}");
    Ok(())
}

/// The error codes that the conformance scenarios accept must match the documented ones.
#[test]
fn error_codes_match_the_documentation() -> Result<()> {
    let known = CODES.iter().flat_map(|(status, codes)| codes.iter().map(move |code| (status.to_string(), *code)));
    let known: Vec<(String, String)> = known.map(|(status, code)| (status, code.to_owned())).collect();
    let documented = table_entries(HTTP_API, "| status | code | meaning |")?;
    ensure!(known == documented, "the scenarios accept the error codes {known:?}, but {HTTP_API} lists {documented:?}");
    Ok(())
}
