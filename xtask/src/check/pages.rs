//! Checks that the link targets and file paths in all Markdown pages exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

/// Directories to skip, because they hold no source files of the project.
const SKIPPED_DIRECTORIES: [&str; 5] = ["target", ".git", "node_modules", "generated", "dist"];
/// Suffixes that identify an inline code span as a path.
const PATH_SUFFIXES: [&str; 6] = [".rs", ".toml", ".md", ".wit", ".py", "/"];
/// Prefixes of paths that are generated or lie outside the repository, and are not checked.
const UNCHECKED_PREFIXES: [&str; 5] = ["target/", "~/", "/", "$", ".spin/"];

/// Returns a description of each broken link or missing path in the pages under `root`.
pub(super) fn broken_references(root: &Path) -> Result<Vec<String>> {
    let (files, mut missing) = (files(root)?, Vec::new());
    for page in files.iter().filter(|file| file.ends_with(".md")) {
        let text = fs::read_to_string(root.join(page)).with_context(|| page.clone())?;
        let directory = Path::new(page).parent().unwrap_or(Path::new(""));
        for target in links(&text).filter(|target| !target.contains("://")) {
            let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
            let path = if path.is_empty() { root.join(page) } else { root.join(directory).join(path) };
            if !path.exists() || !has_heading(&path, anchor)? {
                missing.push(format!("{page}: the link {target}"));
            }
        }
        missing.extend(paths(&text).filter(|path| !path_exists(&files, path)).map(|path| format!("{page}: {path}")));
    }
    ensure!(!files.is_empty(), "there is no page in {}", root.display());
    Ok(missing)
}

/// Returns all paths under `root`, relative to it. Directories end with `/`.
pub(super) fn files(root: &Path) -> Result<BTreeSet<String>> {
    let mut files = BTreeSet::new();
    collect(root, Path::new(""), &mut files)?;
    Ok(files)
}

/// Recursively adds all paths under `below` to `files`.
fn collect(root: &Path, below: &Path, files: &mut BTreeSet<String>) -> Result<()> {
    for entry in fs::read_dir(root.join(below))? {
        let entry = entry?;
        let path: PathBuf = below.join(entry.file_name());
        let name = path.to_str().context("a path is not UTF-8")?.to_owned();
        if !entry.file_type()?.is_dir() {
            files.insert(name);
        } else if !SKIPPED_DIRECTORIES.iter().any(|skipped| entry.file_name() == *skipped) {
            files.insert(format!("{name}/"));
            collect(root, &path, files)?;
        }
    }
    Ok(())
}

fn links(text: &str) -> impl Iterator<Item = &str> {
    text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(target, _)| target)
}

/// Returns the inline code spans that look like repository paths. Code blocks are skipped, since
/// they hold commands and output.
fn paths(text: &str) -> impl Iterator<Item = &str> {
    let prose = text.split("```").step_by(2);
    let spans = prose.flat_map(|prose| prose.split('`').skip(1).step_by(2));
    spans.filter(|span| {
        let is_path = span.contains('/') && PATH_SUFFIXES.iter().any(|ending| span.ends_with(ending));
        let is_unchecked = UNCHECKED_PREFIXES.iter().any(|prefix| span.starts_with(prefix));
        is_path && !is_unchecked && !span.contains([' ', '*', '{', '<', ':', '…']) && !span.contains("://")
    })
}

/// Returns whether `path` exists. A suffix of a path also matches, since pages abbreviate paths.
fn path_exists(files: &BTreeSet<String>, path: &str) -> bool {
    let path = path.trim_start_matches("../");
    files.contains(path) || files.iter().any(|file| file.strip_suffix(path).is_some_and(|before| before.ends_with('/')))
}

/// Returns whether `page` has a heading that matches `anchor`. An empty anchor always matches.
fn has_heading(page: &Path, anchor: &str) -> Result<bool> {
    if anchor.is_empty() {
        return Ok(true);
    }
    let text = fs::read_to_string(page)?;
    let slug = |heading: &str| -> String {
        let kept = heading.trim().chars().filter(|letter| letter.is_alphanumeric() || [' ', '-', '_'].contains(letter));
        kept.map(|letter| if letter == ' ' { '-' } else { letter.to_ascii_lowercase() }).collect()
    };
    Ok(text.lines().filter_map(|line| line.strip_prefix('#')).any(|line| slug(line.trim_start_matches('#')) == anchor))
}

#[cfg(test)]
mod tests {
    use dayfly_test_support::ScratchPath;

    use super::*;

    #[test]
    fn broken_links_and_paths_are_reported() -> Result<()> {
        let directory = ScratchPath::new("pages");
        fs::create_dir_all(directory.join("docs"))?;
        let page = "# A page\n[here](docs/b.md#two-words) [gone](docs/c.md) [gone](docs/b.md#three)\n`docs/b.md` `src/gone.rs`\n";
        fs::write(directory.join("a.md"), page)?;
        fs::write(directory.join("docs/b.md"), "## Two words\n[up](../a.md)\n")?;
        let expected = ["a.md: the link docs/c.md", "a.md: the link docs/b.md#three", "a.md: src/gone.rs"];
        assert_eq!(broken_references(&directory)?, expected);
        Ok(())
    }
}
