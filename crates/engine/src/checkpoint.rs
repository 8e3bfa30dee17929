//! The data directory, and the results of reading and writing any store.

mod directory;
mod lock;
mod permissions;

use std::path::Path;

use dayfly_common::storage::LoadedValues;
use dayfly_common::storage::recovery::Damage;
use tokio::task::JoinError;

pub use self::directory::DataDirectory;
pub(crate) use self::directory::StoredDelta;
use crate::contract::Part;

/// The result of loading a store.
pub(crate) struct Loaded {
    /// The parts that were read intact. The key of each tells a user where it is.
    pub parts: Vec<Part>,
    /// Frames to replay after the parts.
    pub writes: Vec<Vec<u8>>,
    pub broken: Vec<Damage>,
}

impl Loaded {
    /// `name_of` returns the name by which a user finds a stored value.
    pub(crate) fn of(loaded: LoadedValues, name_of: impl Fn(&str) -> String) -> Self {
        let broken = loaded.damage(&name_of);
        let chunks = loaded.parts.into_iter().chain(loaded.deltas);
        Self {
            parts: chunks.map(|(key, chunk)| Part { key: name_of(&key), chunk }).collect(),
            writes: loaded.writes,
            broken,
        }
    }
}

/// An error from reading or writing a checkpoint store. The message is for users and includes the
/// path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stored state: {0}")]
pub struct CheckpointError(pub String);

impl From<JoinError> for CheckpointError {
    fn from(error: JoinError) -> Self {
        Self(if error.is_cancelled() { "the process is shutting down".to_owned() } else { error.to_string() })
    }
}

fn failed(path: &Path, what: &str, error: &std::io::Error) -> CheckpointError {
    CheckpointError(format!("{} {what}: {error}", path.display()))
}
