//! The time and the randomness of the runtime.

use std::time::Duration;

use dayfly_common::Rng;
use dayfly_driver::Now;

/// Supplies the runtime's only inputs besides its calls.
pub trait ClockSource: Send {
    /// Returns the monotonic time. It must start at one second or later.
    fn steady(&self) -> Duration;
    /// Returns the time since the Unix epoch.
    fn wall(&self) -> Duration;
    /// Returns 64 random bits.
    fn random(&mut self) -> u64;
}

pub struct Clock {
    source: Box<dyn ClockSource>,
    /// The latest reading, while the clocks are held.
    held: Option<Now>,
}

impl Clock {
    pub fn new(source: Box<dyn ClockSource>) -> Self {
        Self { source, held: None }
    }

    /// Makes both clocks stand still until they are advanced or released. A turn asks for the time
    /// dozens of times, and Spin traces each call of the host.
    pub fn hold(&mut self) {
        self.held = Some(self.now());
    }

    pub fn release(&mut self) {
        self.held = None;
    }

    /// Moves held clocks to the present, and returns the monotonic time. Call it after any work
    /// that can take long.
    pub fn advance(&mut self) -> Duration {
        if let Some(held) = &mut self.held {
            let steady = self.source.steady();
            *held = Now { wall: held.wall + steady.saturating_sub(held.steady), steady };
        }
        self.steady()
    }

    pub fn now(&self) -> Now {
        self.held.unwrap_or_else(|| Now { wall: self.source.wall(), steady: self.source.steady() })
    }

    pub fn steady(&self) -> Duration {
        self.held.map_or_else(|| self.source.steady(), |held| held.steady)
    }

    pub fn steady_ms(&self) -> u64 {
        millis(self.steady())
    }

    /// Returns the Unix time in milliseconds.
    pub fn wall_ms(&self) -> u64 {
        millis(self.held.map_or_else(|| self.source.wall(), |held| held.wall))
    }

    /// Clears a timer, and returns true, if it is due.
    pub fn take_due(&self, timer: &mut Option<Duration>) -> bool {
        timer.take_if(|at| *at <= self.steady()).is_some()
    }

    pub fn random(&mut self) -> u64 {
        self.source.random()
    }

    /// Returns a random number between 0 and 1.
    pub fn jitter(&mut self) -> f64 {
        Rng::new(self.random()).next_f64()
    }
}

pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
