//! Builds the `dayfly` binary, which embeds the component.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use anyhow::{Context, Error, Result};
use clap::Args;

use crate::command;
use crate::component::{self, BuiltComponent, ComponentProfile};
use crate::os;
use crate::quick_build;
use crate::workspace::Workspace;

#[derive(Args)]
pub struct BinaryArgs {
    /// Use this `dayfly` binary, built for this machine, instead of compiling one.
    #[arg(long, value_name = "PATH")]
    pub program: Option<PathBuf>,
}

impl BinaryArgs {
    /// Returns the binary that `--program` names, or else the result of `build`.
    pub fn or_else(&self, build: impl FnOnce() -> Result<DayflyBinary>) -> Result<DayflyBinary> {
        let Some(path) = &self.program else { return build() };
        path.canonicalize().map(DayflyBinary).with_context(|| format!("--program {}", path.display()))
    }
}

pub struct DayflyBinary(PathBuf);

impl DayflyBinary {
    /// Builds the binary that users run, with these additional cargo features. Without any, it is
    /// the build of `cargo build --release --package dayfly`.
    pub fn build(workspace: &Workspace, features: &[&str]) -> Result<Self> {
        let mut cargo = workspace.cargo();
        cargo
            .args(["build", "--release", "--package", "dayfly"])
            .args(features.iter().flat_map(|feature| ["--features", feature]));
        run_beside_component(workspace, ComponentProfile::Shipped, cargo)?;
        Ok(Self(workspace.target.join("release").join(os::executable("dayfly"))).announced(workspace))
    }

    /// Builds the binary that `cargo xtask test` reuses.
    pub fn build_quickly(workspace: &Workspace) -> Result<Self> {
        let mut cargo = quick_build::native(workspace, "build");
        cargo.args(["--bin", "dayfly", quick_build::WITH_TEST_FEATURES]);
        run_beside_component(workspace, ComponentProfile::Quick, cargo)?;
        Ok(Self::of_quick_build(workspace).announced(workspace))
    }

    fn announced(self, workspace: &Workspace) -> Self {
        eprintln!("xtask: {} is ready", workspace.display_path(&self.0));
        self
    }

    /// Builds all binaries of the quick build, and returns its `dayfly`.
    pub fn build_for_tests(workspace: &Workspace, component: &BuiltComponent) -> Result<Self> {
        quick_build::build_binaries(workspace, component)?;
        Ok(Self::of_quick_build(workspace))
    }

    pub fn of_quick_build(workspace: &Workspace) -> Self {
        Self(quick_build::directory(workspace).join(os::executable("dayfly")))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn command(&self) -> Command {
        Command::new(&self.0)
    }

    /// Replaces this process with `dayfly`, so that it receives Ctrl-C and sets the exit code.
    /// Returns only if `exec` fails.
    pub fn exec(self, arguments: &[OsString]) -> Error {
        let error = os::exec(self.command().args(arguments));
        Err::<(), _>(error).with_context(|| format!("cannot run {}", self.0.display())).unwrap_err()
    }
}

/// Builds the component, and runs a build of the binary that embeds it.
fn run_beside_component(workspace: &Workspace, profile: ComponentProfile, mut cargo: Command) -> Result<()> {
    let build_component = || BuiltComponent::build_as(workspace, profile);
    if cfg!(windows) {
        // The build script might have to replace the running xtask, which Windows forbids.
        return command::run(cargo.env(component::VARIABLE, build_component()?.path));
    }
    // `dayfly-embed` builds the component too, but cargo would start it last. Much of that build
    // uses one core, so start it first, beside the native crates.
    thread::scope(|scope| {
        let component = scope.spawn(build_component);
        let native = command::run(&mut cargo);
        command::joined(component).and(native)
    })
}
