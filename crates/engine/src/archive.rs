//! Connects [`dayfly_common::storage::archive`] to an object store.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use dayfly_common::storage::archive::{self, ObjectBackend};

use crate::broker::BoxFuture;
use crate::checkpoint::CheckpointError;
use crate::world::{SystemWorld, World, system_now_ms};

/// An [`ObjectBackend`] that can be chosen at run time, with the same duties.
pub trait Objects: fmt::Display + Send + Sync {
    /// Lists all keys with the sizes of their objects in bytes.
    fn list(&self) -> BoxFuture<'_, Result<BTreeMap<String, usize>, CheckpointError>>;
    /// Downloads an object whose listed size is `bytes`. Returns `None` if it no longer exists.
    fn get(&self, key: String, bytes: usize) -> BoxFuture<'_, Result<Option<Bytes>, CheckpointError>>;
    /// Uploads an object atomically. After an error, the object may exist or may still appear
    /// later.
    fn put(&self, key: String, body: Bytes) -> BoxFuture<'_, Result<(), CheckpointError>>;
    /// Deletes an object. Succeeds if the object does not exist.
    fn delete(&self, key: String) -> BoxFuture<'_, Result<(), CheckpointError>>;
    /// Returns the transient error of the latest attempt, if the implementation retries failed
    /// requests. A caller that times out during the retries reports this error as the cause.
    fn outage(&self) -> Option<CheckpointError> {
        None
    }
}

/// Checks access to the store by listing, writing, reading and deleting a test object.
///
/// # Errors
/// Returns the error of the first request that fails.
pub async fn probe(objects: Arc<dyn Objects>) -> Result<(), CheckpointError> {
    archive::probe(&SharedObjects(objects)).await.map_err(CheckpointError)
}

pub(crate) struct SharedObjects(pub Arc<dyn Objects>);

impl fmt::Display for SharedObjects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl ObjectBackend for SharedObjects {
    async fn list(&self) -> Result<BTreeMap<String, usize>, String> {
        self.0.list().await.map_err(|error| error.0)
    }

    async fn get(&self, key: String, bytes: usize) -> Result<Option<Vec<u8>>, String> {
        Ok(self.0.get(key, bytes).await.map_err(|error| error.0)?.map(Vec::from))
    }

    async fn put(&self, key: String, body: Vec<u8>) -> Result<(), String> {
        self.0.put(key, body.into()).await.map_err(|error| error.0)
    }

    async fn delete(&self, key: String) -> Result<(), String> {
        self.0.delete(key).await.map_err(|error| error.0)
    }

    fn now_ms(&self) -> u64 {
        system_now_ms()
    }

    fn random(&self) -> u64 {
        SystemWorld.random_u64()
    }
}
