//! Support for call time limits: a thread that increments wasmtime's epoch, and access to a
//! thread's CPU time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use wasmtime::Engine;

/// Interval between epoch increments, which is the resolution of call deadlines.
pub(crate) const TICK: Duration = Duration::from_millis(50);

/// A background thread that increments an engine's epoch until this value is dropped.
pub(crate) struct Ticker {
    stopped: Arc<AtomicBool>,
    thread: thread::JoinHandle<()>,
}

impl Ticker {
    pub(crate) fn start(engine: &Engine) -> Self {
        let stopped = Arc::new(AtomicBool::new(false));
        let thread = {
            let (stopped, engine) = (Arc::clone(&stopped), engine.weak());
            thread::Builder::new().name("epoch".to_owned()).spawn(move || {
                while !stopped.load(Ordering::Relaxed) {
                    thread::sleep(TICK);
                    let Some(engine) = engine.upgrade() else { return };
                    engine.increment_epoch();
                }
            })
        };
        // Without this thread, time limits would not be enforced, so it is not safe to continue.
        let thread = thread.expect("failed to spawn the epoch thread");
        Self { stopped, thread }
    }

    /// Panics if the timer thread that enforces WebAssembly time limits has exited, since a guest could then run forever. Only a bug can
    /// cause this.
    pub(crate) fn check(&self) {
        assert!(!self.thread.is_finished(), "the timer thread that enforces WebAssembly time limits has exited");
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
    }
}

/// Returns the CPU time used by the calling thread, or `None` if the platform does not report it.
pub(crate) fn thread_time() -> Option<Duration> {
    #[cfg(unix)]
    return rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().ok();
    #[cfg(not(unix))]
    None
}
