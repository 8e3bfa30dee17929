//! An object store in memory that counts its requests.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use dayfly_engine::broker::BoxFuture;
use dayfly_engine::{ObjectFailure, Objects};

/// An in-memory object store in which every request succeeds immediately.
#[derive(Default)]
pub struct MemoryObjects(Mutex<MemoryObjectsState>);

#[derive(Default)]
struct MemoryObjectsState {
    objects: BTreeMap<String, Bytes>,
    traffic: BilledTraffic,
}

/// Counts of the requests that a cloud provider would bill.
#[derive(Clone, Copy, Default)]
pub struct BilledTraffic {
    /// The total size of all uploads in bytes.
    pub uploaded_bytes: u64,
    /// The number of PUT requests.
    pub puts: u64,
    /// The number of LIST requests.
    pub lists: u64,
    /// The number of GET requests.
    pub gets: u64,
}

impl MemoryObjects {
    /// Returns the request counts since the previous call, and resets them.
    pub fn take_traffic(&self) -> BilledTraffic {
        std::mem::take(&mut self.state().traffic)
    }

    /// Returns the contents of all stored objects.
    pub fn bodies(&self) -> Vec<Bytes> {
        self.state().objects.values().cloned().collect()
    }

    fn state(&self) -> MutexGuard<'_, MemoryObjectsState> {
        self.0.lock().expect("no thread panicked")
    }

    fn request<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut MemoryObjectsState) -> T,
    ) -> BoxFuture<'_, Result<T, ObjectFailure>> {
        Box::pin(std::future::ready(Ok(work(&mut self.state()))))
    }
}

impl fmt::Display for MemoryObjects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("memory")
    }
}

impl Objects for MemoryObjects {
    fn list(&self) -> BoxFuture<'_, Result<BTreeMap<String, usize>, ObjectFailure>> {
        self.request(|state| {
            state.traffic.lists += 1;
            state.objects.iter().map(|(key, body)| (key.clone(), body.len())).collect()
        })
    }

    fn get(&self, key: String, _: usize) -> BoxFuture<'_, Result<Option<Bytes>, ObjectFailure>> {
        self.request(|state| {
            state.traffic.gets += 1;
            state.objects.get(&key).cloned()
        })
    }

    fn put(&self, key: String, body: Bytes) -> BoxFuture<'_, Result<(), ObjectFailure>> {
        self.request(|state| {
            state.traffic.puts += 1;
            state.traffic.uploaded_bytes += body.len() as u64;
            state.objects.insert(key, body);
        })
    }

    fn delete(&self, key: String) -> BoxFuture<'_, Result<(), ObjectFailure>> {
        self.request(|state| drop(state.objects.remove(&key)))
    }
}
