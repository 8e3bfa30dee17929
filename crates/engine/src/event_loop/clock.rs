//! The host runtime's time and timer, on tokio's clock.

use std::time::Duration;

use dayfly_runtime::ClockSource;
use tokio::time::Instant;

use crate::world::{SystemWorld, World, system_now};

/// Holds the time of its creation.
pub(crate) struct SystemClocks(Instant);

impl SystemClocks {
    pub(crate) fn new() -> Self {
        Self(Instant::now())
    }
}

impl ClockSource for SystemClocks {
    fn steady(&self) -> Duration {
        self.0.elapsed() + Duration::from_secs(1)
    }

    fn wall(&self) -> Duration {
        system_now()
    }

    fn random(&mut self) -> u64 {
        SystemWorld.random_u64()
    }
}

/// Waits for `timeout`, or for ever if there is none.
pub(super) async fn wait(timeout: Option<Duration>) {
    match timeout {
        // A timer would wait for the next full millisecond.
        Some(Duration::ZERO) => tokio::task::yield_now().await,
        Some(timeout) => tokio::time::sleep(timeout).await,
        None => std::future::pending().await,
    }
}
