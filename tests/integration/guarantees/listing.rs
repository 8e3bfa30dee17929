//! Matches documented guarantees with the scenarios and tests that cover them (their proofs), and
//! renders the result as Markdown.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use anyhow::Result;

use crate::documents::Chapter;
use crate::proofs::{Proof, Proofs};

/// Returns the ids of the documented guarantees that no scenario or test covers.
pub fn unproven<'a>(chapters: &'a [Chapter], proofs: &Proofs) -> Vec<&'a str> {
    let all = chapters.iter().flat_map(|chapter| &chapter.guarantees);
    all.filter(|id| !proofs.contains_key(*id)).map(String::as_str).collect()
}

/// Returns the guarantee ids that a scenario or test claims to cover but that appear in no
/// document.
pub fn undocumented<'a>(chapters: &[Chapter], proofs: &'a Proofs) -> Vec<&'a str> {
    let all: BTreeSet<&String> = chapters.iter().flat_map(|chapter| &chapter.guarantees).collect();
    proofs.keys().filter(|id| !all.contains(id)).map(String::as_str).collect()
}

/// Renders one table per chapter, with each guarantee and the scenarios and tests that prove it.
pub fn render(chapters: &[Chapter], proofs: &Proofs) -> Result<String> {
    let name = |proof: &Proof| match proof.is_scenario {
        true => format!("`{}`", proof.name),
        false => format!("`{}::{}`", proof.path, proof.name),
    };
    let mut out = "# Guarantees and their tests\n".to_owned();
    for chapter in chapters {
        write!(out, "\n## {}\n\n| guarantee | proven by |\n|---|---|\n", chapter.title)?;
        for id in &chapter.guarantees {
            let names: Vec<String> = proofs.get(id).into_iter().flatten().map(name).collect();
            writeln!(out, "| `{id}` | {} |", names.join(", "))?;
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proofs() -> Proofs {
        let proof = |name: &str, path: &str, is_scenario| Proof { name: name.into(), path: path.into(), is_scenario };
        let both = vec![proof("a_kill", "crates/conformance/scenarios/x.toml", true), proof("f", "tests/y.rs", false)];
        Proofs::from([("survives: kill".to_owned(), both)])
    }

    fn chapters(ids: &[&str]) -> Vec<Chapter> {
        vec![Chapter { title: "the chapter", guarantees: ids.iter().map(|id| (*id).to_owned()).collect() }]
    }

    #[test]
    fn unproven_and_undocumented_guarantees_are_found() {
        assert_eq!(unproven(&chapters(&["survives: kill", "survives: a flood"]), &proofs()), ["survives: a flood"]);
        assert!(undocumented(&chapters(&["survives: kill"]), &proofs()).is_empty());
        assert_eq!(undocumented(&chapters(&["survives: a flood"]), &proofs()), ["survives: kill"]);
    }

    #[test]
    fn listing_names_the_proofs_of_each_guarantee() {
        let listing = render(&chapters(&["survives: kill", "survives: a flood"]), &proofs()).expect("rendered");
        let expected = "# Guarantees and their tests\n\n## the chapter\n\n| guarantee | proven by |\n|---|---|\n\
            | `survives: kill` | `a_kill`, `tests/y.rs::f` |\n| `survives: a flood` |  |\n";
        assert_eq!(listing, expected);
    }
}
