//! Helpers that poll until a condition holds, with a timeout.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// The timeout for any awaited condition. It is generous, so that tests pass on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

/// Polls until `holds` returns true. `what` describes the condition in the error message.
///
/// # Errors
/// Fails if `holds` returns an error, or is still false after a minute.
pub fn await_that(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let until = Instant::now() + TIMEOUT;
    while !holds()? {
        ensure!(Instant::now() < until, "not within {TIMEOUT:?}: {what}");
        thread::sleep(POLL);
    }
    Ok(())
}

/// Like [`await_that`], but panics with a description of the last state.
#[track_caller]
pub fn wait_for(mut holds: impl FnMut() -> bool, instead: impl Fn() -> String) {
    assert!(await_that("", || Ok(holds())).is_ok(), "not within {TIMEOUT:?}: {}", instead());
}

/// Like [`await_that`] for async tests. Panics on a timeout.
#[cfg(feature = "tokio")]
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let until = Instant::now() + TIMEOUT;
    while !holds().await {
        assert!(Instant::now() < until, "not within {TIMEOUT:?}: {what}");
        tokio::time::sleep(POLL / 5).await;
    }
}
