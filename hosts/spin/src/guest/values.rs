//! Adapts Spin's key-value store as the backend for checkpoints.

use dayfly_host::storage::{BundlePart, KeyValueBackend};
use spin_sdk::key_value::Store;

use super::bindings::dayfly::replica::checkpoint;

/// Label of the key-value store. `spin.toml` must grant access to it.
const LABEL: &str = "default";

/// The application's key-value store.
pub struct SpinValues(Store);

impl SpinValues {
    /// Opens the default key-value store.
    ///
    /// # Errors
    /// Fails if the application has no access to the store. The message explains how to grant it.
    pub async fn open() -> Result<Self, String> {
        let advice = |error| format!("{error}; grant access in spin.toml: key_value_stores = [\"{LABEL}\"]");
        Store::open(LABEL).await.map(Self).map_err(|error| advice(describe_error(error)))
    }
}

fn describe_error(error: spin_sdk::key_value::Error) -> String {
    format!("the key-value store {LABEL} failed: {error:?}")
}

impl KeyValueBackend for SpinValues {
    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String> {
        self.0.get(key).await.map_err(describe_error)
    }

    async fn set(&self, key: &str, value: Vec<u8>) -> Result<(), String> {
        self.0.set(key, value).await.map_err(describe_error)
    }

    async fn delete(&self, key: &str) -> Result<(), String> {
        self.0.delete(key).await.map_err(describe_error)
    }

    async fn keys(&self) -> Result<Vec<String>, String> {
        self.0.get_keys().await.collect().await.map_err(describe_error)
    }
}

/// Converts checkpoint parts from the component's WIT type to the storage layer's type.
pub fn to_storage_parts(parts: Vec<checkpoint::Part>) -> Vec<BundlePart> {
    parts.into_iter().map(|checkpoint::Part { key, chunk }| BundlePart { key, chunk }).collect()
}
