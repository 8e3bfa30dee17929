//! The way to an object store: S3 and what speaks like it, Google's and Azure's. What is stored there is decided by
//! `dayfly_engine::archive`.

mod credentials;
mod provider;
mod transport;

use std::collections::BTreeMap;
use std::error::Error as _;
use std::fmt;

use bytes::Bytes;
use dayfly_engine::broker::BoxFuture;
use dayfly_engine::{Objects, VaultError};
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore, ObjectStoreExt};

pub use self::credentials::Credentials;
use self::transport::ExpectedBytes;

/// The objects of a cluster in a bucket.
#[derive(Debug)]
pub struct Bucket {
    store: Box<dyn ObjectStore>,
    folder: Path,
    url: String,
}

impl Bucket {
    /// Whether a setting names a bucket, and no folder.
    pub fn is_url(text: &str) -> bool {
        text.contains("://")
    }

    /// The objects below `SCHEME://BUCKET/PREFIX/CLUSTER`, with the credentials, region and endpoint of the environment. Sends nothing.
    ///
    /// # Errors
    /// The URL is none of a bucket, or there are no credentials. The text continues the name of the setting.
    pub fn open(url: &str, cluster: &str) -> Result<Self, String> {
        let malformed = || provider::FORMS.to_owned();
        let (scheme, rest) = url.split_once("://").ok_or_else(malformed)?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name =
            !bucket.is_empty() && bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        if !is_name || prefix.contains(['?', '#']) {
            return Err(malformed());
        }
        let folder = Path::parse(prefix).map_err(|_| malformed())?.join(cluster);
        let store = provider::open(scheme, bucket).ok_or_else(malformed)?;
        let store = store.map_err(|reason| format!("cannot be used: {reason}"))?;
        Ok(Self { store, url: format!("{scheme}://{bucket}/{folder}"), folder })
    }

    fn path(&self, key: String) -> Path {
        self.folder.clone().join(key)
    }

    fn failed(&self, what: &str, error: &Error) -> VaultError {
        // The outer errors add the key and the time taken, which would make news of each failure.
        let cause = std::iter::successors(error.source(), |cause| (*cause).source()).last().unwrap_or(error);
        VaultError(format!("{self} {what}: {}", explained(&cause.to_string())))
    }
}

/// What the store has answered, in one line. The rest of an error's XML repeats the request, with its session token.
fn explained(cause: &str) -> String {
    let element = |name: &str| cause.split_once(&format!("<{name}>"))?.1.split(['<', '\n']).next();
    let Some(code) = element("Code") else {
        return cause.lines().next().unwrap_or_default().chars().take(300).collect();
    };
    let advice = match code {
        "NoSuchBucket" | "ContainerNotFound" => "; make the bucket first",
        "AuthorizationHeaderMalformed" | "PermanentRedirect" => "; AWS_REGION must be the bucket's region",
        "AccessDenied" | "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "AuthorizationFailure" => {
            "; check the keys, and that they may list, get, put and delete there"
        }
        _ => "",
    };
    format!("{code} ({}){advice}", element("Message").unwrap_or_default())
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

impl Objects for Bucket {
    fn list(&self) -> BoxFuture<'_, Result<BTreeMap<String, usize>, VaultError>> {
        Box::pin(async move {
            let listed = self.store.list_with_delimiter(Some(&self.folder)).await;
            let objects = listed.map_err(|error| self.failed("cannot be listed", &error))?.objects;
            Ok(objects.iter().filter_map(|it| Some((it.location.filename()?.to_owned(), it.size as usize))).collect())
        })
    }

    fn get(&self, key: String, bytes: usize) -> BoxFuture<'_, Result<Option<Bytes>, VaultError>> {
        Box::pin(async move {
            let mut options = GetOptions::default();
            options.extensions.insert(ExpectedBytes(bytes));
            match async { self.store.get_opts(&self.path(key), options).await?.bytes().await }.await {
                Ok(body) => Ok(Some(body)),
                Err(Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(self.failed("cannot be read", &error)),
            }
        })
    }

    fn put(&self, key: String, body: Bytes) -> BoxFuture<'_, Result<(), VaultError>> {
        Box::pin(async move {
            let put = self.store.put(&self.path(key), body.into()).await;
            put.map(drop).map_err(|error| self.failed("cannot be written", &error))
        })
    }

    fn delete(&self, key: String) -> BoxFuture<'_, Result<(), VaultError>> {
        Box::pin(async move {
            match self.store.delete(&self.path(key)).await {
                Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(self.failed("does not delete", &error)),
            }
        })
    }
}
