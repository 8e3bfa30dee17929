//! Builds the Rust binaries and tests that the selected jobs need.

use std::collections::BTreeSet;

use anyhow::Result;

use super::needs::Need;
use super::plan::Level;
use super::selection::Selection;
use crate::component::{BuiltComponent, ComponentProfile};
use crate::test_binary::TestBinary;
use crate::workspace::Workspace;
use crate::{broker_tests, command, members, quick_build};

/// The binary that provides each need.
const PROGRAMS: [(Need, &str); 4] = [
    (Need::Program, "dayfly"),
    (Need::Lambda, "bootstrap"),
    (Need::Lambda, "lambda-platform"),
    (Need::Spin, "spin-emulator"),
];

pub(super) fn profile(selection: &Selection) -> ComponentProfile {
    if selection.needs(Need::ShippedComponent) { ComponentProfile::Shipped } else { ComponentProfile::Quick }
}

pub(super) fn test_binaries(workspace: &Workspace, selection: &Selection) -> Result<Vec<TestBinary>> {
    if selection.is_partial() {
        return selected_binaries(workspace, selection);
    }
    let mut build = match selection.level {
        Level::Native => quick_build::native(workspace, "build"),
        Level::Ci | Level::All => {
            quick_build::build_wasmtime(workspace)?;
            quick_build::cargo(workspace, &BuiltComponent::build(workspace)?, "build")
        }
    };
    TestBinary::build(&mut command::low_priority(build.args(["--bins", "--tests"])))
}

fn selected_binaries(workspace: &Workspace, selection: &Selection) -> Result<Vec<TestBinary>> {
    let component = BuiltComponent::build_as(workspace, profile(selection))?;
    let needed = PROGRAMS.iter().filter(|(need, _)| selection.needs(*need));
    let programs: Vec<String> = needed.map(|(_, name)| format!("--bin={name}")).collect();
    if !programs.is_empty() {
        command::run(
            quick_build::cargo(workspace, &component, "build").arg(quick_build::WITH_TEST_FEATURES).args(programs),
        )?;
    }
    let mut targets = BTreeSet::new();
    for target in members::test_targets(workspace)? {
        if target.job_labels.iter().any(|label| selection.includes(label)) {
            targets.insert(target.cargo_flag);
        }
    }
    if selection.includes("broker-tests") {
        targets.extend(broker_tests::cargo_flags());
    }
    if targets.is_empty() {
        return Ok(Vec::new());
    }
    TestBinary::build_some(quick_build::cargo(workspace, &component, "test").arg("--no-run").args(targets))
}
