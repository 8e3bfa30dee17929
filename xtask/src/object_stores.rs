//! Installs two S3-compatible servers, and runs the object store tests against them. SeaweedFS
//! enforces conditional writes, and Garage ignores them.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::component::BuiltComponent;
use crate::rabbitmq::RabbitMq;
use crate::spin::SpinPackage;
use crate::test_binary::{INTEGRATION, TestBinary};
use crate::toolchain::Toolchain;
use crate::workspace::Workspace;
use crate::{command, conda, embedded, lambda, quick_build};

/// Label of the job that needs the servers.
pub const TESTS: &str = "tests-bucket";
/// Why the servers are unavailable.
pub const MISSING: &str = "needs micromamba, or garage and weed, on the PATH";
/// The conda-forge package and the program of each server, and the environment variable that
/// passes the program to the tests, which start it. Debian 12 packages neither server.
const SERVERS: [(&str, &str, &str); 2] =
    [("garage=2.2.0", "garage", "DAYFLY_TEST_GARAGE"), ("seaweedfs=4.18", "weed", "DAYFLY_TEST_SEAWEEDFS")];

/// Exports the servers' paths to a test command. Returns `false` if one is unavailable.
pub fn export_to(workspace: &Workspace, command: &mut Command) -> Result<bool> {
    for (package, name, variable) in SERVERS {
        let installed = conda::find_or_install(workspace, package)?.map(|prefix| prefix.join("bin").join(name));
        let Some(program) = installed.or_else(|| command::find(name)) else { return Ok(false) };
        command.env(variable, program);
    }
    Ok(true)
}

/// Runs only the object store tests.
pub fn test(workspace: &Workspace, toolchain: &Toolchain, filter: Option<&str>) -> Result<()> {
    let component = &BuiltComponent::build(workspace, toolchain)?;
    let mut build = quick_build::cargo(workspace, component, "build");
    let binaries = TestBinary::build(build.args(["--bins", "--test", INTEGRATION]))?;
    let binary = binaries.iter().find(|binary| binary.package() == "tests").context("the tests were not built")?;
    let mut names = binary.list()?;
    names.retain(|name| name.starts_with("bucket::") && filter.is_none_or(|filter| name.contains(filter)));
    ensure!(!names.is_empty(), "no object store test has {:?} in its name", filter.unwrap_or_default());
    let mut test = binary.command();
    ensure!(export_to(workspace, &mut test)?, "this command {MISSING}");
    SpinPackage::package_all(workspace, toolchain, component)?[0].export_to(&mut test);
    embedded::build(workspace, toolchain)?;
    test.env(lambda::PYTHON_VARIABLE, lambda::python(workspace)?.path("python"));
    let rabbitmq = RabbitMq::start_for_tests(workspace, 0)?;
    rabbitmq.export_to(&mut test);
    command::run(test.arg("--exact").args(names))
}
