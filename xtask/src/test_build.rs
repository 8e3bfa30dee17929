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

/// There are no examples, but like `--tests`, this flag enables the features of dev-dependencies.
const WITH_TEST_FEATURES: &str = "--examples";

/// Returns a cargo command that selects every package, and embeds `component`.
pub fn cargo(workspace: &Workspace, component: &BuiltComponent, subcommand: &str) -> Command {
    let mut cargo = without_component(workspace, subcommand);
    cargo.env(component::VARIABLE, &component.path);
    cargo
}

/// The selection of packages is always the same, because cargo unifies features across them. A
/// different selection could rebuild wasmtime, which takes minutes.
fn without_component(workspace: &Workspace, subcommand: &str) -> Command {
    let mut cargo = workspace.cargo();
    cargo.args([subcommand, "--workspace"]).envs(ONE_OFF_SETTINGS);
    cargo.env("RUSTC_WORKSPACE_WRAPPER", wrapper(workspace, "test-build"));
    cargo
}

/// Builds the Spin emulator, and so wasmtime. This large part of the build does not need the
/// component, and can use the cores that the component's build leaves idle.
pub fn build_wasmtime(workspace: &Workspace) -> Result<()> {
    let mut build = without_component(workspace, "build");
    command::run(&mut command::low_priority(build.args(["--bin", "spin-emulator", WITH_TEST_FEATURES])))
}

/// Builds the binaries that tests start: `dayfly`, the emulators and the soak test.
pub fn build_binaries(workspace: &Workspace, component: &BuiltComponent) -> Result<()> {
    command::run(cargo(workspace, component, "build").args(["--bins", WITH_TEST_FEATURES]))
}

/// Returns the path of a script that cargo runs in place of a compiler.
pub fn wrapper(workspace: &Workspace, name: &str) -> PathBuf {
    workspace.root.join(format!("xtask/wrappers/{name}.sh"))
}

/// Returns the directory of the binaries, and of the packages that are made from them.
pub fn directory(workspace: &Workspace) -> PathBuf {
    workspace.target.join("debug")
}
