//! Stored state: where a replica's parts are kept. To the replica it is a peer that never speaks.

mod directory;
mod file;
mod lock;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use crate::broker::BoxFuture;
use crate::contract::Part;

pub use directory::DirectoryVault;
pub use lock::{FolderLock, first_name};

/// Keeps parts under their keys. Parts join, so what several replicas stored may be mixed, and an old part does no
/// harm.
pub trait Vault: Send + Sync {
    /// All parts. On an error the replica starts without them, and is filled by its peers. What could not be read is kept.
    fn load(&self) -> BoxFuture<'_, Result<Loaded, VaultError>>;

    /// Puts parts, whose keys differ, in place of what stood under their keys. On an error any of them may have been
    /// stored; they are given again the next time.
    fn store(&self, parts: Vec<Part>) -> BoxFuture<'_, Result<(), VaultError>>;

    /// The keys of the parts that [`Vault::remove`] may remove: those that the replica has taken in or stored.
    fn keys(&self) -> Vec<String> {
        Vec::new()
    }

    /// Removes the parts of writers that the stored state has forgotten. On an error some may be left, which does no harm.
    fn remove(&self, _keys: Vec<String>) -> BoxFuture<'_, Result<(), VaultError>> {
        Box::pin(async { Ok(()) })
    }

    /// The replica refused a part that `load` gave, for this reason, perhaps since a later version wrote it. A vault that
    /// outlives programs keeps the part, whatever is stored under its key. Gives what is to be told.
    fn refused(&self, part: &Part, reason: &str) -> VaultError {
        VaultError(format!("part {}: {reason}", part.key))
    }
}

/// What a vault holds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Loaded {
    /// The parts that are sound.
    pub parts: Vec<Part>,
    /// What is wrong with each of the others.
    pub broken: Vec<VaultError>,
}

/// Why a vault could not be read or written, for people; it names the path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stored state: {0}")]
pub struct VaultError(pub String);

impl VaultError {
    /// Of a file or folder that could not be taken in: what is wrong with it, and what becomes of it.
    pub fn left(what: impl std::fmt::Display) -> Self {
        Self(format!("{what}. It was left in place and will be read again at the next start"))
    }
}

/// A vault that lives as long as the process: it outlives replicas, and shows in tests what they store.
#[derive(Debug, Default)]
pub struct MemoryVault(Mutex<BTreeMap<String, Vec<u8>>>);

impl Vault for MemoryVault {
    fn load(&self) -> BoxFuture<'_, Result<Loaded, VaultError>> {
        Box::pin(async move {
            let stored = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let parts = stored.iter().map(|(key, chunk)| Part { key: key.clone(), chunk: chunk.clone() }).collect();
            Ok(Loaded { parts, broken: Vec::new() })
        })
    }

    fn store(&self, parts: Vec<Part>) -> BoxFuture<'_, Result<(), VaultError>> {
        Box::pin(async move {
            let mut stored = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            stored.extend(parts.into_iter().map(|part| (part.key, part.chunk)));
            Ok(())
        })
    }

    fn keys(&self) -> Vec<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).keys().cloned().collect()
    }

    fn remove(&self, keys: Vec<String>) -> BoxFuture<'_, Result<(), VaultError>> {
        Box::pin(async move {
            let mut stored = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            for key in &keys {
                stored.remove(key);
            }
            Ok(())
        })
    }
}

fn failed(path: &Path, what: &str, error: &std::io::Error) -> VaultError {
    VaultError(format!("{} {what}: {error}", path.display()))
}
