//! Installs the dependencies of the npm projects, and runs their scripts.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::workspace::Workspace;
use crate::{command, debian};

/// Time limit for installing one project's dependencies.
const INSTALL_LIMIT: Duration = Duration::from_secs(900);

/// Runs `npm ci` in a directory of the workspace, unless it has already succeeded with the current
/// lock file.
pub fn install(workspace: &Workspace, directory: &str) -> Result<()> {
    debian::require(&[("npm", "npm")])?;
    let directory = workspace.root.join(directory);
    let lock = fs::read(directory.join("package-lock.json")).with_context(|| directory.display().to_string())?;
    let marker = directory.join("node_modules/.installed-lock.json");
    if !fs::read(&marker).is_ok_and(|installed| installed == lock) {
        let mut install = Command::new("npm");
        install.current_dir(directory).args(["ci", "--include=dev", "--no-audit", "--no-fund"]);
        // xtask's stdout may be parsed by another program.
        command::run_within(install.stdout(std::io::stderr()), INSTALL_LIMIT)?;
        fs::write(marker, lock)?;
    }
    Ok(())
}

/// Returns the command that runs a script of the project in `directory`.
pub fn script(workspace: &Workspace, directory: &str, name: &str) -> Command {
    let mut npm = Command::new("npm");
    npm.current_dir(workspace.root.join(directory)).args(["run", name]);
    npm
}
