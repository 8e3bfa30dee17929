//! Builds the npm package `dayfly-embedded` (hosts/node).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::component::BuiltComponent;
use crate::toolchain::Toolchain;
use crate::workspace::Workspace;
use crate::{command, host_component, npm};

pub const DIRECTORY: &str = "hosts/node";

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Builds and transpiles the components that are shipped, so that the package can be imported in
/// place. Returns its directory.
pub fn build(workspace: &Workspace, toolchain: &Toolchain) -> Result<PathBuf> {
    let replica = BuiltComponent::build(workspace, toolchain)?;
    transpile(workspace, &replica, &host_component::build(workspace, toolchain, replica.profile)?)
}

/// Like [`build`], for components that are already built.
pub fn transpile(workspace: &Workspace, replica: &BuiltComponent, host: &BuiltComponent) -> Result<PathBuf> {
    npm::install(workspace, DIRECTORY)?;
    let directory = workspace.root.join(DIRECTORY);
    command::run(Command::new("node").current_dir(&directory).arg("build/index.js").args([&replica.path, &host.path]))?;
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
