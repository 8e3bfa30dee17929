//! A client for S3-compatible stores, Google Cloud Storage and Azure Blob Storage, with retries.
//! `dayfly_common::storage::archive` defines the objects that they hold.

mod credentials;
mod log_client;
mod provider;
mod transient;
mod transport;

use std::collections::BTreeMap;
use std::error::Error as _;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::broker::BoxFuture;
use crate::{CheckpointError, LEAVE_TIMEOUT, Objects, SystemWorld, World};
use bytes::Bytes;
use dayfly_common::aws::describe_store_error;
use dayfly_common::settings::StoreSettings;
use object_store::path::Path;
use object_store::{Error, GetOptions, ListResult, ObjectStore, ObjectStoreExt};
use tokio::time::{Instant, sleep};
use tracing::warn;

use self::transient::Transient;
use self::transport::{ExpectedBytes, ListingTimeout};

/// How long a request is retried after transient failures. It equals the shutdown timeout, because
/// no caller waits longer than that. Callers with less time apply their own deadline.
const RETRY_TIME: Duration = LEAVE_TIMEOUT;
/// Initial and maximum delay between attempts, in milliseconds. The maximum is low, so that a store
/// that recovers shortly before a caller's deadline is still tried.
const BACKOFF_MS: (u64, u64) = (50, 500);

/// A cluster's checkpoint objects under one prefix of a cloud storage bucket.
#[derive(Debug)]
pub struct Bucket {
    store: Box<dyn ObjectStore>,
    directory: Path,
    url: String,
    listing_timeout: ListingTimeout,
    /// The failure of the latest attempt, if it was transient.
    outage: Mutex<Option<CheckpointError>>,
}

impl Bucket {
    /// Returns whether a setting is a bucket URL, as opposed to a directory path.
    pub fn is_url(text: &str) -> bool {
        text.contains("://")
    }

    /// Opens `SCHEME://BUCKET/PREFIX/CLUSTER` with the credentials, region and endpoint from the
    /// environment. No request is sent.
    ///
    /// # Errors
    /// Fails if the URL is malformed or credentials are missing. The caller should prefix the
    /// message with the name of the setting that holds the URL.
    pub fn open(url: &str, cluster: &str) -> Result<Self, String> {
        Self::open_with(url, cluster, &StoreSettings::default())
    }

    /// Like [`Self::open`], but `settings` take precedence over the environment for S3.
    ///
    /// # Errors
    /// Fails like [`Self::open`].
    pub fn open_with(url: &str, cluster: &str, settings: &StoreSettings) -> Result<Self, String> {
        let malformed = || provider::FORMS.to_owned();
        let (scheme, rest) = url.split_once("://").ok_or_else(malformed)?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name =
            !bucket.is_empty() && bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        if !is_name || prefix.contains(['?', '#']) {
            return Err(malformed());
        }
        let directory = Path::parse(prefix).map_err(|_| malformed())?.join(cluster);
        let listing_timeout = ListingTimeout::default();
        let store = provider::open(scheme, bucket, settings, listing_timeout.clone()).ok_or_else(malformed)?;
        let store = store.map_err(|reason| format!("cannot be used: {reason}"))?;
        Ok(Self {
            store,
            url: format!("{scheme}://{bucket}/{directory}"),
            directory,
            listing_timeout,
            outage: Mutex::default(),
        })
    }

    fn path(&self, key: String) -> Path {
        self.directory.clone().join(key)
    }

    /// Runs a request, retrying transient failures for [`RETRY_TIME`]. Every request is idempotent,
    /// because a key is only ever written with the same bytes. `action` describes the request in
    /// error messages, after the bucket's URL.
    async fn retry<T, F>(&self, action: &str, request: impl Fn() -> F) -> Result<T, CheckpointError>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (deadline, mut backoff_ms) = (Instant::now() + RETRY_TIME, BACKOFF_MS.0);
        loop {
            let (failure, is_transient) = match request().await {
                Ok(response) => {
                    *self.lock_outage() = None;
                    return Ok(response);
                }
                Err(error) => self.describe(action, &error),
            };
            let earlier = std::mem::replace(&mut *self.lock_outage(), is_transient.then(|| failure.clone()));
            if !is_transient || Instant::now() >= deadline {
                return Err(failure);
            }
            if earlier.is_none() {
                warn!("{}; retrying for up to {} s", failure.0, RETRY_TIME.as_secs());
            }
            // Jitter keeps replicas that were throttled together from retrying together.
            sleep(Duration::from_millis(backoff_ms - SystemWorld.random_u64() % (backoff_ms / 2))).await;
            backoff_ms = (2 * backoff_ms).min(BACKOFF_MS.1);
        }
    }

    /// Lists the objects. If that times out but the store responds to another request, the listing
    /// is merely slow, so it is retried with a longer timeout.
    async fn list_once(&self) -> Result<ListResult, Error> {
        loop {
            let (began, timeout) = (Instant::now(), self.listing_timeout.get());
            let outcome = self.store.list_with_delimiter(Some(&self.directory)).await;
            if outcome.is_ok() {
                self.listing_timeout.set(4 * began.elapsed());
                return outcome;
            }
            if began.elapsed() < timeout || timeout == ListingTimeout::MAX || !self.responds().await {
                return outcome;
            }
            warn!(
                "listing {self} takes more than {} s; if the bucket is versioned, add a lifecycle rule that removes \
                 expired delete markers",
                timeout.as_secs()
            );
            self.listing_timeout.set(4 * timeout);
        }
    }

    async fn responds(&self) -> bool {
        matches!(self.store.head(&self.path("ping".to_owned())).await, Ok(_) | Err(Error::NotFound { .. }))
    }

    /// Returns the message for a failed attempt, and whether the failure is transient.
    fn describe(&self, action: &str, error: &Error) -> (CheckpointError, bool) {
        // Use only the root cause. The outer errors add the key and elapsed time, which would make
        // each repeated failure look like a new one.
        let cause = std::iter::successors(error.source(), |cause| (*cause).source()).last().unwrap_or(error);
        (CheckpointError(format!("{self} {action}: {}", summarize_error(&cause.to_string()))), cause.is::<Transient>())
    }

    fn lock_outage(&self) -> MutexGuard<'_, Option<CheckpointError>> {
        self.outage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Summarizes the store's error response in one line.
fn summarize_error(cause: &str) -> String {
    let described = cause.find("<Code>").and_then(|at| describe_store_error(&cause[at..]));
    described.unwrap_or_else(|| cause.lines().next().unwrap_or_default().chars().take(300).collect())
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

impl Objects for Bucket {
    fn list(&self) -> BoxFuture<'_, Result<BTreeMap<String, usize>, CheckpointError>> {
        Box::pin(async move {
            let objects = self.retry("cannot be listed", || self.list_once()).await?.objects;
            Ok(objects.iter().filter_map(|it| Some((it.location.filename()?.to_owned(), it.size as usize))).collect())
        })
    }

    fn get(&self, key: String, bytes: usize) -> BoxFuture<'_, Result<Option<Bytes>, CheckpointError>> {
        Box::pin(async move {
            let path = self.path(key);
            let get = || async {
                let mut options = GetOptions::default();
                options.extensions.insert(ExpectedBytes(bytes));
                match self.store.get_opts(&path, options).await {
                    Ok(found) => found.bytes().await.map(Some),
                    Err(Error::NotFound { .. }) => Ok(None),
                    Err(error) => Err(error),
                }
            };
            self.retry("cannot be read", get).await
        })
    }

    fn put(&self, key: String, body: Bytes) -> BoxFuture<'_, Result<(), CheckpointError>> {
        Box::pin(async move {
            let path = self.path(key);
            self.retry("cannot be written", || self.store.put(&path, body.clone().into())).await.map(drop)
        })
    }

    fn delete(&self, key: String) -> BoxFuture<'_, Result<(), CheckpointError>> {
        Box::pin(async move {
            let path = self.path(key);
            let delete = || async {
                match self.store.delete(&path).await {
                    Err(Error::NotFound { .. }) => Ok(()),
                    outcome => outcome,
                }
            };
            self.retry("failed to delete an object", delete).await
        })
    }

    fn outage(&self) -> Option<CheckpointError> {
        self.lock_outage().clone()
    }
}
