//! Installs Garage, an S3-compatible server, and runs the object store tests against it.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::command;
use crate::component::BuiltComponent;
use crate::conda;
use crate::rabbitmq::RabbitMq;
use crate::test_build;
use crate::workspace::Workspace;

/// Environment variable that passes the Garage binary to tests. Each test starts its own server,
/// since some stop it.
const VARIABLE: &str = "DAYFLY_TEST_GARAGE";
/// Name of the test binary that needs Garage.
pub const TESTS: &str = "bucket";
/// The conda-forge package (11 MB). Debian 12 does not package Garage.
const PACKAGE: &str = "garage=2.2.0";

/// Exports the Garage binary's path to a test command. Returns `false` if Garage is unavailable.
pub fn export_to(workspace: &Workspace, command: &mut Command) -> Result<bool> {
    Ok(find_or_install(workspace)?.map(|program| command.env(VARIABLE, program)).is_some())
}

fn find_or_install(workspace: &Workspace) -> Result<Option<PathBuf>> {
    let prefix = conda::find_or_install(workspace, PACKAGE)?;
    Ok(prefix.map(|prefix| prefix.join("bin/garage")).or_else(|| command::find("garage")))
}

/// Runs only the object store tests.
pub fn test(workspace: &Workspace, component: &BuiltComponent, filter: Option<&str>) -> Result<()> {
    let garage = find_or_install(workspace)?.context("these tests need micromamba or garage on the PATH")?;
    test_build::build_binaries(workspace, component)?;
    let rabbitmq = RabbitMq::start_for_tests(workspace, 0)?;
    let mut test = test_build::cargo(workspace, component, "test");
    rabbitmq.export_to(&mut test);
    command::run(
        test.args(["--test", TESTS, "--", crate::test_binary::WITH_SERVICES]).args(filter).env(VARIABLE, garage),
    )
}
