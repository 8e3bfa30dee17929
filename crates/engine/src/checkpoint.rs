//! The data directory, and the errors of any store.

mod directory;
mod lock;
mod permissions;

use std::path::Path;

pub use self::directory::DataDirectory;
pub(crate) use self::directory::StoredDelta;

/// An error from reading or writing a checkpoint store. The message is for users and includes the
/// path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stored state: {0}")]
pub struct CheckpointError(pub String);

fn failed(path: &Path, what: &str, error: &std::io::Error) -> CheckpointError {
    CheckpointError(format!("{} {what}: {error}", path.display()))
}
