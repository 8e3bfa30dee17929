//! Temporary paths that the code under test creates itself.

use std::ops::Deref;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// A path that does not exist yet. Anything created there is removed on drop.
#[derive(Debug)]
pub struct ScratchPath {
    path: PathBuf,
    _parent: TempDir,
}

impl ScratchPath {
    /// Reserves a path with this file name.
    pub fn new(name: &str) -> Self {
        let parent = TempDir::with_prefix("dayfly-").expect("a temporary directory");
        Self { path: parent.path().join(name), _parent: parent }
    }
}

impl Deref for ScratchPath {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

impl AsRef<Path> for ScratchPath {
    fn as_ref(&self) -> &Path {
        self
    }
}
