//! Locates the workspace and its target directory, and creates cargo and git commands for them.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

/// Prefixes of the per-package environment variables that cargo sets for the programs it runs.
const PACKAGE_VARIABLE_PREFIXES: [&str; 4] = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_CRATE_", "CARGO_BIN_"];

pub struct Workspace {
    /// Absolute path of the directory with the workspace's `Cargo.toml`.
    pub root: PathBuf,
    /// Absolute path of the target directory: `CARGO_TARGET_DIR` if it is set, or else `target`.
    pub target: PathBuf,
}

impl Workspace {
    pub fn find() -> Result<Self> {
        // Prefer the run-time value, which is correct even if the checkout was moved after the
        // build.
        let manifest = env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
        let root = Path::new(&manifest).parent().context("xtask is not inside a workspace")?.to_owned();
        let target =
            env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), |directory| root.join(directory));
        Ok(Self { root, target })
    }

    /// Returns a command for the cargo that runs xtask, set up for this workspace.
    pub fn cargo(&self) -> Command {
        let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        // Remove the variables that describe xtask's own package. Build scripts such as `ring`'s
        // track them, so alternating between xtask and plain cargo would cause rebuilds.
        for (name, _) in env::vars_os() {
            if name.to_str().is_some_and(|name| PACKAGE_VARIABLE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
            {
                command.env_remove(name);
            }
        }
        command.current_dir(&self.root).env("CARGO_TARGET_DIR", &self.target);
        command
    }

    /// Returns a git command that operates on this checkout.
    pub fn git(&self) -> Command {
        let mut git = Command::new("git");
        // Mark the checkout as safe, since it may be owned by another user, as when it is mounted
        // into a container.
        git.current_dir(&self.root).arg("-c").arg(format!("safe.directory={}", self.root.display()));
        git
    }

    /// Deletes a subdirectory of `target`, if it exists, and returns its path.
    pub fn cleared(&self, directory: impl AsRef<Path>) -> Result<PathBuf> {
        let directory = self.target.join(directory);
        if directory.exists() {
            fs::remove_dir_all(&directory)
                .with_context(|| format!("cannot clear {}", self.display_path(&directory)))?;
        }
        Ok(directory)
    }

    /// Formats a path for messages, relative to the workspace root if it is inside it.
    pub fn display_path<'a>(&self, path: &'a Path) -> std::path::Display<'a> {
        path.strip_prefix(&self.root).unwrap_or(path).display()
    }
}

/// Returns cargo's home directory: `CARGO_HOME`, or `~/.cargo` by default.
pub fn cargo_home() -> Result<PathBuf> {
    match env::var_os("CARGO_HOME") {
        Some(directory) => Ok(directory.into()),
        None => Ok(env::home_dir().context("CARGO_HOME is not set and the home directory is unknown")?.join(".cargo")),
    }
}
