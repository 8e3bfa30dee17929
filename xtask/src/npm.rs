//! Installs the dependencies of the npm projects, and runs their scripts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::command;
use crate::workspace::Workspace;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The oldest supported major version of Node.js.
const NODE_MIN: u32 = 26;

/// Time limit for installing one project's dependencies.
const INSTALL_LIMIT: Duration = Duration::from_secs(900);

/// Returns a command for npm. On Windows it is a batch file, which `Command` would not find.
pub fn command() -> Command {
    Command::new(command::find("npm").unwrap_or_else(|| "npm".into()))
}

/// Packs the project in `directory` into `output`, and returns the tarball's path.
pub fn pack(workspace: &Workspace, directory: &Path, name: &str, output: &Path) -> Result<PathBuf> {
    fs::create_dir_all(output)?;
    let mut pack = command();
    pack.current_dir(directory).args(["pack", "--loglevel", "warn", "--no-update-notifier"]);
    // Use a temporary cache, or the user's npm cache would keep a copy of every build.
    pack.arg("--cache").arg(workspace.cleared(format!("npm-cache/{name}"))?);
    let printed = command::capture(pack.arg("--pack-destination").arg(output))?;
    let file = format!("{name}-{VERSION}.tgz");
    ensure!(printed.trim_end().ends_with(&file), "the version in the package.json of {name} is not {VERSION}");
    Ok(output.join(file))
}

/// Runs `npm ci` in a directory of the workspace, unless it has already succeeded with the current
/// lock file.
pub fn install(workspace: &Workspace, directory: &str) -> Result<()> {
    require_node()?;
    let directory = workspace.root.join(directory);
    let lock = fs::read(directory.join("package-lock.json")).with_context(|| directory.display().to_string())?;
    let marker = directory.join("node_modules/.installed-lock.json");
    if !fs::read(&marker).is_ok_and(|installed| installed == lock) {
        let mut install = command();
        install.current_dir(directory).args(["ci", "--include=dev", "--no-audit", "--no-fund"]);
        // xtask's stdout may be parsed by another program.
        command::run_within(install.stdout(std::io::stderr()), INSTALL_LIMIT)?;
        fs::write(marker, lock)?;
    }
    Ok(())
}

fn require_node() -> Result<()> {
    let advice = format!("install Node.js {NODE_MIN} or later from https://nodejs.org");
    let version = command::capture(Command::new("node").arg("--version")).context(advice.clone())?;
    let major = version.trim_start_matches('v').split('.').next().and_then(|it| it.parse::<u32>().ok());
    ensure!(major >= Some(NODE_MIN), "found Node.js {}: {advice}", version.trim_end());
    Ok(())
}

/// Returns the command that runs a script of the project in `directory`.
pub fn script(workspace: &Workspace, directory: &str, name: &str) -> Command {
    let mut npm = command();
    npm.current_dir(workspace.root.join(directory)).args(["run", name]);
    npm
}
