//! Installs two S3-compatible servers for the object store tests. SeaweedFS enforces conditional
//! writes, and Garage ignores them.

use std::process::Command;

use anyhow::Result;

use crate::workspace::Workspace;
use crate::{command, conda};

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
