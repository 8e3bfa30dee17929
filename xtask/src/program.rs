//! Builds the `dayfly` binary, which embeds the component.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use anyhow::{Context, Error, Result};
use clap::Args;

use crate::command;
use crate::component::{self, BuiltComponent};
use crate::test_build;
use crate::toolchain::{self, Toolchain, ToolchainKind};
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
    /// the build of `cargo build --release`, so neither command repeats the work of the other.
    pub fn build(workspace: &Workspace, forced: Option<ToolchainKind>, features: &[&str]) -> Result<Self> {
        let toolchain = Toolchain::find(workspace, forced)?;
        let mut cargo = workspace.cargo();
        cargo.args(["build", "--release"]).args(features.iter().flat_map(|feature| ["--features", feature]));
        if forced.is_some() {
            // Cargo would keep a component that another toolchain has built.
            command::run(cargo.env(component::VARIABLE, BuiltComponent::build(workspace, &toolchain)?.path))?;
        } else {
            // `dayfly-embed` builds the component too, but cargo would start it last. The component
            // is optimized on one core, so start it first, beside the native crates.
            cargo.env(toolchain::VARIABLE, toolchain.name());
            thread::scope(|scope| {
                let component = scope.spawn(|| BuiltComponent::build(workspace, &toolchain));
                let native = command::run(&mut cargo);
                command::joined(component).and(native)
            })?;
        }
        let program = Self(workspace.target.join("release").join("dayfly"));
        eprintln!("xtask: {} is ready", workspace.display_path(&program.0));
        Ok(program)
    }

    /// Builds all binaries of the test build, and returns its `dayfly`.
    pub fn build_for_tests(workspace: &Workspace, component: &BuiltComponent) -> Result<Self> {
        test_build::build_binaries(workspace, component)?;
        Ok(Self::of_test_build(workspace))
    }

    pub fn of_test_build(workspace: &Workspace) -> Self {
        Self(test_build::directory(workspace).join("dayfly"))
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
        let error = self.command().args(arguments).exec();
        Err::<(), _>(error).with_context(|| format!("cannot run {}", self.0.display())).unwrap_err()
    }
}
