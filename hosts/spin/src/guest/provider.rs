//! Checks access tokens, and supplies the component with the identity provider's keys.
//!
//! An instance may live for only one request, so the keys and the time of the latest fetch are kept
//! in the key-value store. The store has no compare-and-set, so instances that find a fetch due at
//! the same moment may each make one.

use std::cell::RefCell;

use bytes::Bytes;
use dayfly_common::jwks::{
    FETCH_TIMEOUT_MS, JWKS_BYTES_MAX, JwksCache, JwksStep, JwksStoreEntry, WAIT_MS, check_status, decode_body,
    load_error,
};
use dayfly_common::settings::JwksSource;
use dayfly_common::storage::KeyValueBackend;
use futures_util::StreamExt;
use spin_sdk::http::body::IncomingBodyExt;
use spin_sdk::http::{FullBody, Request, Uri, send};
use spin_sdk::wasip3::http::types::ErrorCode;

use super::bindings::dayfly::replica::{access, api, identity};
use super::clock::{now_ms, sleep_ms, timeout_ms};
use super::host::SpinHost;
use super::log::log_line;
use super::response::{SpinResponse, no_replica};
use super::values::SpinValues;
use crate::settings::SpinSettings;

/// A JWKS that is fetched from a URL.
pub struct RemoteJwks {
    url: Uri,
    entry: JwksStoreEntry,
    /// The component always has the keys that this cache contains.
    cache: RefCell<JwksCache>,
}

/// Passes the provider's settings to the component. Returns `None` if there is nothing to fetch.
fn configure(settings: &SpinSettings) -> Result<Option<RemoteJwks>, String> {
    let Some(provider) = &settings.provider else { return Ok(None) };
    identity::set_provider(&provider.issuer, &provider.audiences, &provider.rules, provider.claim.as_deref())?;
    match &provider.jwks {
        JwksSource::File(_) => Err("token_jwks must be a URL or JSON text: a Spin guest cannot read files".to_owned()),
        JwksSource::Inline(json) => identity::set_jwks(json).map(|()| None).map_err(|reason| load_error(&reason)),
        JwksSource::Url(url) => Ok(Some(RemoteJwks {
            url: url.clone(),
            entry: JwksStoreEntry::new(&url.to_string(), settings.cluster_keys.as_ref()),
            cache: RefCell::new(JwksCache::new(provider.refresh_ms)),
        })),
    }
}

impl SpinHost {
    /// Authorizes a request, or returns the error response to send.
    pub async fn authorize(
        &self,
        settings: &SpinSettings,
        request: &api::Request,
    ) -> Result<access::Pass, SpinResponse> {
        let checked = match self.remote_jwks.get_or_init(|| configure(settings)) {
            Ok(None) => Ok(access::check(request)),
            Ok(Some(jwks)) => jwks.check(request).await,
            Err(reason) => Err(reason.clone()),
        };
        Ok(checked.map_err(|reason| no_replica(&format!("the token could not be checked: {reason}")))??)
    }
}

impl RemoteJwks {
    async fn check(&self, request: &api::Request) -> Result<Result<access::Pass, api::Response>, String> {
        // Set while the cache reflects a read of the store with no wait since.
        let mut store = None;
        loop {
            let checked = access::check(request);
            let Some(is_verified) = identity::verified() else { return Ok(checked) };
            let step = self.cache.borrow().step(is_verified, now_ms());
            match (step, store.take()) {
                (JwksStep::Proceed, _) if is_verified => return Ok(checked),
                (_, None) => store = Some(self.read_store().await?),
                (JwksStep::Proceed, Some(_)) => return Ok(checked),
                (JwksStep::Unavailable(reason), Some(_)) => return Err(reason),
                (JwksStep::Wait, Some(_)) => sleep_ms(WAIT_MS).await,
                (JwksStep::Fetch, Some(store)) => self.refresh(&store).await,
            }
        }
    }

    /// Adopts the stored cache if another instance has updated it, and returns the open store.
    async fn read_store(&self) -> Result<SpinValues, String> {
        let store = SpinValues::open().await?;
        let value = store.get(&self.entry.key()).await?.unwrap_or_default();
        let mut cache = self.cache.borrow_mut();
        if let Some(stored) = self.entry.decode_newer(&value, &cache)
            && identity::set_jwks(stored.jwks().unwrap_or(r#"{"keys":[]}"#)).is_ok()
        {
            *cache = stored;
        }
        Ok(store)
    }

    async fn refresh(&self, store: &SpinValues) {
        self.cache.borrow_mut().begin_fetch(now_ms());
        // Fetch only after the attempt is stored. Otherwise every new instance would fetch.
        let attempt = async {
            self.write_store(store).await?;
            fetch(&self.url).await
        };
        let result = timeout_ms(FETCH_TIMEOUT_MS, attempt)
            .await
            .unwrap_or_else(|| Err(format!("no response within {} s", FETCH_TIMEOUT_MS / 1_000)))
            .and_then(|json| identity::set_jwks(&json).map(|()| json))
            .inspect_err(|reason| log_line(&load_error(reason)));
        self.cache.borrow_mut().finish_fetch(result, now_ms());
        self.write_store(store).await.unwrap_or_else(|reason| log_line(&reason));
    }

    async fn write_store(&self, store: &SpinValues) -> Result<(), String> {
        let value = self.entry.encode(&self.cache.borrow());
        store.set(&self.entry.key(), value).await
    }
}

async fn fetch(url: &Uri) -> Result<String, String> {
    let request = Request::builder().uri(url).header("user-agent", "dayfly").body(FullBody::new(Bytes::new()));
    let response = send(request.map_err(|_| "the URL is malformed")?).await.map_err(|error| match error {
        ErrorCode::HttpRequestDenied => "Spin denied the request: set jwks_address to the URL's host".to_owned(),
        // Omit the error's text, which may quote the URL.
        ErrorCode::InternalError(_) => "no response: internal error in Spin's HTTP client".to_owned(),
        error => format!("no response: {error:?}"),
    })?;
    check_status(response.status().as_u16())?;
    let (mut chunks, mut body) = (response.into_body().stream(), Vec::new());
    while body.len() <= JWKS_BYTES_MAX
        && let Some(chunk) = chunks.next().await
    {
        body.extend_from_slice(&chunk.map_err(|error| format!("cannot read the JWKS: {error}"))?);
    }
    decode_body(body)
}
