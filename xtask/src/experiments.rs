//! `cargo xtask experiments`: runs `dayfly experiment tables` to update
//! crates/experiments/results.md, recording the current commit with each run.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use clap::Args;

use crate::command;
use crate::workspace::Workspace;

/// The generated results document, relative to the workspace root. `LIST` defines its tables and
/// runs.
const DOCUMENT: &str = "crates/experiments/results.md";
const LIST: &str = "crates/experiments/tables.toml";

#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct ExperimentsArgs {
    /// Run only these tables (named as in tables.toml), scenarios or individual runs, for example
    /// --only churn "advertisement-server --replicas 4001".
    #[arg(long, value_name = "NAME", num_args = 1..)]
    only: Vec<String>,
    /// Also run the large sizes, up to 10,001 replicas. These need gigabytes of memory and take a
    /// long time.
    #[arg(long)]
    large: bool,
    /// Threads per run; 1 uses the least CPU time [default: number of CPUs].
    #[arg(long, value_name = "N")]
    threads: Option<u16>,
    /// Directory for cached reports [default: target/experiments].
    #[arg(long, value_name = "DIR")]
    out: Option<OsString>,
}

/// Returns the `dayfly` arguments that run the selected experiments and update the document.
pub fn arguments(workspace: &Workspace, options: &ExperimentsArgs) -> Result<Vec<OsString>> {
    let reports = options.out.clone().unwrap_or_else(|| workspace.target.join("experiments").into());
    let mut arguments: Vec<OsString> = vec!["experiment".into(), "tables".into(), workspace.root.join(LIST).into()];
    arguments.extend(["--document".into(), workspace.root.join(DOCUMENT).into(), "--reports".into(), reports]);
    arguments.extend(commit(&workspace.root)?.into_iter().flat_map(|commit| ["--note".into(), commit.into()]));
    arguments.extend(options.large.then(|| "--large".into()));
    arguments.extend(options.threads.map(|threads| format!("--threads={threads}").into()));
    arguments.extend(options.only.iter().flat_map(|name| ["--only".into(), name.into()]));
    Ok(arguments)
}

/// Returns the short hash of `HEAD`, with a suffix if tracked files other than the results document
/// are modified. Returns `None` outside a git repository.
fn commit(root: &Path) -> Result<Option<String>> {
    if !root.join(".git").exists() {
        return Ok(None);
    }
    let git = |arguments: &[&str]| {
        command::capture(Command::new("git").current_dir(root).args(arguments))
            .context("cannot get the current commit from git")
    };
    let commit = git(&["rev-parse", "--short=12", "HEAD"])?;
    let changed = git(&["status", "--porcelain", "--untracked-files=no"])?;
    let is_changed = changed.lines().any(|line| !line.ends_with(DOCUMENT));
    Ok(Some(format!("{}{}", commit.trim(), if is_changed { ", changed" } else { "" })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_forwarded() {
        let workspace = Workspace { root: "/nowhere".into(), target: "/target".into() };
        let options = ExperimentsArgs {
            only: vec!["gset".to_owned(), "churn".to_owned()],
            large: true,
            threads: Some(1),
            out: None,
        };
        let actual = arguments(&workspace, &options).expect("no repository is needed");
        let actual: Vec<_> = actual.iter().map(|argument| argument.to_string_lossy()).collect();
        assert_eq!(actual[..3], ["experiment", "tables", "/nowhere/crates/experiments/tables.toml"]);
        assert_eq!(
            actual[3..7],
            ["--document", "/nowhere/crates/experiments/results.md", "--reports", "/target/experiments"]
        );
        assert_eq!(actual[7..], ["--large", "--threads=1", "--only", "gset", "--only", "churn"]);
    }
}
