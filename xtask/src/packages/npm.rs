//! Builds two npm tarballs: the JavaScript client, and `dayfly-cli`, which contains the `dayfly`
//! binary.

use std::env::consts::ARCH;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use serde_json::json;

use super::{Staging, VERSION, write};
use crate::npm;
use crate::workspace::Workspace;

const CLIENT: &str = "clients/js";

pub(super) fn make(staging: &Staging<'_>) -> Result<()> {
    let cpu = match ARCH {
        "x86_64" => "x64",
        "aarch64" => "arm64",
        other => bail!("no npm CPU name is known for the architecture {other}"),
    };
    let manifest = json!({
        "name": "dayfly-cli",
        "version": VERSION,
        "description": "The command-line binary for Dayfly, a replicated CRDT database",
        "license": env!("CARGO_PKG_LICENSE"),
        "bin": { "dayfly": "bin/dayfly" },
        "os": ["linux"],
        "cpu": [cpu],
        "libc": ["glibc"],
    });
    let cli = staging.scratch.join("npm");
    write(&cli.join("package.json"), format!("{manifest:#}\n"))?;
    staging.copy_program(&cli.join("bin"))?;
    staging.copy("packaging/npm/README.md", &cli.join("README.md"))?;
    staging.copy("LICENSE", &cli.join("LICENSE"))?;
    npm::pack(staging.workspace, &cli, "dayfly-cli", &staging.output)?;
    make_client(staging.workspace, &staging.output).map(drop)
}

/// Builds the JavaScript client's tarball, and returns its path.
pub(super) fn make_client(workspace: &Workspace, output: &Path) -> Result<PathBuf> {
    // Packing builds the CommonJS copy, which needs the TypeScript compiler.
    npm::install(workspace, CLIENT)?;
    npm::pack(workspace, &workspace.root.join(CLIENT), "dayfly", output)
}
