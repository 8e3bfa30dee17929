//! Supplies the credentials for S3, and signs the requests of `object_store` with them.

use dayfly_common::aws::Credentials;
use dayfly_common::aws::sigv4::{SignableRequest, sign};
use dayfly_common::settings::StoreSettings;
use ureq::http::request::Parts;

use crate::world::system_now;

/// The bucket's own credentials, or else the AWS credentials. Those are looked up for every
/// request, so that they can be rotated at run time.
#[derive(Clone, Debug)]
pub(crate) struct StoreCredentials(Option<Credentials>);

impl StoreCredentials {
    pub(crate) fn new(settings: &StoreSettings) -> Result<Self, String> {
        if settings.credentials.is_none() {
            Credentials::check_configured()?;
        }
        Ok(Self(settings.credentials.clone()))
    }

    /// Returns the current credentials. This may block.
    pub(crate) fn get(&self) -> Result<Credentials, String> {
        let found = self.0.clone().map_or_else(Credentials::find, Ok)?;
        // These are sent in HTTP headers.
        let is_printable = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_printable(&found.access_key_id) || !found.session_token.as_deref().is_none_or(is_printable) {
            return Err("the access key ID or session token contains a space or a line break".to_owned());
        }
        Ok(found)
    }
}

/// Signs as the bucket log does, which includes the checksum of an upload.
#[derive(Clone, Debug)]
pub(crate) struct S3Signer {
    pub(crate) credentials: StoreCredentials,
    pub(crate) region: String,
}

impl S3Signer {
    /// Adds the signature to a request. This may block.
    pub(crate) fn sign(&self, head: &mut Parts, body: &[u8]) -> Result<(), String> {
        // `object_store` encodes a space in the query as a plus sign, which a signature may not.
        if let Some((base, query)) = head.uri.to_string().split_once('?') {
            head.uri = format!("{base}?{}", query.replace('+', "%20")).parse().map_err(|_| "the URL is malformed")?;
        }
        let request = SignableRequest {
            method: head.method.as_str(),
            host: head.uri.authority().map_or("", |authority| authority.as_str()),
            path: head.uri.path(),
            query: head.uri.query().unwrap_or_default(),
            body,
            region: &self.region,
            service: "s3",
            now_s: system_now().as_secs(),
        };
        for (name, value) in sign(request, self.credentials.get()?.key_pair()) {
            head.headers.insert(name, value.parse().map_err(|_| format!("the header {name} is malformed"))?);
        }
        Ok(())
    }
}
