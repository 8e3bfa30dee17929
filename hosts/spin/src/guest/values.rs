//! Adapts Spin's key-value store as the backend for checkpoints.
//!
//! Keys are listed through Spin's older, synchronous interface. In the current one, the SQLite
//! store holds its process-wide lock until the guest has read the whole listing. Any other store
//! call blocks its instance until it gets that lock, so a write in the listing instance would
//! deadlock, and a listing instance that is merely busy would stall all others.

use std::future::Future;

use dayfly_common::storage::{BundlePart, KeyValueBackend};
use spin_sdk::key_value::{Error, Store};

use super::bindings::dayfly::replica::checkpoint;
use super::bindings::fermyon::spin::key_value as synchronous;
use super::clock::timeout_ms;

/// Label of the key-value store. `spin.toml` must grant access to it.
const LABEL: &str = "default";
/// Timeout of a store call, in milliseconds. Spin has none for a remote store.
const RESPONSE_MS: u64 = 10_000;
/// The key that [`SpinValues::ping`] looks up. It is never written.
const PING_KEY: &str = "dayfly:ping";

/// The application's key-value store.
pub struct SpinValues(Store);

impl SpinValues {
    /// Opens the default key-value store.
    ///
    /// # Errors
    /// Fails if the store is unavailable, or if the application has no access to it. The message
    /// then explains how to grant access.
    pub async fn open() -> Result<Self, String> {
        call(Store::open(LABEL)).await.map(Self)
    }

    /// Checks that the store responds.
    pub async fn ping(&self) -> Result<(), String> {
        call(self.0.exists(PING_KEY)).await.map(drop)
    }
}

impl KeyValueBackend for SpinValues {
    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String> {
        call(self.0.get(key)).await
    }

    async fn set(&self, key: &str, value: Vec<u8>) -> Result<(), String> {
        call(self.0.set(key, value)).await
    }

    async fn delete(&self, key: &str) -> Result<(), String> {
        call(self.0.delete(key)).await
    }

    async fn keys(&self) -> Result<Vec<String>, String> {
        // A synchronous call blocks the instance and cannot time out, so do not make it while a
        // remote store is unresponsive.
        self.ping().await?;
        let keys = synchronous::Store::open(LABEL).and_then(|store| store.get_keys());
        keys.map_err(|error| format!("the key-value store {LABEL} failed to list its keys: {error:?}"))
    }
}

async fn call<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, String> {
    let silent = || format!("the key-value store {LABEL} did not respond within {} s", RESPONSE_MS / 1_000);
    timeout_ms(RESPONSE_MS, request).await.ok_or_else(silent)?.map_err(describe_error)
}

fn describe_error(error: Error) -> String {
    let advice = match error {
        Error::AccessDenied | Error::NoSuchStore => {
            format!("; grant access in spin.toml: key_value_stores = [\"{LABEL}\"]")
        }
        Error::StoreTableFull | Error::Other(_) => String::new(),
    };
    format!("the key-value store {LABEL} failed: {error:?}{advice}")
}

/// Converts checkpoint parts from the component's WIT type to the storage layer's type.
pub fn to_storage_parts(parts: Vec<checkpoint::Part>) -> Vec<BundlePart> {
    parts.into_iter().map(|checkpoint::Part { key, chunk }| BundlePart { key, chunk }).collect()
}
