//! Timers, based on WASI.

use std::pin::pin;

use futures_util::future::{Either, select};
use spin_sdk::wasip3::clocks::monotonic_clock;

/// Sleeps for `ms` milliseconds.
pub async fn sleep_ms(ms: u64) {
    monotonic_clock::wait_for(ms.saturating_mul(1_000_000)).await;
}

/// Awaits a future, or returns `None` if it takes longer than `ms` milliseconds.
pub async fn timeout_ms<T>(ms: u64, future: impl Future<Output = T>) -> Option<T> {
    match select(pin!(future), pin!(sleep_ms(ms))).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}
