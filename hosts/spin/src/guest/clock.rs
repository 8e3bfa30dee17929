//! Clocks, timers and random numbers, based on WASI.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use dayfly_driver::Now;
use futures_util::future::{Either, select};
use spin_sdk::wasip3::clocks::{monotonic_clock, system_clock};

/// Returns the Unix time in milliseconds.
pub fn now_ms() -> u64 {
    let now = system_clock::now();
    u64::try_from(now.seconds).unwrap_or(0) * 1_000 + u64::from(now.nanoseconds) / 1_000_000
}

/// Returns the current time in the form that `dayfly-driver` expects, using the wall clock for the
/// monotonic time too.
pub fn now() -> Now {
    let wall = Duration::from_millis(now_ms());
    Now { wall, steady: wall }
}

/// Sleeps for `ms` milliseconds.
pub async fn sleep_ms(ms: u64) {
    monotonic_clock::wait_for(ms.saturating_mul(1_000_000)).await;
}

/// Paces a task that polls for the work of another, with pauses that grow as the wait does.
///
/// Wasmtime delivers a task's timer events before its socket events. On an overloaded machine, a
/// timer of a millisecond has always expired, so it would starve the task's socket.
pub struct Poller {
    started_ms: u64,
}

impl Poller {
    /// The longest pause, in milliseconds.
    const PAUSE_MAX_MS: u64 = 50;

    /// Starts a wait.
    pub fn start() -> Self {
        Self { started_ms: now_ms() }
    }

    /// Sleeps for a quarter of the time waited so far, and at least a millisecond.
    pub async fn pause(&self) {
        sleep_ms((now_ms().saturating_sub(self.started_ms) / 4).clamp(1, Self::PAUSE_MAX_MS)).await;
    }
}

/// Awaits a future, or returns `None` if it takes longer than `ms` milliseconds.
pub async fn timeout_ms<T>(ms: u64, future: impl Future<Output = T>) -> Option<T> {
    match select(pin!(future), pin!(sleep_ms(ms))).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}

/// Returns 64 random bits.
pub fn random() -> u64 {
    spin_sdk::wasip3::random::random::get_random_u64()
}

/// Returns a random number between 0 and 1.
pub fn random_fraction() -> f64 {
    random() as f64 / u64::MAX as f64
}
