//! `cargo xtask store`: saves this version's stored data as a fixture in tests/fixtures/stored, for
//! the compatibility tests of later versions.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::clients;
use crate::command;
use crate::component::BuiltComponent;
use crate::embedded;
use crate::faketime;
use crate::npm;
use crate::program::DayflyBinary;
use crate::quick_build;
use crate::rabbitmq::RabbitMq;
use crate::spin::SpinPackage;
use crate::workspace::Workspace;

/// Environment variable that makes the test write a fixture. Its value is `NAME:LIKE`, where `LIKE`
/// is the fixture whose content is copied.
const VARIABLE: &str = "DAYFLY_STORE";

/// Builds all packages, starts RabbitMQ, and writes `tests/fixtures/stored/NAME` with the content
/// of another fixture.
pub fn make(workspace: &Workspace, name: &str, like: &str) -> Result<()> {
    let is_name_byte = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
    for name in [name, like] {
        let is_name = (1..=40).contains(&name.len()) && name.bytes().all(is_name_byte) && !name.starts_with('.');
        ensure!(is_name, "{name:?} is not a valid fixture name: use 1 to 40 characters from a-z, 0-9, - and .");
    }
    let component = BuiltComponent::build(workspace)?;
    let application = SpinPackage::package_newest(workspace, &component)?;
    embedded::build(workspace)?;
    quick_build::build_binaries(workspace, &component)?;
    let rabbitmq = RabbitMq::start_for_tests(workspace)?;
    let mut test = quick_build::cargo(workspace, &component, "test");
    rabbitmq.export_to(&mut test);
    application.export_to(&mut test);
    faketime::export_to(&mut test)?;
    command::run(test.env(VARIABLE, format!("{name}:{like}")).args([
        "--test",
        "stored",
        "--",
        crate::test_binary::WITH_SERVICES,
    ]))?;
    write_adapter_keys(workspace, name)?;
    // Run the tests on the new fixture: the version that wrote it must be able to read it.
    command::run(test.env_remove(VARIABLE).arg(name))
}

/// Writes keys through each adapter of the two clients, and the storage of a Durable Object. The
/// client suites read them.
fn write_adapter_keys(workspace: &Workspace, name: &str) -> Result<()> {
    npm::install(workspace, "clients/js")?;
    let writers = [
        (clients::python_tools(workspace)?.command("python")?, "clients/python/tests/stored_adapters.py"),
        (Command::new("node"), "clients/js/test/write-stored-adapters.js"),
        (Command::new("node"), "hosts/node/test/workers/write-stored-home.js"),
    ];
    for (mut writer, script) in writers {
        writer.current_dir(&workspace.root).env("DAYFLY", DayflyBinary::of_quick_build(workspace).path());
        command::run(writer.arg(script).arg(format!("tests/fixtures/stored/{name}")))?;
    }
    Ok(())
}
