//! Builds the npm package `dayfly-embedded` (hosts/node).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::component::BuiltComponent;
use crate::toolchain::Toolchain;
use crate::workspace::Workspace;
use crate::{command, debian, host_component};

pub const DIRECTORY: &str = "hosts/node";

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Builds and transpiles both components, so that the package can be imported in place. Returns
/// its directory.
pub fn build(workspace: &Workspace, toolchain: &Toolchain) -> Result<PathBuf> {
    let components = [BuiltComponent::build(workspace, toolchain)?, host_component::build(workspace, toolchain)?];
    let directory = workspace.root.join(DIRECTORY);
    install_dependencies(&directory)?;
    let paths = components.map(|component| component.path);
    command::run(Command::new("node").current_dir(&directory).arg("build/index.js").args(paths))?;
    Ok(directory)
}

/// Packs the files that [`build`] has written into a tarball in `output`, and returns its path.
pub fn pack(workspace: &Workspace, output: &Path) -> Result<PathBuf> {
    fs::create_dir_all(output)?;
    let mut pack = Command::new("npm");
    pack.current_dir(workspace.root.join(DIRECTORY)).args(["pack", "--loglevel", "warn", "--no-update-notifier"]);
    // Use a temporary cache, or the user's npm cache would keep a copy of every build.
    pack.arg("--cache").arg(workspace.cleared("embedded-npm-cache")?);
    let name = command::capture(pack.arg("--pack-destination").arg(output))?;
    let expected = format!("dayfly-embedded-{VERSION}.tgz");
    ensure!(name.trim() == expected, "the version in hosts/node/package.json is not {VERSION}");
    let tarball = output.join(expected);
    eprintln!("xtask: {} is ready", workspace.display_path(&tarball));
    Ok(tarball)
}

/// Runs `npm ci`, unless it has already succeeded with the current lock file.
fn install_dependencies(directory: &Path) -> Result<()> {
    debian::require(&[("npm", "npm")])?;
    let lock = fs::read(directory.join("package-lock.json"))?;
    let marker = directory.join("node_modules/.installed-lock.json");
    if !fs::read(&marker).is_ok_and(|installed| installed == lock) {
        let install = ["ci", "--include=dev", "--no-audit", "--no-fund"];
        command::capture(Command::new("npm").current_dir(directory).args(install))?;
        fs::write(marker, lock)?;
    }
    Ok(())
}
