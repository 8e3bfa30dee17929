//! Provides the replica components of earlier commits for the rolling upgrade tests. That of the
//! previous release is stored in the repository. Others are built from git with the current
//! toolchain, and cached.

use std::env;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::command;
use crate::component::{self, BuiltComponent, ComponentProfile};
use crate::quick_build;
use crate::workspace::Workspace;

/// Environment variable that passes the earlier components to tests, as a `PATH`-style list. Each
/// file is in a directory named after its commit.
const VARIABLE: &str = "DAYFLY_TEST_EARLIER";

/// The file that names the previous release.
const PIN: &str = "tests/upgrade.toml";
/// The directory that holds its component.
const STORED: &str = "tests/fixtures/components";

/// Path of the component built from an earlier commit.
#[derive(Debug)]
pub struct EarlierBuild(PathBuf);

impl EarlierBuild {
    /// Returns the stored component of the release in [`PIN`].
    pub fn pinned(workspace: &Workspace) -> Result<Self> {
        let text = fs::read_to_string(workspace.root.join(PIN)).with_context(|| format!("cannot read {PIN}"))?;
        let pin: toml::Table = text.parse().with_context(|| format!("in {PIN}"))?;
        let commit = pin.get("commit").and_then(toml::Value::as_str).with_context(|| format!("{PIN} has no commit"))?;
        let path = workspace.root.join(STORED).join(commit).join("dayfly-replica.wasm");
        ensure!(
            path.is_file(),
            "{PIN} pins {commit}, but its component is not stored: run `cargo xtask upgrade {commit}`, and copy \
             target/earlier/{commit} into {STORED}"
        );
        Ok(Self(path))
    }

    /// Builds the component of a commit, unless it is already cached.
    pub fn build(workspace: &Workspace, revision: &str) -> Result<Self> {
        let path_of = |commit: &str| workspace.target.join("earlier").join(commit).join("dayfly-replica.wasm");
        // If `revision` is a full hash whose component is cached, skip resolving it, so that no git
        // history is needed.
        let commit = if path_of(revision).exists() { revision.to_owned() } else { resolve(workspace, revision)? };
        let path = path_of(&commit);
        if !path.exists() {
            let earlier = check_out(workspace, &commit)?;
            let bytes = component::compile(&earlier, ComponentProfile::Shipped, "dayfly-replica", &[])
                .with_context(|| format!("the component of {revision} does not compile"))?;
            component::write_if_changed(&path, &bytes)?;
        }
        eprintln!("xtask: {} is the Wasm component built from {revision}", workspace.display_path(&path));
        Ok(Self(path))
    }
}

/// Passes a test command the paths of the components that were built from earlier commits.
pub fn export_to(earlier: &[EarlierBuild], command: &mut Command) -> Result<()> {
    let paths = env::join_paths(earlier.iter().map(|earlier| &earlier.0));
    command.env(VARIABLE, paths.context("the path of the target directory contains a path list separator")?);
    Ok(())
}

/// Runs the rolling upgrade tests against `revisions`, or against the previous release if none
/// are given.
pub fn test(workspace: &Workspace, revisions: &[String]) -> Result<()> {
    let earlier = match revisions {
        [] => vec![EarlierBuild::pinned(workspace)?],
        _ => revisions.iter().map(|revision| EarlierBuild::build(workspace, revision)).collect::<Result<_>>()?,
    };
    let component = BuiltComponent::build(workspace)?;
    let mut test = quick_build::cargo(workspace, &component, "test");
    export_to(&earlier, &mut test)?;
    command::run(test.args(["--test", "upgrade", "--", crate::test_binary::WITH_SERVICES]))
}

/// Resolves a revision to its full commit hash, fetching the history if the clone is shallow.
fn resolve(workspace: &Workspace, revision: &str) -> Result<String> {
    if let Some(commit) = find(workspace, revision)? {
        return Ok(commit);
    }
    let shallow = command::capture(workspace.git().args(["rev-parse", "--is-shallow-repository"]))
        .context("not a git repository: earlier components are built from git history")?;
    if shallow.trim_end() == "true" {
        command::run(workspace.git().args(["fetch", "--quiet", "--unshallow"])).with_context(|| {
            format!("this clone is shallow and has no commit {revision}: run `git fetch --unshallow`")
        })?;
    }
    find(workspace, revision)?.with_context(|| format!("commit {revision} not found: run `git fetch`"))
}

/// Returns the full hash of a revision, or `None` if the local repository lacks it.
fn find(workspace: &Workspace, revision: &str) -> Result<Option<String>> {
    let spec = format!("{revision}^{{commit}}");
    let found = workspace
        .git()
        .args(["rev-parse", "--verify", "--quiet", "--end-of-options", &spec])
        .output()
        .context("cannot run git, which is needed to build earlier components")?;
    let name = String::from_utf8(found.stdout)?.trim_end().to_owned();
    Ok(found.status.success().then_some(name))
}

/// Checks out a commit into a directory that all earlier commits share, so that their dependencies
/// are compiled once. Every file is recreated, or cargo could mistake the previous commit's build
/// for up to date.
fn check_out(workspace: &Workspace, commit: &str) -> Result<Workspace> {
    let directory = workspace.target.join("earlier");
    let (root, index) = (directory.join("source"), directory.join("index"));
    if root.exists() {
        fs::remove_dir_all(&root).with_context(|| format!("cannot remove {}", root.display()))?;
    }
    fs::create_dir_all(&root).with_context(|| format!("cannot create {}", root.display()))?;
    // Use a separate index file, so that the user's index is not modified.
    let with_index = |arguments: &[&str]| {
        let mut git = workspace.git();
        command::run(git.args(arguments).env("GIT_INDEX_FILE", &index))
    };
    with_index(&["read-tree", commit])?;
    with_index(&["checkout-index", "--all", "--force", &format!("--prefix={}/", root.display())])?;
    Ok(Workspace { root, target: directory.join("build") })
}
