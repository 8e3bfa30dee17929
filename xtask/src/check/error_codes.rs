//! Checks that the source, the manual, the conformance scenarios and the TypeScript declarations
//! agree on the error codes.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::markdown::{read, table_entries};

const MANUAL: &str = "docs/reference/http-api.md";
/// The header of the manual's table of the errors that every host returns.
const COMMON_TABLE: &str = "| status | code | meaning |";
/// The header of its table of the errors that only some hosts return.
const HOST_TABLE: &str = "| status | code | host |";
const SCENARIOS: &str = "crates/conformance/src/expectation.rs";
const DECLARATIONS: &str = "clients/js/index.d.ts";
/// The files that give errors their status and code.
const SOURCES: [&str; 3] =
    ["component/core/src/error.rs", "crates/common/src/http/error.rs", "crates/server/src/error.rs"];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ErrorCode {
    status: String,
    name: String,
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} `{}`", self.status, self.name)
    }
}

pub(super) fn undeclared(root: &Path) -> Result<Vec<String>> {
    let manual = read(root, MANUAL)?;
    let common = in_table(&manual, COMMON_TABLE)?;
    let documented = &common | &in_table(&manual, HOST_TABLE)?;
    let mut mistakes = Vec::new();
    for source in SOURCES {
        let returned = in_rust(&read(root, source)?);
        ensure!(!returned.is_empty(), "{source} no longer defines error codes");
        mistakes.extend(returned.difference(&documented).map(|code| format!("{MANUAL} lacks {code} of {source}")));
    }
    let accepted = in_rust(&read(root, SCENARIOS)?);
    mistakes.extend(
        accepted.symmetric_difference(&common).map(|code| format!("{SCENARIOS} and {MANUAL} differ in {code}")),
    );

    let declarations = read(root, DECLARATIONS)?;
    let union = declarations.split(';').find(|statement| statement.contains("type ServerErrorCode ="));
    let union = union.with_context(|| format!("{DECLARATIONS} has no type ServerErrorCode"))?;
    let undeclared = documented.iter().filter(|code| !union.contains(&format!("\"{}\"", code.name)));
    mistakes.extend(undeclared.map(|code| format!("ServerErrorCode in {DECLARATIONS} lacks {code}")));
    Ok(mistakes)
}

fn in_table(manual: &str, header: &str) -> Result<BTreeSet<ErrorCode>> {
    let entries = table_entries(manual, header).context(MANUAL)?;
    Ok(entries.into_iter().map(|entry| ErrorCode { status: entry.row, name: entry.span }).collect())
}

/// Returns the codes that have the form `(404, "name"` or `(404, &["name", "other"]`.
fn in_rust(source: &str) -> BTreeSet<ErrorCode> {
    let source: String = source.split("#[cfg(test)]").take(1).flat_map(str::split_whitespace).collect();
    let mut codes = BTreeSet::new();
    for (status, rest) in source.split('(').filter_map(|arguments| arguments.split_once(',')) {
        if !status.parse().is_ok_and(|status: u16| (400..600).contains(&status)) {
            continue;
        }
        let literals = match rest.strip_prefix("&[") {
            Some(list) => list.split(']').next(),
            None => rest.split([',', ')']).next(),
        };
        for name in literals.unwrap_or_default().split('"').skip(1).step_by(2) {
            codes.insert(ErrorCode { status: status.to_owned(), name: name.to_owned() });
        }
    }
    codes
}

#[cfg(test)]
mod tests {
    use std::fs;

    use dayfly_test_support::ScratchPath;

    use super::*;

    #[test]
    fn a_new_code_is_reported_until_every_list_has_it() -> Result<()> {
        let root = ScratchPath::new("error-codes");
        let write = |path: &str, text: &str| {
            fs::create_dir_all(root.join(path).with_file_name("")).and_then(|()| fs::write(root.join(path), text))
        };
        let manual =
            |codes: &str| format!("{COMMON_TABLE}\n|-|\n| 503 | {codes} |\n\n{HOST_TABLE}\n|-|\n| 409 | `own` |");
        SOURCES.iter().try_for_each(|source| write(source, r#"Self::new(409, "own", "a message")"#))?;
        write(MANUAL, &manual("`old`"))?;
        write(SCENARIOS, r#"[(503, &["old"])]"#)?;
        write(DECLARATIONS, r#"type Other = "new"; type ServerErrorCode = "old" | "own";"#)?;
        assert_eq!(undeclared(&root)?, [""; 0]);

        write(SOURCES[0], r#"Self::New => (503, "new"),"#)?;
        assert_eq!(undeclared(&root)?, [format!("{MANUAL} lacks 503 `new` of {}", SOURCES[0])]);
        write(MANUAL, &manual("`old`, `new`"))?;
        assert_eq!(undeclared(&root)?.len(), 2);
        write(SCENARIOS, r#"[(503, &["old", "new"])]"#)?;
        assert_eq!(undeclared(&root)?, [format!("ServerErrorCode in {DECLARATIONS} lacks 503 `new`")]);
        Ok(())
    }
}
