//! Handles the shutdown signals: SIGINT, SIGTERM and SIGHUP, or on Windows Ctrl-C, Ctrl-Break, a
//! closed console and a system shutdown.

use std::io;
use std::time::{Duration, Instant};

#[cfg(unix)]
use tokio::signal::unix::{Signal as Interrupt, Signal as Terminate, SignalKind, signal};
#[cfg(windows)]
use tokio::signal::windows::{self, CtrlBreak as Terminate, CtrlC as Interrupt, ctrl_break, ctrl_c};

/// Identical signals within this window count as one. The `timeout` command signals both the
/// process and its process group, which must not look like a second Ctrl-C.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq)]
enum ShutdownSignal {
    Interrupt,
    Terminate,
    Hangup,
}

/// Listens for the shutdown signals.
pub struct Signals {
    interrupt: Interrupt,
    terminate: Terminate,
    hangup: Hangup,
    last: Option<(ShutdownSignal, Instant)>,
}

impl Signals {
    /// Installs the signal handlers, after which these signals no longer terminate the process.
    pub fn new() -> io::Result<Self> {
        #[cfg(unix)]
        let (interrupt, terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        #[cfg(windows)]
        let (interrupt, terminate) = (ctrl_c()?, ctrl_break()?);
        Ok(Self { interrupt, terminate, hangup: Hangup::new()?, last: None })
    }

    /// Waits for the next shutdown signal, ignoring immediate duplicates. A hangup counts only as
    /// the first signal, since closing the terminal must not abort a shutdown.
    pub async fn first(&mut self) {
        loop {
            let kind = tokio::select! {
                _ = self.interrupt.recv() => ShutdownSignal::Interrupt,
                _ = self.terminate.recv() => ShutdownSignal::Terminate,
                _ = self.hangup.recv(), if self.last.is_none() => ShutdownSignal::Hangup,
            };
            if self.last.is_none_or(|(last, at)| last != kind || at.elapsed() >= DUPLICATE_WINDOW) {
                self.last = Some((kind, Instant::now()));
                return;
            }
        }
    }
}

/// Listens for SIGHUP, unless the process was started with that signal ignored, as by `nohup`.
#[cfg(unix)]
struct Hangup(Option<tokio::signal::unix::Signal>);

#[cfg(unix)]
impl Hangup {
    fn new() -> io::Result<Self> {
        // SAFETY: all zeros are a valid `sigaction`, and without a new action the call only writes
        // the current one to it.
        let is_ignored = unsafe {
            let mut current: libc::sigaction = std::mem::zeroed();
            libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut current) == 0
                && current.sa_sigaction == libc::SIG_IGN
        };
        Ok(Self(if is_ignored { None } else { Some(signal(SignalKind::hangup())?) }))
    }

    async fn recv(&mut self) -> Option<()> {
        match &mut self.0 {
            Some(hangup) => hangup.recv().await,
            None => std::future::pending().await,
        }
    }
}

/// Listens for a closed console and a system shutdown. Windows ends the process about 5 s later.
#[cfg(windows)]
struct Hangup(windows::CtrlClose, windows::CtrlShutdown);

#[cfg(windows)]
impl Hangup {
    fn new() -> io::Result<Self> {
        Ok(Self(windows::ctrl_close()?, windows::ctrl_shutdown()?))
    }

    async fn recv(&mut self) -> Option<()> {
        tokio::select! {
            event = self.0.recv() => event,
            event = self.1.recv() => event,
        }
    }
}
