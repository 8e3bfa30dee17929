//! Builds two wheels: the pure Python client, and a platform wheel that also installs the `dayfly`
//! binary on the `PATH`.

use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::{Staging, VERSION, write};
use crate::command;
use crate::lambda::newest_glibc;
use crate::pypi::Virtualenv;
use crate::workspace::Workspace;

const TOOLS: [&str; 2] = ["hatchling==1.33.0", "wheel==0.48.0"];

fn tools(workspace: &Workspace) -> Result<Virtualenv> {
    Virtualenv::find_or_install(workspace, "wheels", &TOOLS)
}

/// Builds the pure wheel, and returns its path.
pub(super) fn make_client(workspace: &Workspace, output: &Path) -> Result<PathBuf> {
    let mut build = tools(workspace)?.command("hatchling")?;
    build.current_dir(workspace.root.join("clients/python"));
    command::capture(build.args(["build", "--target", "wheel", "--directory"]).arg(output))?;
    let pure = output.join(format!("dayfly-{VERSION}-py3-none-any.whl"));
    ensure!(pure.exists(), "the version in clients/python/pyproject.toml is not {VERSION}");
    Ok(pure)
}

pub(super) fn make(staging: &Staging<'_>) -> Result<()> {
    let (tools, name) = (tools(staging.workspace)?, format!("dayfly-{VERSION}"));
    let pure = make_client(staging.workspace, &staging.output)?;
    command::capture(tools.command("wheel")?.args(["unpack", "--dest"]).args([&staging.scratch, &pure]))?;
    let root = staging.scratch.join(&name);
    staging.copy_program(&root.join(format!("{name}.data/scripts")))?;
    let (major, minor) =
        newest_glibc(&fs::read(&staging.program)?).context("the binary is not linked against glibc")?;
    let tag = format!("py3-none-manylinux_{major}_{minor}_{ARCH}");
    let description = format!("Wheel-Version: 1.0\nGenerator: dayfly-xtask\nRoot-Is-Purelib: false\nTag: {tag}\n");
    write(&root.join(format!("{name}.dist-info/WHEEL")), description)?;
    command::capture(tools.command("wheel")?.args(["pack", "--dest-dir"]).args([&staging.output, &root])).map(drop)
}
