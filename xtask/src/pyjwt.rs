//! Installs PyJWT, the independent library that signs tokens in the identity provider tests.

use std::process::Command;

use anyhow::Result;

use crate::pypi::Virtualenv;
use crate::workspace::Workspace;

const PACKAGES: [&str; 2] = ["PyJWT==2.16.0", "cryptography==51.0.1"];

/// Exports the path of a Python interpreter that has PyJWT to a test command.
pub fn export_to(workspace: &Workspace, command: &mut Command) -> Result<()> {
    command.env("DAYFLY_TEST_PYJWT", Virtualenv::find_or_install(workspace, "pyjwt", &PACKAGES)?.path("python"));
    Ok(())
}
