//! Checks that a scenario or a named test proves each guarantee in docs/reference/guarantees.md,
//! docs/reference/http-api.md and wit/. The guarantees are extracted from those files, so adding
//! one without a proof fails this test. Scenarios list their guarantees in `proves`, and
//! `tests/guarantees.toml` lists those of other tests.
//!
//! Each run writes all guarantees with their proofs to `target/tmp/guarantees.md`.

mod contract;
mod documents;
mod listing;
mod markdown;
mod pages;
mod proofs;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::expectation::CODES;

use crate::documents::Chapter;

const GUARANTEES: &str = "docs/reference/guarantees.md";
const HTTP_API: &str = "docs/reference/http-api.md";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn document(path: &str) -> Result<String> {
    fs::read_to_string(root().join(path)).with_context(|| path.to_owned())
}

/// Extracts all guarantees from the reference pages and the WIT files.
fn chapters() -> Result<Vec<Chapter>> {
    let mut chapters = documents::guarantees(&document(GUARANTEES)?).context(GUARANTEES)?;
    chapters.extend(documents::http_api(&document(HTTP_API)?).context(HTTP_API)?);
    let mut files = Vec::new();
    for entry in fs::read_dir(root().join("wit"))? {
        let path = entry?.path();
        // The worlds define no functions or types, and cannot be parsed without WASI.
        if path.extension().is_some_and(|extension| extension == "wit") && !path.ends_with("world.wit") {
            files.push((path.display().to_string(), fs::read_to_string(&path)?));
        }
    }
    files.sort();
    chapters.extend(documents::wit(&files)?);
    Ok(chapters)
}

#[test]
fn every_guarantee_is_proven() -> Result<()> {
    let (chapters, proofs) = (chapters()?, proofs::read(&root())?);
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("guarantees.md");
    fs::write(&path, listing::render(&chapters, &proofs)?).with_context(|| path.display().to_string())?;
    let unproven = listing::unproven(&chapters, &proofs);
    ensure!(
        unproven.is_empty(),
        "these guarantees have no proof; add them to `proves` of a scenario or to tests/guarantees.toml:\n  {}",
        unproven.join("\n  ")
    );
    Ok(())
}

#[test]
fn every_proven_guarantee_is_documented() -> Result<()> {
    let (chapters, proofs) = (chapters()?, proofs::read(&root())?);
    let undocumented = listing::undocumented(&chapters, &proofs);
    ensure!(
        undocumented.is_empty(),
        "a scenario or tests/guarantees.toml names guarantees that no document states:\n  {}",
        undocumented.join("\n  ")
    );
    Ok(())
}

/// The error codes that the conformance scenarios accept must match the documented ones.
#[test]
fn error_codes_match_the_documentation() -> Result<()> {
    let known = CODES.iter().flat_map(|(status, codes)| codes.iter().map(move |code| (status.to_string(), *code)));
    let known: Vec<(String, String)> = known.map(|(status, code)| (status, code.to_owned())).collect();
    let documented = documents::codes(&document(HTTP_API)?)?;
    ensure!(known == documented, "the scenarios accept the error codes {known:?}, but {HTTP_API} lists {documented:?}");
    Ok(())
}
