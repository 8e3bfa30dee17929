//! The signals that end a process.

use std::time::{Duration, Instant};

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Equal signals that come closer together are one wish: `timeout` sends one to the process, and then one to its group.
const ONE_WISH: Duration = Duration::from_millis(500);

/// Ctrl-C, and what a service manager sends.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    last: Option<(SignalKind, Instant)>,
}

impl Signals {
    /// From now on they do not kill the process. An error means that the system does not let us.
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            last: None,
        })
    }

    /// Waits for the next of them.
    pub async fn first(&mut self) {
        loop {
            let kind = tokio::select! {
                _ = self.interrupt.recv() => SignalKind::interrupt(),
                _ = self.terminate.recv() => SignalKind::terminate(),
            };
            if self.last.is_none_or(|(last, at)| last != kind || at.elapsed() >= ONE_WISH) {
                self.last = Some((kind, Instant::now()));
                return;
            }
        }
    }
}
