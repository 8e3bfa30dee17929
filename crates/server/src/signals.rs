//! Handles the shutdown signals SIGINT and SIGTERM.

use std::time::{Duration, Instant};

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Identical signals within this window count as one. The `timeout` command signals both the
/// process and its process group, which must not look like a second Ctrl-C.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(500);

/// Listens for SIGINT (Ctrl-C) and SIGTERM.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    last: Option<(SignalKind, Instant)>,
}

impl Signals {
    /// Installs the signal handlers, after which these signals no longer terminate the process.
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            last: None,
        })
    }

    /// Waits for the next shutdown signal, ignoring immediate duplicates.
    pub async fn first(&mut self) {
        loop {
            let kind = tokio::select! {
                _ = self.interrupt.recv() => SignalKind::interrupt(),
                _ = self.terminate.recv() => SignalKind::terminate(),
            };
            if self.last.is_none_or(|(last, at)| last != kind || at.elapsed() >= DUPLICATE_WINDOW) {
                self.last = Some((kind, Instant::now()));
                return;
            }
        }
    }
}
