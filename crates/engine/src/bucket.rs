//! A client for S3-compatible stores, Google Cloud Storage and Azure Blob Storage.
//! `dayfly_common::storage::archive` defines the objects that they hold.

mod credentials;
mod log_client;
mod provider;
mod transient;
mod transport;

use std::collections::BTreeMap;
use std::error::Error as _;
use std::fmt;

use crate::archive::{ObjectFailure, Objects};
use crate::broker::BoxFuture;
use bytes::Bytes;
use dayfly_common::aws::describe_store_error;
use dayfly_common::settings::StoreSettings;
use object_store::path::Path;
use object_store::{Error, GetOptions, ListResult, ObjectStore, ObjectStoreExt};
use tokio::time::Instant;
use tracing::warn;

use self::transient::Transient;
use self::transport::{ExpectedBytes, ListingTimeout};

/// A cluster's checkpoint objects under one prefix of a cloud storage bucket.
#[derive(Debug)]
pub struct Bucket {
    store: Box<dyn ObjectStore>,
    directory: Path,
    url: String,
    listing_timeout: ListingTimeout,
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
        Ok(Self { store, url: format!("{scheme}://{bucket}/{directory}"), directory, listing_timeout })
    }

    fn path(&self, key: String) -> Path {
        self.directory.clone().join(key)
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
}

fn failure(error: Error) -> ObjectFailure {
    // Use only the root cause. The outer errors add the key and elapsed time, which would make
    // each repeated failure look like a new one.
    let cause = std::iter::successors(error.source(), |cause| (*cause).source()).last().unwrap_or(&error);
    let reason = summarize_error(&cause.to_string());
    if cause.is::<Transient>() { ObjectFailure::Transient(reason) } else { ObjectFailure::Final(reason) }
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
    fn list(&self) -> BoxFuture<'_, Result<BTreeMap<String, usize>, ObjectFailure>> {
        Box::pin(async move {
            let objects = self.list_once().await.map_err(failure)?.objects;
            Ok(objects.iter().filter_map(|it| Some((it.location.filename()?.to_owned(), it.size as usize))).collect())
        })
    }

    fn get(&self, key: String, bytes: usize) -> BoxFuture<'_, Result<Option<Bytes>, ObjectFailure>> {
        Box::pin(async move {
            let mut options = GetOptions::default();
            options.extensions.insert(ExpectedBytes(bytes));
            match self.store.get_opts(&self.path(key), options).await {
                Ok(found) => found.bytes().await.map(Some).map_err(failure),
                Err(Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(failure(error)),
            }
        })
    }

    fn put(&self, key: String, body: Bytes) -> BoxFuture<'_, Result<(), ObjectFailure>> {
        Box::pin(async move { self.store.put(&self.path(key), body.into()).await.map(drop).map_err(failure) })
    }

    fn delete(&self, key: String) -> BoxFuture<'_, Result<(), ObjectFailure>> {
        Box::pin(async move {
            match self.store.delete(&self.path(key)).await {
                Err(Error::NotFound { .. }) => Ok(()),
                outcome => outcome.map_err(failure),
            }
        })
    }
}
