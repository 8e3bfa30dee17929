//! Builds the npm package `dayfly-embedded` (hosts/node).

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::component::BuiltComponent;
use crate::workspace::Workspace;
use crate::{command, host_component, npm};

pub const DIRECTORY: &str = "hosts/node";

/// Builds and transpiles the components that are shipped, so that the package can be imported in
/// place. Returns its directory.
pub fn build(workspace: &Workspace) -> Result<PathBuf> {
    let replica = BuiltComponent::build(workspace)?;
    transpile(workspace, &replica, &host_component::build(workspace, replica.profile)?)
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
    let tarball = npm::pack(workspace, &workspace.root.join(DIRECTORY), "dayfly-embedded", output)?;
    eprintln!("xtask: {} is ready", workspace.display_path(&tarball));
    Ok(tarball)
}
