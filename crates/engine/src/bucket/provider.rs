//! Builds the `object_store` client for each cloud provider. Credentials are always passed
//! explicitly, because `object_store` would otherwise query the instance metadata service.

use dayfly_common::settings::StoreSettings;
use object_store::aws::AmazonS3Builder;
use object_store::{ObjectStore, RetryConfig};

use crate::bucket::credentials::{S3Signer, StoreCredentials};
use crate::bucket::transport::{ListingTimeout, Transport};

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
pub(crate) fn open(
    scheme: &str,
    bucket: &str,
    settings: &StoreSettings,
    listing_timeout: ListingTimeout,
) -> Option<Opened> {
    match scheme {
        "s3" => Some(s3(bucket, settings, listing_timeout)),
        #[cfg(feature = "all-clouds")]
        "gs" => Some(google(bucket, listing_timeout)),
        #[cfg(feature = "all-clouds")]
        "az" => Some(azure(bucket, listing_timeout)),
        _ => None,
    }
}

fn s3(bucket: &str, settings: &StoreSettings, listing_timeout: ListingTimeout) -> Opened {
    let (credentials, address) = (StoreCredentials::new(settings)?, settings.address(bucket, variable)?);
    let transport = Transport::new(variable("AWS_CA_BUNDLE"), listing_timeout)?;
    let builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        // With this style, `object_store` takes the endpoint as the bucket's URL.
        .with_virtual_hosted_style_request(true)
        .with_endpoint(address.url())
        // The transport signs the requests, so these keys are not used.
        .with_skip_signature(true)
        .with_access_key_id("unused")
        .with_secret_access_key("unused")
        // Not every S3-compatible store supports bulk deletion.
        .with_disable_bulk_delete(true)
        .with_retry(no_retries())
        .with_http_connector(transport.signing(S3Signer { credentials, region: address.region }));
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
#[cfg(feature = "all-clouds")]
fn endpoint(name: &str) -> Result<Option<String>, String> {
    let is_url = |text: &str| {
        text.parse::<ureq::http::Uri>().is_ok()
            && url::Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
    };
    match variable(name) {
        Some(text) if !is_url(&text) => Err(format!("{name} must be http://HOST:PORT or https://HOST")),
        endpoint => Ok(endpoint),
    }
}
