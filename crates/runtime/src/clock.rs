//! The clocks and the RNG that the host provides through WASI.

use std::time::Duration;

use dayfly_driver::Now;

use crate::bindings::wasi::clocks::{monotonic_clock, wall_clock};
pub use crate::bindings::wasi::random::random::get_random_u64 as random;

pub(crate) fn now() -> Now {
    Now { wall: wall(), steady: steady() }
}

/// Returns the monotonic time. It starts at one second, as `ClockReading` requires.
pub fn steady() -> Duration {
    Duration::from_nanos(monotonic_clock::now()) + Duration::from_secs(1)
}

pub(crate) fn steady_ms() -> u64 {
    millis(steady())
}

fn wall() -> Duration {
    let time = wall_clock::now();
    Duration::new(time.seconds, time.nanoseconds)
}

/// Returns the Unix time in milliseconds.
pub fn wall_ms() -> u64 {
    millis(wall())
}

/// Converts a duration to milliseconds.
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
