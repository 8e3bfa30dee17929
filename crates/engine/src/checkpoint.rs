//! Checkpoint stores, which persist a replica's state as keyed parts. Loading a part is a CRDT
//! join, just like receiving state from a peer.

mod directory;
mod file;
mod lock;
mod permissions;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use crate::broker::BoxFuture;
use crate::contract::Part;

pub use dayfly_common::storage::recovery::Damage;
pub use directory::DirectoryStore;
pub use lock::{DirectoryLock, first_name};

/// A store of checkpoint parts by key. Loading joins the parts, so it is safe to mix parts from
/// several replicas or to load outdated ones.
pub trait CheckpointStore: Send + Sync {
    /// Loads all parts. After an error or any damage, the replica runs only if a peer or the broker
    /// log has the data.
    fn load(&self) -> BoxFuture<'_, Result<Loaded, CheckpointError>>;

    /// Stores parts with distinct keys, replacing earlier parts under those keys. After an error,
    /// any of them may have been stored, and the next save passes them again.
    fn store(&self, parts: Vec<Part>) -> BoxFuture<'_, Result<(), CheckpointError>>;

    /// Returns the keys of the parts that the replica has loaded or stored. Only these may be
    /// passed to [`CheckpointStore::remove`].
    fn keys(&self) -> Vec<String> {
        Vec::new()
    }

    /// Removes the parts of dead writers that have been folded. Parts left behind by an error are
    /// harmless.
    fn remove(&self, _keys: Vec<String>) -> BoxFuture<'_, Result<(), CheckpointError>> {
        Box::pin(async { Ok(()) })
    }

    /// Records that the replica has the data of the latest load, including the damaged data. The
    /// next save may then replace corrupt parts.
    fn note_recovered(&self) {}

    /// Returns the name by which a user finds a loaded part.
    fn name_of(&self, part: &Part) -> String {
        format!("part {}", part.key)
    }
}

/// The result of loading a checkpoint store.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Loaded {
    /// The parts that were read intact.
    pub parts: Vec<Part>,
    /// The parts that are corrupt or could not be read.
    pub broken: Vec<Damage>,
}

/// An error from reading or writing a checkpoint store. The message is for users and includes the
/// path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stored state: {0}")]
pub struct CheckpointError(pub String);

impl From<CheckpointError> for Damage {
    fn from(error: CheckpointError) -> Self {
        Self::unreadable(error.0)
    }
}

/// An in-memory checkpoint store. It can outlive replicas, which lets tests inspect and reload
/// their saves.
#[derive(Debug, Default)]
pub struct MemoryStore(Mutex<BTreeMap<String, Vec<u8>>>);

impl CheckpointStore for MemoryStore {
    fn load(&self) -> BoxFuture<'_, Result<Loaded, CheckpointError>> {
        Box::pin(async move {
            let stored = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let parts = stored.iter().map(|(key, chunk)| Part { key: key.clone(), chunk: chunk.clone() }).collect();
            Ok(Loaded { parts, broken: Vec::new() })
        })
    }

    fn store(&self, parts: Vec<Part>) -> BoxFuture<'_, Result<(), CheckpointError>> {
        Box::pin(async move {
            let mut stored = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            stored.extend(parts.into_iter().map(|part| (part.key, part.chunk)));
            Ok(())
        })
    }

    fn keys(&self) -> Vec<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).keys().cloned().collect()
    }

    fn remove(&self, keys: Vec<String>) -> BoxFuture<'_, Result<(), CheckpointError>> {
        Box::pin(async move {
            let mut stored = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            for key in &keys {
                stored.remove(key);
            }
            Ok(())
        })
    }
}

fn failed(path: &Path, what: &str, error: &std::io::Error) -> CheckpointError {
    CheckpointError(format!("{} {what}: {error}", path.display()))
}
