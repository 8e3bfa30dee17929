//! The object store that holds a cluster's checkpoints.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use dayfly_bucket_log::{Condition, ObjectRequest};
use dayfly_common::storage::archive::probe_key;
use dayfly_runtime::native::ObjectContent;
pub use dayfly_runtime::native::ObjectFailure;
use tokio::time::{Instant, sleep};

use crate::broker::BoxFuture;
use crate::checkpoint::CheckpointError;
use crate::world::{SystemWorld, World};

/// How long [`probe`] repeats its requests after transient failures, and the delay between them.
const PROBE_RETRY_TIME: Duration = Duration::from_secs(20);
const PROBE_RETRY_DELAY: Duration = Duration::from_millis(250);

/// An object store with strongly consistent listings. Each method makes one attempt.
pub trait Objects: fmt::Display + Send + Sync {
    /// Lists all keys with the sizes of their objects in bytes.
    fn list(&self) -> BoxFuture<'_, Result<BTreeMap<String, usize>, ObjectFailure>>;
    /// Downloads an object whose listed size is `bytes`. Returns `None` if it no longer exists.
    fn get(&self, key: String, bytes: usize) -> BoxFuture<'_, Result<Option<Bytes>, ObjectFailure>>;
    /// Uploads an object atomically. After an error, the object may exist or may still appear
    /// later.
    fn put(&self, key: String, body: Bytes) -> BoxFuture<'_, Result<(), ObjectFailure>>;
    /// Deletes an object. Succeeds if the object does not exist.
    fn delete(&self, key: String) -> BoxFuture<'_, Result<(), ObjectFailure>>;
}

pub(crate) async fn send(objects: &dyn Objects, request: ObjectRequest) -> Result<ObjectContent, ObjectFailure> {
    let mut content = ObjectContent::default();
    match request {
        ObjectRequest::List => content.sizes = objects.list().await?,
        ObjectRequest::Get { key, bytes, .. } => content.body = objects.get(key, bytes as usize).await?.map(Vec::from),
        ObjectRequest::Put(key, body, _) => objects.put(key, body.into()).await?,
        ObjectRequest::Delete(key) => objects.delete(key).await?,
    }
    Ok(content)
}

/// Checks access to the store by listing, writing, reading and deleting a test object.
///
/// # Errors
/// Returns the error of the first request that fails.
pub async fn probe(objects: &dyn Objects) -> Result<(), CheckpointError> {
    let (key, deadline) = (probe_key(SystemWorld.random_u64()), Instant::now() + PROBE_RETRY_TIME);
    let put = ObjectRequest::Put(key.clone(), Vec::new(), Condition::Always);
    let get = ObjectRequest::Get { key: key.clone(), known: None, bytes: 0 };
    for request in [ObjectRequest::List, put, get, ObjectRequest::Delete(key)] {
        while let Err(failure) = send(objects, request.clone()).await {
            if matches!(failure, ObjectFailure::Final(_)) || Instant::now() >= deadline {
                return Err(CheckpointError(failure.describe(objects, &request)));
            }
            sleep(PROBE_RETRY_DELAY).await;
        }
    }
    Ok(())
}
