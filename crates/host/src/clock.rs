//! The system clock. A WebAssembly guest has none, and must use that of WASI.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The system's wall-clock time in milliseconds since 1970-01-01 UTC; 0 before that.
pub fn system_now_ms() -> u64 {
    u64::try_from(system_now().as_millis()).unwrap_or(u64::MAX)
}

/// The time since 1970-01-01 UTC.
pub fn system_now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
