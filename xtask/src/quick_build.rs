//! The build that `up` and all test commands share. It uses the dev profile, in which little is
//! optimised.
//!
//! Cargo unifies features across the selected packages, and a change of features can rebuild
//! wasmtime. There are therefore only two selections: [`native`] and [`cargo`].

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::command;
use crate::component::{self, BuiltComponent, ComponentProfile};
use crate::workspace::Workspace;

/// The changes to the dev profile that make a full build fastest and its code fast enough for the
/// simulation. Plain `cargo test` stays incremental, and shares only the dependencies.
const ONE_OFF_SETTINGS: [(&str, &str); 3] =
    [("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_DEBUG", "false"), ("CARGO_PROFILE_DEV_CODEGEN_UNITS", "1")];

/// The changes to the dev profile that make a rebuild after an edit fastest.
const INCREMENTAL_SETTINGS: [(&str, &str); 2] = [("CARGO_INCREMENTAL", "1"), ("CARGO_PROFILE_DEV_DEBUG", "false")];

/// There are no examples, but like `--tests`, this flag enables the features of dev-dependencies.
pub const WITH_TEST_FEATURES: &str = "--examples";

/// The feature of `dayfly-tests` that adds the emulators and the tests that need them.
pub const ALL_HOSTS: &str = "all-hosts";

/// The packages that neither the `dayfly` binary nor its tests need.
const NOT_NATIVE: [&str; 8] = [
    "dayfly-benches",
    "dayfly-lambda",
    "dayfly-replica",
    "dayfly-runtime",
    "dayfly-runtime-component",
    "dayfly-spin",
    "dayfly-spin-emulator",
    "xtask",
];

/// Returns a cargo command for the `dayfly` binary and its tests. It embeds the quick component.
pub fn native(workspace: &Workspace, subcommand: &str) -> Command {
    let mut cargo = in_workspace(workspace, subcommand, &ONE_OFF_SETTINGS);
    cargo.args(NOT_NATIVE.iter().flat_map(|package| ["--exclude", package]));
    cargo
}

/// Returns a cargo command that selects every package, and embeds `component`. With the quick
/// component, the workspace's crates are compiled incrementally.
pub fn cargo(workspace: &Workspace, component: &BuiltComponent, subcommand: &str) -> Command {
    let mut cargo = without_component(workspace, subcommand, component.profile);
    cargo.env(component::VARIABLE, &component.path);
    cargo
}

fn without_component(workspace: &Workspace, subcommand: &str, profile: ComponentProfile) -> Command {
    let mut cargo = match profile {
        ComponentProfile::Shipped => in_workspace(workspace, subcommand, &ONE_OFF_SETTINGS),
        ComponentProfile::Quick => in_workspace(workspace, subcommand, &INCREMENTAL_SETTINGS),
    };
    cargo.args(["--features", &format!("dayfly-tests/{ALL_HOSTS}")]);
    cargo
}

fn in_workspace(workspace: &Workspace, subcommand: &str, settings: &[(&str, &str)]) -> Command {
    let mut cargo = workspace.cargo();
    cargo.args([subcommand, "--workspace"]).envs(settings.iter().copied());
    if cfg!(unix) {
        cargo.env("RUSTC_WORKSPACE_WRAPPER", workspace.root.join("xtask/rustc-wrapper.sh"));
    }
    cargo
}

/// Builds the Spin emulator, and so wasmtime. This large part of the build does not need the
/// component, and can use the cores that the component's build leaves idle.
pub fn build_wasmtime(workspace: &Workspace) -> Result<()> {
    let mut build = without_component(workspace, "build", ComponentProfile::Shipped);
    command::run(&mut command::low_priority(build.args(["--bin", "spin-emulator", WITH_TEST_FEATURES])))
}

/// Builds the binaries that tests start: `dayfly`, the emulators and the soak test.
pub fn build_binaries(workspace: &Workspace, component: &BuiltComponent) -> Result<()> {
    command::run(cargo(workspace, component, "build").args(["--bins", WITH_TEST_FEATURES]))
}

/// Returns the directory of the binaries, and of the packages that are made from them.
pub fn directory(workspace: &Workspace) -> PathBuf {
    workspace.target.join("debug")
}
