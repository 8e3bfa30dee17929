//! The clocks and the RNG that the host provides through WASI.

use std::cell::Cell;
use std::time::Duration;

use dayfly_common::Rng;
use dayfly_driver::Now;

use crate::bindings::wasi::clocks::{monotonic_clock, wall_clock};
pub use crate::bindings::wasi::random::random::get_random_u64 as random;

thread_local! {
    /// The latest reading, while a [`HeldClocks`] exists.
    static HELD: Cell<Option<Now>> = const { Cell::new(None) };
}

/// Makes both clocks stand still until it is dropped or advanced. A turn asks for the time dozens
/// of times, and Spin traces each call of the host.
pub(crate) struct HeldClocks(());

impl HeldClocks {
    pub fn new() -> Self {
        HELD.set(Some(now()));
        Self(())
    }
}

impl Drop for HeldClocks {
    fn drop(&mut self) {
        HELD.set(None);
    }
}

/// Moves held clocks to the present. Call it after any work that can take long.
pub(crate) fn advance() {
    if let Some(held) = HELD.take() {
        let steady = steady();
        HELD.set(Some(Now { wall: held.wall + steady.saturating_sub(held.steady), steady }));
    }
}

pub(crate) fn now() -> Now {
    Now { wall: wall(), steady: steady() }
}

/// Returns the monotonic time. It starts at one second, as `ClockReading` requires.
pub fn steady() -> Duration {
    HELD.get().map_or_else(|| Duration::from_nanos(monotonic_clock::now()) + Duration::from_secs(1), |it| it.steady)
}

pub(crate) fn steady_ms() -> u64 {
    millis(steady())
}

fn wall() -> Duration {
    if let Some(held) = HELD.get() {
        return held.wall;
    }
    let time = wall_clock::now();
    Duration::new(time.seconds, time.nanoseconds)
}

/// Returns the Unix time in milliseconds.
pub fn wall_ms() -> u64 {
    millis(wall())
}

/// Returns a random number between 0 and 1.
pub(crate) fn jitter() -> f64 {
    Rng::new(random()).next_f64()
}

/// Converts a duration to milliseconds.
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
