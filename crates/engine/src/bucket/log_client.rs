//! Sends the requests of a bucket-only cluster over HTTP.

use std::time::Duration;

use dayfly_bucket_log::{ObjectOutcome, ObjectReply, S3Location, S3Request, S3Response};
use dayfly_common::settings::BucketOnlySettings;
use ureq::http::Request;

use super::credentials::StoreCredentials;
use super::provider::variable;
use super::transient::is_transient;
use super::transport::{ListingTimeout, Transport};
use crate::bucket_broker::BucketBroker;
use crate::world::system_now;

impl BucketBroker {
    /// Opens a cluster's bucket. What the settings omit comes from the environment. No request is
    /// sent.
    ///
    /// # Errors
    /// Fails if credentials are missing, or a variable is invalid.
    pub fn open(settings: &BucketOnlySettings, cluster: &str) -> Result<Self, String> {
        let credentials = StoreCredentials::new(&settings.store)?;
        let location = S3Location::new(&settings.url, &settings.store, cluster, variable)?;
        let transport = Transport::new(variable("AWS_CA_BUNDLE"), ListingTimeout::default())?;
        Ok(Self::new(location.name.clone(), settings.max_staleness, move |request| {
            let sent = credentials.get().map_err(ObjectOutcome::Failed).and_then(|credentials| {
                send(&transport, location.request(request, &credentials, system_now().as_millis() as u64))
                    .map_err(failure)
            });
            sent.unwrap_or_else(ObjectReply::from)
        }))
    }
}

fn send(transport: &Transport, request: S3Request) -> Result<ObjectReply, ureq::Error> {
    let S3Request { method, url, headers, body, timeout_ms, read_bytes } = request;
    let request = headers
        .into_iter()
        .fold(Request::builder().method(method).uri(url), |it, (name, value)| it.header(name, value));
    let limits = (Duration::from_millis(timeout_ms.into()), read_bytes.into());
    let response = match method {
        "PUT" => transport.send_within(request.body(&body[..])?, limits),
        _ => transport.send_within(request.body(())?, limits),
    };
    let (head, body) = response?.into_parts();
    let [etag, date, retry_after] = ["etag", "date", "retry-after"].map(|name| head.headers.get(name)?.to_str().ok());
    Ok(S3Response { status: head.status.as_u16(), etag, date, retry_after, body }.into())
}

fn failure(error: ureq::Error) -> ObjectOutcome {
    match is_transient(&error) {
        true => ObjectOutcome::Failed(format!("no response ({error})")),
        false => ObjectOutcome::Rejected(error.to_string()),
    }
}
