//! Builds the source package: one tarball from which `cargo install` works without git or a
//! WebAssembly toolchain.
//!
//! It contains the whole workspace and the built component. `cargo package` is not used, because it
//! creates a `.crate` per package. Those only resolve through a registry, and lose the workspace's
//! profile settings, which make the binary faster.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::command;
use crate::component::BuiltComponent;
use crate::workspace::Workspace;

/// Name of the tarball, without its extension, and of its top-level directory.
pub const NAME: &str = concat!("dayfly-", env!("CARGO_PKG_VERSION"));

/// Builds the source package, prints installation instructions, and returns its path.
pub fn package(workspace: &Workspace, component: &BuiltComponent) -> Result<PathBuf> {
    let path = workspace.target.join("package").join(NAME).with_added_extension("tar.gz");
    fs::create_dir_all(path.with_file_name(""))?;
    let mut archive = workspace.git();
    archive.args(["archive", "--format", "tar.gz", "--output"]).arg(&path);
    // Add the component in `crates/embed`, where the build script looks for it.
    archive.arg(format!("--prefix={NAME}/crates/embed/")).arg("--add-file").arg(&component.path);
    command::run(archive.arg(format!("--prefix={NAME}/")).arg(snapshot(workspace)?))?;
    eprintln!("xtask: {:>8} kB  {}", fs::metadata(&path)?.len().div_ceil(1000), workspace.display_path(&path));
    eprintln!("xtask: install it with `tar xf {NAME}.tar.gz && cargo install --locked --path {NAME}/hosts/native`");
    Ok(path)
}

/// Returns a commit with the current contents of all tracked files. Untracked files are not
/// included.
pub fn snapshot(workspace: &Workspace) -> Result<String> {
    let changed = command::capture(workspace.git().args(["stash", "create"])).context("not a git repository")?;
    Ok(if changed.is_empty() { "HEAD".to_owned() } else { changed.trim_end().to_owned() })
}
