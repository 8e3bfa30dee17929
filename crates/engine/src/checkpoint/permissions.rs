//! Creates files and directories that only their owner can read. On Windows, they inherit the
//! access rights of their parent.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io;
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

#[cfg(unix)]
const FILE_MODE: u32 = 0o600;
#[cfg(unix)]
const DIRECTORY_MODE: u32 = 0o700;

/// Returns the options for writing a private file, which is created if needed.
pub(super) fn private_file() -> OpenOptions {
    let mut options = fs::File::options();
    options.write(true).create(true);
    #[cfg(unix)]
    options.mode(FILE_MODE);
    options
}

/// Creates a private directory and its parents. An existing one keeps its mode.
pub(super) fn create_directory(path: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    builder.mode(DIRECTORY_MODE);
    builder.recursive(true).create(path)
}
