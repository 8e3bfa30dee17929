//! Keeps slow work from making Spin start more instances.
//!
//! An instance is unavailable from accepting a request until all its tasks wait. If none is
//! available, each further request starts another instance, which loads the whole database. Work
//! that blocks or computes for long must therefore not directly follow the arrival of a request.

use std::cell::Cell;
use std::time::Duration;

use dayfly_runtime::wasi::steady;
use spin_sdk::wit_bindgen::yield_async;

use super::clock::{block, sleep_ms};

/// How long after its last activity the instance counts as available.
const QUIET_MS: u64 = 1;
/// How often slow work waits for that: twice for each of the 16 requests that Spin sends an
/// instance at a time.
const WAITS_MAX: usize = 32;

thread_local! {
    static ACTIVE_AT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// How many requests have arrived since the instance was last quiet.
    static ARRIVALS: Cell<u32> = const { Cell::new(0) };
}

/// Records that a request has arrived.
pub fn note_arrival() {
    ARRIVALS.set(ARRIVALS.get().saturating_add(1));
    note_activity();
}

/// Records that Spin has I/O to do for this instance.
pub fn note_activity() {
    ACTIVE_AT.set(steady());
}

/// Leaves new requests to other instances, unless this one is active. Spin still counts it as
/// available and starts no other, so a request that no instance takes waits until it continues.
pub fn stand_by(time: Duration) {
    if is_quiet() {
        block(time);
        note_activity();
    }
}

fn is_quiet() -> bool {
    steady() >= ACTIVE_AT.get() + Duration::from_millis(QUIET_MS)
}

/// Waits until slow work can begin without delaying a response or making the instance unavailable.
pub async fn until_quiet() {
    for _ in 0..WAITS_MAX {
        // The task of a request that Spin has just accepted runs first.
        yield_async().await;
        if !is_quiet() {
            sleep_ms(QUIET_MS).await;
        } else if ARRIVALS.take() > 1 {
            // After two requests in a row, Spin needs a second wait to notice that all tasks wait.
            block(Duration::from_micros(1));
        } else {
            return;
        }
    }
}
