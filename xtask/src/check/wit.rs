//! Checks the header lists and imports in `wit/` against the component.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::markdown::read;

pub(super) fn mismatches(root: &Path) -> Result<Vec<String>> {
    Ok([header_mismatches(root)?, import_mismatches(root)?].concat())
}

/// Compares the headers that `wit/api.wit` lists with those that the replica reads.
fn header_mismatches(root: &Path) -> Result<Vec<String>> {
    let (wit, source) = (read(root, "wit/api.wit")?, source(&root.join("component/core/src"))?);
    // This function takes the name of a preference, which it looks up in the header `prefer`.
    let source = source.replace("preference(headers,", "");
    let lists = wit.split(" reads:").skip(1).filter_map(|rest| rest.split('.').next());
    let listed: BTreeSet<&str> = lists.flat_map(|list| list.split('`').skip(1).step_by(2)).collect();
    ensure!(!source.contains("request.headers.iter()"), "look up request headers through api/header.rs");
    ensure!(listed.contains("idempotency-key"), "wit/api.wit lists only the headers {listed:?}");
    let advice = |name| format!("update wit/api.wit and the scenario host_forwards_headers for the header {name}");
    Ok(listed.symmetric_difference(&headers_read(&source)?).map(advice).collect())
}

/// Compares the world's imports with the golden file, which the suite compares with the component.
fn import_mismatches(root: &Path) -> Result<Vec<String>> {
    let imports = |text: String| -> BTreeSet<String> {
        text.lines().filter_map(|line| line.trim().strip_prefix("import ")).map(str::to_owned).collect()
    };
    let declared = imports(read(root, "wit/world.wit")?);
    let built = imports(read(root, "tests/fixtures/golden/component.wit")?);
    let describe = |import| format!("wit/world.wit and the component differ in the import {import}");
    Ok(declared.symmetric_difference(&built).map(describe).collect())
}

/// Returns the Rust source under `path`, without test modules and whitespace.
fn source(path: &Path) -> Result<String> {
    if path.is_dir() {
        return fs::read_dir(path)?.map(|entry| source(&entry?.path())).collect();
    }
    if path.extension().is_none_or(|extension| extension != "rs") || path.ends_with("tests.rs") {
        return Ok(String::new());
    }
    let text = fs::read_to_string(path)?;
    Ok(text.split("#[cfg(test)]\nmod tests {").take(1).flat_map(str::split_whitespace).collect())
}

/// Returns the names in the core's header lookups, which have the form `f(headers, NAME)`.
fn headers_read(source: &str) -> Result<BTreeSet<&str>> {
    let mut names = BTreeSet::new();
    for rest in ["(headers,", "(&request.headers,"].iter().flat_map(|call| source.split(call).skip(1)) {
        let argument = rest.split([')', ',']).next().unwrap_or_default();
        let literal = if argument.starts_with(char::is_uppercase) {
            source.split_once(&format!("const{argument}:&str=")).with_context(|| format!("no constant {argument}"))?.1
        } else {
            argument
        };
        names.extend(literal.split('"').nth(1));
    }
    Ok(names)
}
