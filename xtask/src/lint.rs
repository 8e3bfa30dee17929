//! Runs clippy on all code, including tests, then rustdoc, and checks that libraries compile
//! alone. All run at low CPU priority.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::component::BuiltComponent;
use crate::toolchain::{self, Toolchain};
use crate::workspace::Workspace;
use crate::{command, members, spin, test_build};

/// Runs all lints with cargo's own commands, which check every dependency first.
pub fn run(workspace: &Workspace, toolchain: &Toolchain) -> Result<()> {
    // No component is passed, so `dayfly-embed` builds it, as it does for `cargo build`.
    let cargo = |arguments: &[&str]| -> Command {
        command::low_priority(workspace.cargo().args(arguments).env(toolchain::VARIABLE, toolchain.name()))
    };
    command::run(&mut cargo(&["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"]))?;
    let mut doc = cargo(&["doc", "--workspace", "--no-deps", "--lib", "--bins", "--examples"]);
    command::run(doc.env("RUSTDOCFLAGS", "-D warnings"))?;
    // Cargo unifies the features of the packages in one command, which hides a missing feature.
    for library in members::libraries(workspace)? {
        command::run(&mut cargo(&["check", "--lib", "--package", &library]))
            .with_context(|| format!("{library} does not compile alone"))?;
    }
    outside_the_test_build(workspace, toolchain)
}

/// Like [`run`], but reuses the test build, which clippy has compiled. It documents only the
/// libraries, and compiles none of them alone.
pub fn run_on_test_build(workspace: &Workspace, toolchain: &Toolchain, component: &BuiltComponent) -> Result<()> {
    // Cargo repeats the warnings of the crates that it need not rebuild.
    let mut build = test_build::cargo(workspace, component, "build");
    build.args(["--bins", "--tests", "--benches", "--examples", "--message-format", "json"]);
    let built = command::low_priority(&build).output().context("cannot run cargo")?;
    let diagnostics = diagnostics(&String::from_utf8_lossy(&built.stdout));
    ensure!(diagnostics.is_empty(), "clippy reports:\n{}", diagnostics.concat());
    ensure!(built.status.success(), "`cargo build` failed:\n{}", String::from_utf8_lossy(&built.stderr));

    let mut doc = test_build::cargo(workspace, component, "test");
    doc.args(["--doc", "--no-fail-fast"]).env("RUSTDOC", test_build::wrapper(workspace, "document"));
    command::run(&mut command::low_priority(&doc)).context("rustdoc failed")?;
    outside_the_test_build(workspace, toolchain)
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
    spin::lint_guest(workspace, toolchain)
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
