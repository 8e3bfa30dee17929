//! Runs clippy on all code, including tests, then rustdoc, and checks that libraries compile
//! alone. All run at low CPU priority.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::component::{BuiltComponent, ComponentProfile};
use crate::toolchain;
use crate::workspace::Workspace;
use crate::{command, host_component, members, quick_build, spin};

/// The packages of the binaries that users run.
const BINARIES: [&str; 2] = ["dayfly", "dayfly-lambda"];

/// The packages with code that is only compiled for WebAssembly.
const GUESTS: [&str; 2] = [spin::GUEST, host_component::PACKAGE];
const DENY_WARNINGS: [&str; 3] = ["--", "-D", "warnings"];

/// Runs all lints with cargo's own commands, which check every dependency first.
pub fn run(workspace: &Workspace) -> Result<()> {
    // No component is passed, so `dayfly-embed` builds it, as it does for `cargo build`.
    let cargo = |arguments: &[&str]| -> Command { command::low_priority(workspace.cargo().args(arguments)) };
    command::run(cargo(&["clippy", "--workspace", "--all-targets"]).args(DENY_WARNINGS))?;
    let mut doc = cargo(&["doc", "--workspace", "--no-deps", "--lib", "--bins", "--examples"]);
    command::run(doc.env("RUSTDOCFLAGS", "-D warnings"))?;
    let libraries = members::libraries(workspace)?;
    check_alone(libraries.iter().map(String::as_str).chain(BINARIES), || cargo(&["check"]))?;
    fuzz_targets(workspace)?;
    guests(workspace)
}

/// Runs only clippy, and reuses the quick build, which clippy has compiled.
pub fn run_on_quick_build(workspace: &Workspace, component: &BuiltComponent) -> Result<()> {
    // Cargo repeats the warnings of the crates that it need not rebuild.
    let mut build = quick_build::cargo(workspace, component, "build");
    build.args(["--bins", "--tests", "--benches", "--examples", "--message-format", "json"]);
    let built = command::low_priority(&build).output().context("cannot run cargo")?;
    let diagnostics = diagnostics(&String::from_utf8_lossy(&built.stdout));
    ensure!(diagnostics.is_empty(), "clippy reports:\n{}", diagnostics.concat());
    ensure!(built.status.success(), "`cargo build` failed:\n{}", String::from_utf8_lossy(&built.stderr));
    fuzz_targets(workspace)?;
    guests(workspace)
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

/// Lints the fuzz targets, which are a separate workspace.
fn fuzz_targets(workspace: &Workspace) -> Result<()> {
    let mut clippy = workspace.cargo();
    clippy.args(["clippy", "--manifest-path", "component/core/fuzz/Cargo.toml", "--locked"]).args(DENY_WARNINGS);
    // Setting a libFuzzer path skips its build, which needs a C++ compiler. Clippy does not link,
    // so the file need not exist.
    clippy.env("CUSTOM_LIBFUZZER_PATH", workspace.target.join("libfuzzer.a"));
    command::run(&mut command::low_priority(&clippy))
}

/// Lints the Spin guest and the runtime component, in the profile whose macros are already built.
fn guests(workspace: &Workspace) -> Result<()> {
    GUESTS.into_iter().try_for_each(|package| {
        let mut clippy = toolchain::cargo(workspace, "clippy")?;
        clippy.args(["--package", package, "--profile", ComponentProfile::Shipped.name()]).args(DENY_WARNINGS);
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
