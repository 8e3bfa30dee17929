//! Runs clippy on all code, including tests, and then rustdoc. Both run at low CPU priority.

use anyhow::Result;

use crate::command;
use crate::component::{self, BuiltComponent};
use crate::spin;
use crate::toolchain::Toolchain;
use crate::workspace::Workspace;

pub fn run(workspace: &Workspace, toolchain: &Toolchain, component: &BuiltComponent) -> Result<()> {
    let mut clippy = workspace.cargo();
    clippy.args(["clippy", "--workspace", "--all-targets", "--release", "--", "-D", "warnings"]);
    command::run(&mut command::low_priority(clippy.env(component::VARIABLE, &component.path)))?;
    let mut doc = workspace.cargo();
    doc.args(["doc", "--workspace", "--no-deps", "--release", "--lib", "--bins", "--examples"])
        .env("RUSTDOCFLAGS", "-D warnings");
    command::run(&mut command::low_priority(doc.env(component::VARIABLE, &component.path)))?;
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
