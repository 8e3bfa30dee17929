//! Runs clippy on all code, including tests, then rustdoc, and checks that libraries compile
//! alone. All run at low CPU priority.

use std::process::Command;

use anyhow::{Context, Result};

use crate::toolchain::{self, Toolchain};
use crate::workspace::Workspace;
use crate::{command, members, spin};

/// The package that uses the promised Rust API with default features.
const OUTSIDE_HOST: &str = "dayfly-outside-host";

/// Unless `checks_each_library` is set, only the outside host is compiled alone. Each further
/// feature set checks wasmtime again.
pub fn run(workspace: &Workspace, toolchain: &Toolchain, checks_each_library: bool) -> Result<()> {
    // No component is passed, so `dayfly-embed` builds it, as it does for `cargo build`.
    let cargo = |arguments: &[&str]| -> Command {
        command::low_priority(workspace.cargo().args(arguments).env(toolchain::VARIABLE, toolchain.name()))
    };
    command::run(&mut cargo(&["clippy", "--workspace", "--all-targets", "--release", "--", "-D", "warnings"]))?;
    let mut doc = cargo(&["doc", "--workspace", "--no-deps", "--release", "--lib", "--bins", "--examples"]);
    command::run(doc.env("RUSTDOCFLAGS", "-D warnings"))?;
    // Cargo unifies the features of the packages in one command, which hides a missing feature.
    let libraries = if checks_each_library { members::libraries(workspace)? } else { Vec::new() };
    for library in libraries.iter().map(String::as_str).chain([OUTSIDE_HOST]) {
        command::run(&mut cargo(&["check", "--release", "--lib", "--package", library]))
            .with_context(|| format!("{library} does not compile alone"))?;
    }
    fuzz_targets(workspace)?;
    spin::lint_guest(workspace, toolchain)
}

/// Lints the fuzz targets, which are a separate workspace that no other step compiles.
fn fuzz_targets(workspace: &Workspace) -> Result<()> {
    let mut clippy = workspace.cargo();
    clippy.args(["clippy", "--manifest-path", "component/core/fuzz/Cargo.toml", "--locked", "--", "-D", "warnings"]);
    // Setting a libFuzzer path skips its build, which needs a C++ compiler. Clippy does not link,
    // so the file need not exist.
    command::run(&mut command::low_priority(clippy.env("CUSTOM_LIBFUZZER_PATH", workspace.target.join("libfuzzer.a"))))
}
