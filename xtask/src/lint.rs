//! Runs clippy on all code, including tests, then rustdoc, and checks that libraries compile
//! alone. All run at low CPU priority.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::component::{self, BuiltComponent};
use crate::toolchain::{self, Toolchain};
use crate::workspace::Workspace;
use crate::{command, host_component, members, spin, test_build};

/// A host that uses the promised Rust API with default features.
const OUTSIDE_HOST: &str = "dayfly-outside-host";
/// The packages of the binaries that users run.
const BINARIES: [&str; 2] = ["dayfly", "dayfly-lambda"];

/// The WebAssembly-only packages, with crate types that need no linker but give the dependencies
/// the same LTO settings as the real crate types do.
const GUESTS: [(&str, &str); 2] = [(spin::GUEST, "rlib,staticlib"), (host_component::PACKAGE, "rlib")];

/// Runs all lints with cargo's own commands, which check every dependency first.
pub fn run(workspace: &Workspace, toolchain: &Toolchain) -> Result<()> {
    // No component is passed, so `dayfly-embed` builds it, as it does for `cargo build`.
    let cargo = |arguments: &[&str]| -> Command {
        command::low_priority(workspace.cargo().args(arguments).env(toolchain::VARIABLE, toolchain.name()))
    };
    command::run(&mut cargo(&["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"]))?;
    let mut doc = cargo(&["doc", "--workspace", "--no-deps", "--lib", "--bins", "--examples"]);
    command::run(doc.env("RUSTDOCFLAGS", "-D warnings"))?;
    let libraries = members::libraries(workspace)?;
    check_alone(libraries.iter().map(String::as_str).chain([OUTSIDE_HOST]).chain(BINARIES), || cargo(&["check"]))?;
    outside_the_test_build(workspace, toolchain)
}

/// Like [`run`], but reuses the test build, which clippy has compiled. It does not run rustdoc,
/// and checks only [`OUTSIDE_HOST`] alone.
pub fn run_on_test_build(workspace: &Workspace, toolchain: &Toolchain, component: &BuiltComponent) -> Result<()> {
    // Cargo repeats the warnings of the crates that it need not rebuild.
    let mut build = test_build::cargo(workspace, component, "build");
    build.args(["--bins", "--tests", "--benches", "--examples", "--message-format", "json"]);
    let built = command::low_priority(&build).output().context("cannot run cargo")?;
    let diagnostics = diagnostics(&String::from_utf8_lossy(&built.stdout));
    ensure!(diagnostics.is_empty(), "clippy reports:\n{}", diagnostics.concat());
    ensure!(built.status.success(), "`cargo build` failed:\n{}", String::from_utf8_lossy(&built.stderr));

    check_alone([OUTSIDE_HOST], || {
        let mut check = workspace.cargo();
        check.arg("check").envs(test_build::ONE_OFF_SETTINGS).env(component::VARIABLE, &component.path);
        command::low_priority(&check)
    })?;
    outside_the_test_build(workspace, toolchain)
}

/// Runs `check` on each package. Cargo unifies the features of the packages in one command, which
/// would hide a missing feature.
fn check_alone<'a>(packages: impl IntoIterator<Item = &'a str>, check: impl Fn() -> Command) -> Result<()> {
    packages.into_iter().try_for_each(|package| {
        command::run(check().args(["--package", package])).with_context(|| format!("{package} does not compile alone"))
    })
}

/// Returns the warnings and errors in cargo's JSON messages.
fn diagnostics(messages: &str) -> Vec<String> {
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let diagnostics = messages.filter(|message| message["reason"] == "compiler-message");
    diagnostics.map(|message| message["message"]["rendered"].as_str().unwrap_or_default().to_owned()).collect()
}

/// Lints the fuzz targets, which are a separate workspace, and the code that is only compiled for
/// WebAssembly.
fn outside_the_test_build(workspace: &Workspace, toolchain: &Toolchain) -> Result<()> {
    let mut clippy = workspace.cargo();
    clippy.args(["clippy", "--manifest-path", "component/core/fuzz/Cargo.toml", "--locked", "--", "-D", "warnings"]);
    // Setting a libFuzzer path skips its build, which needs a C++ compiler. Clippy does not link,
    // so the file need not exist.
    clippy.env("CUSTOM_LIBFUZZER_PATH", workspace.target.join("libfuzzer.a"));
    command::run(&mut command::low_priority(&clippy))?;
    guests(workspace, toolchain)
}

/// Runs clippy on the Spin guest and the runtime component. It reuses their dependencies, which
/// `cargo clippy` would check again. Skipped with Debian's toolchain, which lacks clippy.
fn guests(workspace: &Workspace, toolchain: &Toolchain) -> Result<()> {
    if !matches!(toolchain, Toolchain::Rustup { .. }) {
        eprintln!("xtask: skipping the lints of the Spin guest, because {} has no clippy", toolchain.description());
        return Ok(());
    }
    GUESTS.into_iter().try_for_each(|(package, crate_types)| {
        let mut clippy = toolchain.cargo(workspace, "rustc")?;
        clippy.args(["--package", package, "--lib", "--crate-type", crate_types, "--profile", component::PROFILE]);
        clippy.env("RUSTC_WORKSPACE_WRAPPER", test_build::wrapper(workspace, "lint"));
        command::run(&mut command::low_priority(&clippy))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diagnostics_are_taken_from_cargo_messages() {
        let messages = r#"{"reason":"compiler-artifact","fresh":true}
{"reason":"compiler-message","message":{"level":"warning","rendered":"warning: unused"}}
{"reason":"build-finished","success":true}"#;
        assert_eq!(diagnostics(messages), ["warning: unused"]);
    }
}
