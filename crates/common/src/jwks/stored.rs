//! Shares a [`JwksCache`] among short-lived instances through a key-value store.

use dayfly_amqp::Secret;
use hmac::{Hmac, KeyInit, Mac};
use serde_json::json;
use sha2::Sha256;

use super::JwksCache;

const TAG_BYTES: usize = 32;

/// The name and encoding of a stored cache. The value is authenticated with the cluster keys, if
/// any. Otherwise anyone who can write to a sealed store could add a signing key and read the data.
pub struct JwksStoreEntry(Hmac<Sha256>);

impl JwksStoreEntry {
    /// Returns the entry for the JWKS at `url`.
    pub fn new(url: &str, cluster_keys: Option<&Secret>) -> Self {
        let secret = cluster_keys.map_or("", Secret::expose);
        let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("HMAC accepts keys of any length");
        Self(mac.chain_update(format!("dayfly jwks {url}\n")))
    }

    /// Returns the entry's key. It depends on the URL and the cluster keys, so that instances with
    /// different settings do not overwrite each other's cache.
    pub fn key(&self) -> String {
        let tag = self.0.clone().finalize().into_bytes();
        format!("dayfly-jwks-{:016x}", u64::from_be_bytes(std::array::from_fn(|index| tag[index])))
    }

    /// Encodes a cache as the entry's value.
    pub fn encode(&self, cache: &JwksCache) -> Vec<u8> {
        let json = json!([cache.revision, cache.keys, cache.attempted_ms, cache.is_fetching, cache.error]).to_string();
        [&self.0.clone().chain_update(&json).finalize().into_bytes()[..], json.as_bytes()].concat()
    }

    /// Decodes the entry's value. Returns `None` if it is corrupt or not newer than `current`.
    pub fn decode_newer(&self, value: &[u8], current: &JwksCache) -> Option<JwksCache> {
        let (tag, json) = value.split_at_checked(TAG_BYTES)?;
        self.0.clone().chain_update(json).verify_slice(tag).ok()?;
        let (revision, keys, attempted_ms, is_fetching, error) = serde_json::from_slice(json).ok()?;
        let stored = JwksCache { refresh_ms: current.refresh_ms, revision, keys, attempted_ms, is_fetching, error };
        (stored.revision > current.revision).then_some(stored)
    }
}
