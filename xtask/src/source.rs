//! The source package: all that `cargo install` needs of Dayfly in one file, without git and without a toolchain for
//! WebAssembly.
//!
//! It is the whole workspace with the built component, and not what `cargo package` makes. That would be a `.crate` for each of
//! the packages that the program consists of, which cargo finds only in a registry, and which lack the workspace's profiles, and
//! with them some of the program's speed.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::command;
use crate::component::Component;
use crate::workspace::Workspace;

/// The folder that is in it, and what the file is called after.
pub const NAME: &str = concat!("dayfly-", env!("CARGO_PKG_VERSION"));

/// Makes the package, tells how to install from it, and returns its file.
pub fn package(workspace: &Workspace, component: &Component) -> Result<PathBuf> {
    let path = workspace.target.join("package").join(NAME).with_added_extension("tar.gz");
    fs::create_dir_all(path.with_file_name(""))?;
    let mut archive = workspace.git();
    archive.args(["archive", "--format", "tar.gz", "--output"]).arg(&path);
    // Where the program's build looks for it.
    archive.arg(format!("--prefix={NAME}/crates/embed/")).arg("--add-file").arg(&component.path);
    command::run(archive.arg(format!("--prefix={NAME}/")).arg(snapshot(workspace)?))?;
    eprintln!("xtask: {:>8} kB  {}", fs::metadata(&path)?.len().div_ceil(1000), workspace.shown(&path));
    eprintln!(
        "xtask: whoever has it installs by `tar xf {NAME}.tar.gz && cargo install --locked --path {NAME}/hosts/native`"
    );
    Ok(path)
}

/// A commit of the files that git knows as they are now: of none that is new and was not added yet.
pub fn snapshot(workspace: &Workspace) -> Result<String> {
    let changed = command::capture(workspace.git().args(["stash", "create"])).context("this is no clone of git")?;
    Ok(if changed.is_empty() { "HEAD".to_owned() } else { changed.trim_end().to_owned() })
}
