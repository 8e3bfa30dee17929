//! Checks the header lists and imports in `wit/` against the component.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::guarantees::{document, root};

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

#[test]
fn wit_lists_exactly_the_headers_that_the_replica_reads() -> Result<()> {
    let (wit, source) = (document("wit/api.wit")?, source(&root().join("component/core/src"))?);
    // This function takes the name of a preference, which it looks up in the header `prefer`.
    let source = source.replace("preference(headers,", "");
    let lists = wit.split(" reads:").skip(1).filter_map(|rest| rest.split('.').next());
    let listed: BTreeSet<&str> = lists.flat_map(|list| list.split('`').skip(1).step_by(2)).collect();
    assert!(!source.contains("request.headers.iter()"), "look up request headers through api/header.rs");
    assert!(listed.contains("idempotency-key"), "{listed:?}");
    assert_eq!(listed, headers_read(&source)?, "update wit/api.wit and the scenario host_forwards_headers");
    Ok(())
}

/// xtask checks the golden file against the built component.
#[test]
fn world_declares_the_imports_of_the_component() -> Result<()> {
    let imports = |text: String| -> BTreeSet<String> {
        text.lines().filter_map(|line| line.trim().strip_prefix("import ")).map(str::to_owned).collect()
    };
    assert_eq!(imports(document("wit/world.wit")?), imports(document("tests/fixtures/golden/component.wit")?));
    Ok(())
}
