//! The clocks and the RNG that the host of a WebAssembly component provides through WASI.

use std::time::Duration;

use crate::bindings::wasi::clocks::{monotonic_clock, wall_clock};
pub use crate::bindings::wasi::random::random::get_random_u64 as random;
use crate::clock::{ClockSource, millis};

/// The source that calls the imports.
pub struct WasiClocks;

impl ClockSource for WasiClocks {
    fn steady(&self) -> Duration {
        steady()
    }

    fn wall(&self) -> Duration {
        let time = wall_clock::now();
        Duration::new(time.seconds, time.nanoseconds)
    }

    fn random(&mut self) -> u64 {
        random()
    }
}

/// Returns the monotonic time.
pub fn steady() -> Duration {
    Duration::from_nanos(monotonic_clock::now()) + Duration::from_secs(1)
}

/// Returns the Unix time in milliseconds.
pub fn wall_ms() -> u64 {
    millis(WasiClocks.wall())
}
