//! What differs between Unix and Windows.

use std::io;
use std::path::Path;
use std::process::Command;

pub use imp::*;

/// Returns the name of a program's file.
pub fn executable(name: &str) -> String {
    format!("{name}{}", std::env::consts::EXE_SUFFIX)
}

#[cfg(unix)]
mod imp {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::process::CommandExt;

    use super::*;

    pub const PYTHON: &str = "python3";
    /// The directory of a virtualenv's programs.
    pub const VIRTUALENV_PROGRAMS: &str = "bin";

    pub fn make_executable(path: &Path) -> io::Result<()> {
        fs::set_permissions(path, Permissions::from_mode(0o755))
    }

    /// Replaces this process, so that the program receives Ctrl-C and sets the exit code. Returns
    /// only on failure.
    pub fn exec(command: &mut Command) -> io::Error {
        command.exec()
    }

    pub fn in_new_process_group(command: &mut Command) -> &mut Command {
        command.process_group(0)
    }
}

#[cfg(windows)]
mod imp {
    use super::*;

    pub const PYTHON: &str = "python";
    pub const VIRTUALENV_PROGRAMS: &str = "Scripts";

    pub fn make_executable(_: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Windows cannot replace a process. The program gets Ctrl-C too, so this one only waits.
    pub fn exec(command: &mut Command) -> io::Error {
        match ctrlc::set_handler(|| {}).map_err(io::Error::other).and_then(|()| command.status()) {
            Ok(status) => std::process::exit(status.code().unwrap_or(1)),
            Err(error) => error,
        }
    }

    pub fn in_new_process_group(command: &mut Command) -> &mut Command {
        command
    }
}
