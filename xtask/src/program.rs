//! Builds the `dayfly` binary, which embeds the component, and creates cargo commands for the
//! packages that depend on wasmtime.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use anyhow::{Context, Error, Result};
use clap::Args;

use crate::command;
use crate::component::{self, BuiltComponent};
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
        let program = Self::built(workspace);
        eprintln!("xtask: {} is ready", workspace.display_path(&program.0));
        Ok(program)
    }

    /// Builds the binary with the features of the test build, whose artifacts it shares.
    pub fn build_for_tests(workspace: &Workspace, component: &BuiltComponent) -> Result<Self> {
        command::run(cargo_build(workspace, component, "release").args(["--bin", "dayfly"]))?;
        Ok(Self::built(workspace))
    }

    pub fn built(workspace: &Workspace) -> Self {
        Self(workspace.target.join("release").join("dayfly"))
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

/// Returns a `cargo build` command for binaries that shares its artifacts with the test build.
pub fn cargo_build(workspace: &Workspace, component: &BuiltComponent, profile: &str) -> Command {
    let mut cargo = cargo_on_hosts(workspace, component, "build");
    // There are no examples, but `--examples` enables the features of dev-dependencies, as a test
    // build does.
    cargo.args(["--profile", profile, "--examples"]);
    cargo
}

/// Packages that are built together in the release profile: those that depend on wasmtime, the
/// simulation (which is too slow unoptimised), and packages that share their dependencies.
pub const PACKAGES: [&str; 13] = [
    "dayfly-cli",
    "dayfly-conformance",
    "dayfly-embed",
    "dayfly-engine",
    "dayfly-experiments",
    "dayfly",
    "dayfly-lambda",
    "dayfly-local-cluster",
    "dayfly-outside-host",
    "dayfly-server",
    "dayfly-simulation",
    "dayfly-spin-emulator",
    "dayfly-tests",
];

/// Returns a cargo command that selects all packages that depend on wasmtime, for use with a
/// release-like profile.
///
/// The selection is always the same, because cargo unifies features across the selected packages. A
/// different selection could rebuild wasmtime, which takes minutes.
pub fn cargo_on_hosts(workspace: &Workspace, component: &BuiltComponent, subcommand: &str) -> Command {
    let mut cargo = workspace.cargo();
    cargo.arg(subcommand).env(component::VARIABLE, &component.path);
    cargo.env("RUSTC_WORKSPACE_WRAPPER", workspace.root.join("xtask/unoptimised-tests.sh"));
    for package in PACKAGES {
        cargo.args(["--package", package]);
    }
    cargo
}
