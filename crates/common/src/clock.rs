//! Wall-clock time for native hosts. A WebAssembly guest must use the WASI clock instead.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the Unix time in milliseconds, or 0 if the clock is set before the epoch.
pub fn system_now_ms() -> u64 {
    u64::try_from(system_now().as_millis()).unwrap_or(u64::MAX)
}

/// Returns the time elapsed since the Unix epoch.
pub fn system_now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
