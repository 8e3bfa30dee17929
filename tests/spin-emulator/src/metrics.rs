//! Counters of the emulator's activity since startup, which `GET /stats` reports.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::Serialize;

/// Counters that all instances share.
#[derive(Debug, Default)]
pub struct EmulatorMetrics {
    /// The number of instances started.
    pub started: AtomicU64,
    /// The number of instances dropped, for any reason.
    pub ended: AtomicU64,
    /// The number of requests dispatched to an instance.
    pub requests: AtomicU64,
    /// The number of outbound TCP connection attempts that were allowed.
    pub connections: AtomicU64,
    /// The counters of key-value operations.
    pub kv: Mutex<KeyValueMetrics>,
}

/// Counts of successful key-value operations. Byte counts include values but not keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct KeyValueMetrics {
    /// The number of `set` calls.
    pub sets: u64,
    /// The total size of the values written, in bytes.
    pub set_bytes: u64,
    /// The number of `get` and `get-many` calls, including those for missing keys.
    pub gets: u64,
    /// The total size of the values read, in bytes.
    pub get_bytes: u64,
    /// The number of `delete` and `delete-many` calls.
    pub deletes: u64,
    /// The number of keys that those calls deleted.
    pub deleted_keys: u64,
    /// The number of keys that they named but did not find.
    pub repeated_deletes: u64,
}

/// Increments `counter` by one.
pub fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
