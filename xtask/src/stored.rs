//! `cargo xtask store`: saves this version's stored data as a fixture in tests/fixtures/stored, for
//! the compatibility tests of later versions.

use anyhow::{Result, ensure};

use crate::command;
use crate::component::BuiltComponent;
use crate::embedded;
use crate::faketime;
use crate::quick_build;
use crate::rabbitmq::RabbitMq;
use crate::spin::SpinPackage;
use crate::toolchain::Toolchain;
use crate::workspace::Workspace;

/// Environment variable that makes the test write a fixture. Its value is `NAME:LIKE`, where `LIKE`
/// is the fixture whose content is copied.
const VARIABLE: &str = "DAYFLY_STORE";

/// Builds all packages, starts RabbitMQ, and writes `tests/fixtures/stored/NAME` with the content
/// of another fixture.
pub fn make(workspace: &Workspace, toolchain: &Toolchain, name: &str, like: &str) -> Result<()> {
    let is_name_byte = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
    for name in [name, like] {
        let is_name = (1..=40).contains(&name.len()) && name.bytes().all(is_name_byte) && !name.starts_with('.');
        ensure!(is_name, "{name:?} is not a valid fixture name: use 1 to 40 characters from a-z, 0-9, - and .");
    }
    let component = BuiltComponent::build(workspace, toolchain)?;
    let applications = SpinPackage::package_all(workspace, toolchain, &component)?;
    embedded::build(workspace, toolchain)?;
    quick_build::build_binaries(workspace, &component)?;
    let rabbitmq = RabbitMq::start_for_tests(workspace, 0)?;
    let mut test = quick_build::cargo(workspace, &component, "test");
    rabbitmq.export_to(&mut test);
    applications[0].export_to(&mut test);
    faketime::export_to(&mut test)?;
    command::run(test.env(VARIABLE, format!("{name}:{like}")).args([
        "--test",
        "stored",
        "--",
        crate::test_binary::WITH_SERVICES,
    ]))?;
    // Run the tests on the new fixture: the version that wrote it must be able to read it.
    command::run(test.env_remove(VARIABLE).arg(name))
}
