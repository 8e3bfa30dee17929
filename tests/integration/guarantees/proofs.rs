//! Collects the scenarios and tests that cover each guarantee, from the scenarios' `proves` lists
//! and from `tests/guarantees.toml`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use dayfly_conformance::scenario::read_directory;
use serde::Deserialize;

/// A scenario or test that covers a guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    /// The name of the scenario or test function.
    pub name: String,
    /// The file that defines the scenario or test, relative to the workspace root.
    pub path: String,
    /// `true` for a conformance scenario, `false` for a Rust test.
    pub is_scenario: bool,
}

/// Maps each guarantee id to the scenarios and tests that cover it.
pub type Proofs = BTreeMap<String, Vec<Proof>>;

/// The contents of `tests/guarantees.toml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GuaranteesFile {
    proven: Vec<Proven>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Proven {
    guarantees: Vec<String>,
    tests: Vec<String>,
}

/// Finds the scenarios and tests that cover each guarantee in the workspace at `root`. Scenarios
/// come before tests, each in file order.
pub fn read(root: &Path) -> Result<Proofs> {
    let mut proofs = Proofs::new();
    for scenario in read_directory(&root.join("crates/conformance/scenarios"))? {
        ensure!(!scenario.proves.is_empty(), "the scenario {} proves no documented guarantee", scenario.name);
        for id in scenario.proves {
            let path = format!("crates/conformance/scenarios/{}", scenario.file);
            add(&mut proofs, id, Proof { name: scenario.name.clone(), path, is_scenario: true })?;
        }
    }
    let file = fs::read_to_string(root.join("tests/guarantees.toml")).context("tests/guarantees.toml")?;
    let file: GuaranteesFile = toml::from_str(&file).context("in tests/guarantees.toml")?;
    for proven in file.proven {
        for test in &proven.tests {
            let (path, name) = test.split_once("::").with_context(|| format!("{test:?} is not like FILE::FUNCTION"))?;
            let text = fs::read_to_string(root.join(path)).with_context(|| path.to_owned())?;
            ensure!(has_test(&text, name), "{path} has no test {name}");
            for id in &proven.guarantees {
                add(
                    &mut proofs,
                    id.clone(),
                    Proof { name: name.to_owned(), path: path.to_owned(), is_scenario: false },
                )?;
            }
        }
    }
    Ok(proofs)
}

fn add(proofs: &mut Proofs, id: String, proof: Proof) -> Result<()> {
    let of_id = proofs.entry(id.clone()).or_default();
    ensure!(!of_id.contains(&proof), "{} says twice that it proves {id:?}", proof.name);
    of_id.push(proof);
    Ok(())
}

/// Returns whether the Rust source `text` defines a test called `name` that the suite runs.
fn has_test(text: &str, name: &str) -> bool {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let begins = [format!("fn {name}("), format!("async fn {name}(")];
    let Some(at) = lines.iter().position(|line| begins.iter().any(|begin| line.starts_with(begin.as_str()))) else {
        return false;
    };
    let above = lines[..at].iter().rev();
    let attributes: Vec<_> = above.take_while(|line| line.starts_with("#[") || line.starts_with("//")).collect();
    let is_test = attributes.iter().any(|line| line.starts_with("#[test]") || line.starts_with("#[tokio::test"));
    // Tests that are ignored because they need a service still count, since xtask runs them.
    is_test && !attributes.iter().any(|line| line.starts_with("#[ignore") && !line.starts_with("#[ignore = \"needs "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tests_that_are_run_prove_anything() {
        let text = "#[test]\n/// Why.\nfn one() {}\n\nfn two() {}\n\n#[test]\n#[ignore]\nfn three() {}\n\
            \n    #[tokio::test(flavor = \"x\")]\n    async fn four() {}\n// fn five() {}\n";
        assert!(has_test(text, "one"));
        assert!(has_test(text, "four"));
        for name in ["two", "three", "five", "on", "none"] {
            assert!(!has_test(text, name), "{name}");
        }
    }

    #[test]
    fn duplicate_proof_is_an_error() {
        let proof = |name: &str| Proof { name: name.to_owned(), path: "p".to_owned(), is_scenario: true };
        let mut proofs = Proofs::new();
        add(&mut proofs, "x".to_owned(), proof("a")).expect("the first");
        add(&mut proofs, "x".to_owned(), proof("b")).expect("another");
        assert!(add(&mut proofs, "x".to_owned(), proof("a")).is_err());
    }
}
