//! Garage, the S3-compatible server that the tests of object stores run.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::command;
use crate::component::Component;
use crate::conda;
use crate::program;
use crate::rabbitmq::RabbitMq;
use crate::workspace::Workspace;

/// Tells tests the program. Each starts a server of its own, since some stop theirs.
const VARIABLE: &str = "DAYFLY_TEST_GARAGE";
/// The test program that needs it.
pub const TESTS: &str = "bucket";
/// Of conda-forge, 11 MB. Debian 12 has none.
const PACKAGE: &str = "garage=2.2.0";

/// Tells a command's tests where it is. Whether it could be had.
pub fn announce_to(workspace: &Workspace, command: &mut Command) -> Result<bool> {
    Ok(find_or_install(workspace)?.map(|program| command.env(VARIABLE, program)).is_some())
}

fn find_or_install(workspace: &Workspace) -> Result<Option<PathBuf>> {
    let prefix = conda::find_or_install(workspace, PACKAGE)?;
    Ok(prefix.map(|prefix| prefix.join("bin/garage")).or_else(|| command::find("garage")))
}

/// Runs the tests against it, and no others.
pub fn test(workspace: &Workspace, component: &Component, filter: Option<&str>) -> Result<()> {
    let garage = find_or_install(workspace)?.context("these tests need micromamba or garage on the PATH")?;
    command::run(program::cargo_build(workspace, component, "release").args([
        "--bin",
        "dayfly",
        "--bin",
        "bootstrap",
    ]))?;
    let rabbitmq = RabbitMq::start_for_tests(workspace, 0)?;
    let mut test = program::cargo_on_hosts(workspace, component, "test");
    rabbitmq.announce_to(&mut test);
    command::run(
        test.args(["--release", "--test", TESTS, "--", crate::harness::WITH_SERVICES])
            .args(filter)
            .env(VARIABLE, garage),
    )
}
