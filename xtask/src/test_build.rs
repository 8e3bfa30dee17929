//! The build that all test commands share: the whole workspace, in the dev profile.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::command;
use crate::component::{self, BuiltComponent};
use crate::workspace::Workspace;

/// The changes to the dev profile that make a full build fastest and its code fast enough for the
/// simulation. Plain `cargo test` stays incremental.
pub const ONE_OFF_SETTINGS: [(&str, &str); 3] =
    [("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_DEBUG", "false"), ("CARGO_PROFILE_DEV_CODEGEN_UNITS", "1")];

/// Returns a cargo command that selects every package.
///
/// The selection is always the same, because cargo unifies features across the selected packages. A
/// different selection could rebuild wasmtime, which takes minutes.
pub fn cargo(workspace: &Workspace, component: &BuiltComponent, subcommand: &str) -> Command {
    let mut cargo = workspace.cargo();
    cargo.args([subcommand, "--workspace"]).env(component::VARIABLE, &component.path);
    cargo.env("RUSTC_WORKSPACE_WRAPPER", wrapper(workspace, "test-build"));
    cargo.envs(ONE_OFF_SETTINGS);
    cargo
}

/// Builds the binaries that tests start: `dayfly`, the emulators and the soak test.
pub fn build_binaries(workspace: &Workspace, component: &BuiltComponent) -> Result<()> {
    // There are no examples, but `--examples` enables the features of dev-dependencies, as
    // `--tests` does.
    command::run(cargo(workspace, component, "build").args(["--bins", "--examples"]))
}

/// Returns the path of a script that cargo runs in place of a compiler.
pub fn wrapper(workspace: &Workspace, name: &str) -> PathBuf {
    workspace.root.join(format!("xtask/wrappers/{name}.sh"))
}

/// Returns the directory of the binaries, and of the packages that are made from them.
pub fn directory(workspace: &Workspace) -> PathBuf {
    workspace.target.join("debug")
}
