//! Clippy on all code, tests included, and rustdoc. Both run at low priority.

use anyhow::Result;

use crate::command;
use crate::component::{self, Component};
use crate::spin;
use crate::toolchain::Toolchain;
use crate::workspace::Workspace;

pub fn run(workspace: &Workspace, toolchain: &Toolchain, component: &Component) -> Result<()> {
    let mut clippy = workspace.cargo();
    clippy.args(["clippy", "--workspace", "--all-targets", "--release", "--", "-D", "warnings"]);
    command::run(&mut command::yielding(clippy.env(component::VARIABLE, &component.path)))?;
    let mut doc = workspace.cargo();
    doc.args(["doc", "--workspace", "--no-deps", "--release", "--lib", "--bins", "--examples"])
        .env("RUSTDOCFLAGS", "-D warnings");
    command::run(&mut command::yielding(doc.env(component::VARIABLE, &component.path)))?;
    fuzz_targets(workspace)?;
    spin::lint_guest(workspace, toolchain)
}

/// They are a workspace of their own, which nothing else compiles.
fn fuzz_targets(workspace: &Workspace) -> Result<()> {
    let mut clippy = workspace.cargo();
    clippy.args(["clippy", "--manifest-path", "component/core/fuzz/Cargo.toml", "--locked", "--", "-D", "warnings"]);
    // Named, so that it is not compiled: nothing is linked, and it would take a C++ compiler.
    command::run(&mut command::yielding(clippy.env("CUSTOM_LIBFUZZER_PATH", workspace.target.join("libfuzzer.a"))))
}
