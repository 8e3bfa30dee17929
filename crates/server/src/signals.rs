//! Handles the shutdown signals: SIGINT and SIGTERM, or on Windows Ctrl-C and Ctrl-Break.

use std::io;
use std::time::{Duration, Instant};

#[cfg(unix)]
use tokio::signal::unix::{Signal as Interrupt, Signal as Terminate, SignalKind, signal};
#[cfg(windows)]
use tokio::signal::windows::{CtrlBreak as Terminate, CtrlC as Interrupt, ctrl_break, ctrl_c};

/// Identical signals within this window count as one. The `timeout` command signals both the
/// process and its process group, which must not look like a second Ctrl-C.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq)]
enum ShutdownSignal {
    Interrupt,
    Terminate,
}

/// Listens for the shutdown signals.
pub struct Signals {
    interrupt: Interrupt,
    terminate: Terminate,
    last: Option<(ShutdownSignal, Instant)>,
}

impl Signals {
    /// Installs the signal handlers, after which these signals no longer terminate the process.
    pub fn new() -> io::Result<Self> {
        #[cfg(unix)]
        let (interrupt, terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        #[cfg(windows)]
        let (interrupt, terminate) = (ctrl_c()?, ctrl_break()?);
        Ok(Self { interrupt, terminate, last: None })
    }

    /// Waits for the next shutdown signal, ignoring immediate duplicates.
    pub async fn first(&mut self) {
        loop {
            let kind = tokio::select! {
                _ = self.interrupt.recv() => ShutdownSignal::Interrupt,
                _ = self.terminate.recv() => ShutdownSignal::Terminate,
            };
            if self.last.is_none_or(|(last, at)| last != kind || at.elapsed() >= DUPLICATE_WINDOW) {
                self.last = Some((kind, Instant::now()));
                return;
            }
        }
    }
}
