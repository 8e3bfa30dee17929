//! Timers, based on WASI.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use spin_sdk::wasip3::clocks::monotonic_clock;

const TIMEOUT_STEPS: u64 = 8;

/// Sleeps for `ms` milliseconds.
pub async fn sleep_ms(ms: u64) {
    monotonic_clock::wait_for(ms.saturating_mul(1_000_000)).await;
}

/// Sleeps without letting Spin run any other task of this instance, or pass it a request.
pub fn block(time: Duration) {
    let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    wasi::clocks::monotonic_clock::subscribe_duration(nanos).block();
}

/// Awaits a future, or returns `None` if it takes longer than `ms` milliseconds. The time is
/// counted in steps, so work that keeps the instance from seeing the result costs only one.
pub async fn timeout_ms<T>(ms: u64, future: impl Future<Output = T>) -> Option<T> {
    let timer = async {
        for _ in 0..TIMEOUT_STEPS {
            sleep_ms(ms.div_ceil(TIMEOUT_STEPS)).await;
        }
    };
    match select(pin!(future), pin!(timer)).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}
