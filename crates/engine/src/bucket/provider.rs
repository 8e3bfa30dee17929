//! Builds the `object_store` client for each cloud provider. Credentials are always passed
//! explicitly, because `object_store` would otherwise query the instance metadata service.

use std::sync::Arc;

use async_trait::async_trait;
use object_store::aws::{AmazonS3Builder, AwsCredential};
use object_store::{CredentialProvider, ObjectStore, RetryConfig};
use ureq::http::Uri;

use crate::bucket::transport::{ListingTimeout, Transport};
use dayfly_common::aws::Credentials;

pub(crate) const FORMS: &str = match cfg!(feature = "all-clouds") {
    true => "must name a bucket as s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX",
    false => "must name a bucket as s3://BUCKET/PREFIX",
};

/// Disables the retries of `object_store`. `Bucket` retries instead, which signs each attempt with
/// current credentials, covers more error codes and can report the cause while it is still trying.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

type Opened = Result<Box<dyn ObjectStore>, Box<dyn std::error::Error>>;

/// Opens the store for a URL scheme, or returns `None` if the scheme is not supported.
pub(crate) fn open(scheme: &str, bucket: &str, listing_timeout: ListingTimeout) -> Option<Opened> {
    match scheme {
        "s3" => Some(s3(bucket, listing_timeout)),
        #[cfg(feature = "all-clouds")]
        "gs" => Some(google(bucket, listing_timeout)),
        #[cfg(feature = "all-clouds")]
        "az" => Some(azure(bucket, listing_timeout)),
        _ => None,
    }
}

fn s3(bucket: &str, listing_timeout: ListingTimeout) -> Opened {
    Credentials::check_configured()?;
    let region =
        variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION")).unwrap_or_else(|| "us-east-1".to_owned());
    if !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        return Err(format!("AWS_REGION must be a region name, not {region:?}").into());
    }
    let builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(region)
        .with_credentials(Arc::new(ReloadingCredentials))
        // Not every S3-compatible store supports bulk deletion.
        .with_disable_bulk_delete(true)
        .with_retry(no_retries())
        .with_http_connector(Transport::new(variable("AWS_CA_BUNDLE"), listing_timeout)?);
    let builder = match endpoint("AWS_ENDPOINT_URL_S3")?.or(endpoint("AWS_ENDPOINT_URL")?) {
        Some(endpoint) => builder.with_endpoint(endpoint),
        // AWS's wildcard certificate does not cover bucket names with dots, so use path style for
        // those.
        None => builder.with_virtual_hosted_style_request(!bucket.contains('.')),
    };
    Ok(Box::new(builder.build()?))
}

#[cfg(feature = "all-clouds")]
fn google(bucket: &str, listing_timeout: ListingTimeout) -> Opened {
    let missing = "GOOGLE_APPLICATION_CREDENTIALS must name the key file of a service account";
    let builder = object_store::gcp::GoogleCloudStorageBuilder::new()
        .with_bucket_name(bucket)
        .with_service_account_path(variable("GOOGLE_APPLICATION_CREDENTIALS").ok_or(missing)?);
    Ok(Box::new(builder.with_retry(no_retries()).with_http_connector(Transport::new(None, listing_timeout)?).build()?))
}

#[cfg(feature = "all-clouds")]
fn azure(container: &str, listing_timeout: ListingTimeout) -> Opened {
    let missing = "AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY must be set";
    let mut builder = object_store::azure::MicrosoftAzureBuilder::new()
        .with_container_name(container)
        .with_account(variable("AZURE_STORAGE_ACCOUNT").ok_or(missing)?)
        .with_access_key(variable("AZURE_STORAGE_KEY").ok_or(missing)?);
    if let Some(endpoint) = endpoint("AZURE_STORAGE_SERVICE_ENDPOINT")? {
        builder = builder.with_endpoint(endpoint);
    }
    Ok(Box::new(builder.with_retry(no_retries()).with_http_connector(Transport::new(None, listing_timeout)?).build()?))
}

pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Reads and validates an endpoint URL from an environment variable, since `object_store` panics
/// when it signs a request to a malformed URL.
fn endpoint(name: &str) -> Result<Option<String>, String> {
    let is_url = |text: &str| {
        text.parse::<Uri>().is_ok() && url::Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
    };
    match variable(name) {
        Some(text) if !is_url(&text) => Err(format!("{name} must be http://HOST:PORT or https://HOST")),
        endpoint => Ok(endpoint),
    }
}

/// Looks up AWS credentials for every request, so that they can be rotated at run time.
#[derive(Debug)]
struct ReloadingCredentials;

#[async_trait]
impl CredentialProvider for ReloadingCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let invalid = |reason: String| object_store::Error::Generic { store: "S3", source: reason.into() };
        let found = tokio::task::spawn_blocking(Credentials::find).await.map_err(|error| invalid(error.to_string()))?;
        let Credentials { access_key_id: key_id, secret_access_key: secret_key, session_token: token } =
            found.map_err(invalid)?;
        // The key ID and session token are sent in HTTP headers, so they must be valid header
        // values.
        if token.iter().chain([&key_id]).any(|text| !text.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(invalid("the access key ID or session token contains a space or a line break".to_owned()));
        }
        Ok(Arc::new(AwsCredential { key_id, secret_key, token }))
    }
}
