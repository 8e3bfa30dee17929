//! Locates Debian's libfaketime, which tests use to skew the clocks of processes.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::debian;

/// Environment variable that passes the library's path to tests, for use in `LD_PRELOAD`.
const VARIABLE: &str = "DAYFLY_TEST_FAKETIME";
/// Parent of the per-architecture directories that may contain the library.
const LIBRARIES: &str = "/usr/lib";
const LIBRARY: &str = "faketime/libfaketimeMT.so.1";

/// Exports the library's path to a test command, installing it first if it is missing and the user
/// is root.
pub fn export_to(command: &mut Command) -> Result<()> {
    command.env(VARIABLE, debian::find_or_install("faketime", "faketime", debian::install, find)?);
    Ok(())
}

fn find() -> Option<PathBuf> {
    let directories = Path::new(LIBRARIES).read_dir().into_iter().flatten().flatten();
    directories.map(|directory| directory.path().join(LIBRARY)).find(|library| library.is_file())
}
