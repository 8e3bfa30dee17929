//! Checks that the tests in the table of guarantees exist.

use std::path::Path;

use anyhow::Result;

use super::markdown::{read, table_entries};
use super::pages;

const PAGE: &str = "tests/README.md";

pub(super) fn missing_tests(root: &Path) -> Result<Vec<String>> {
    let mut sources = String::new();
    for file in pages::files(root)? {
        if file.ends_with(".rs") || (file.starts_with("crates/conformance/scenarios/") && file.ends_with(".toml")) {
            sources += &read(root, &file)?;
        }
    }
    let exists =
        |name: &str| sources.contains(&format!("fn {name}(")) || sources.contains(&format!("name = \"{name}\""));
    let mut entries = table_entries(&read(root, PAGE)?, "| guarantee | tests |")?;
    entries.retain(|entry| !exists(&entry.span));
    Ok(entries.iter().map(|entry| format!("{PAGE} names the test {}, which does not exist", entry.span)).collect())
}
