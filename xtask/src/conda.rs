//! Installs programs from conda-forge into the target directory.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::command;
use crate::workspace::Workspace;

const DOWNLOAD_LIMIT: Duration = Duration::from_secs(300);

/// Installs `name=version` unless it is already installed, and returns its prefix. Returns `None`
/// if the installation needs micromamba and that is not on the PATH.
pub fn find_or_install(workspace: &Workspace, package: &str) -> Result<Option<PathBuf>> {
    let directory = format!("tools/{}", package.replace('=', "-"));
    let prefix = workspace.target.join(&directory);
    // The marker file is written last, so that an interrupted installation is retried.
    let marker = prefix.join("installed");
    if !marker.exists() {
        if !command::is_installed("micromamba") {
            return Ok(None);
        }
        eprintln!("xtask: installing {package} from conda-forge");
        let mut create = Command::new("micromamba");
        create.args(["create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge", package]);
        command::run_within(create.arg("--prefix").arg(workspace.cleared(directory)?), DOWNLOAD_LIMIT)
            .with_context(|| format!("cannot install {package} from conda-forge"))?;
        std::fs::write(marker, "")?;
    }
    Ok(Some(prefix))
}
