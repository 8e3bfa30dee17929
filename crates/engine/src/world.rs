//! The wall clock and randomness, which are a replica's only inputs besides its calls. Simulations
//! replace both to make it deterministic.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub use dayfly_common::Rng;
pub(crate) use dayfly_common::clock::system_now;
pub use dayfly_common::clock::system_now_ms;

/// The source of time and randomness for one instance. Instances must not share an RNG sequence, or
/// they would generate the same names and writer ids.
pub trait World: Send {
    /// Returns the wall-clock time in milliseconds since the Unix epoch. It may jump in either
    /// direction.
    fn now_ms(&mut self) -> u64;
    /// Returns 64 random bits.
    fn random_u64(&mut self) -> u64;
}

/// The system clock and the operating system's RNG.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemWorld;

impl World for SystemWorld {
    fn now_ms(&mut self) -> u64 {
        system_now_ms()
    }

    fn random_u64(&mut self) -> u64 {
        // Failure is fatal, because replica names and writer ids would collide without randomness.
        getrandom::u64().expect("the operating system's RNG failed")
    }
}

/// A clock that only changes when it is set or advanced. Clones share the same time.
#[derive(Clone, Debug, Default)]
pub struct VirtualClock(Arc<AtomicU64>);

impl VirtualClock {
    /// Creates a clock set to `now_ms`, in milliseconds since the Unix epoch.
    pub fn at_ms(now_ms: u64) -> Self {
        Self(Arc::new(AtomicU64::new(now_ms)))
    }

    /// Returns the current virtual time in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// Sets the time in milliseconds, which may move the clock backwards.
    pub fn set_ms(&self, now_ms: u64) {
        self.0.store(now_ms, Ordering::SeqCst);
    }

    /// Advances the clock by `by_ms` milliseconds.
    pub fn advance_ms(&self, by_ms: u64) {
        self.0.fetch_add(by_ms, Ordering::SeqCst);
    }
}

/// A virtual clock and a seeded RNG, which make a replica's behaviour depend only on its calls.
#[derive(Clone, Debug)]
pub struct VirtualWorld {
    clock: VirtualClock,
    rng: Rng,
}

impl VirtualWorld {
    /// Creates a virtual world. Instances in one simulation should share the clock and use
    /// different seeds.
    pub fn new(clock: VirtualClock, seed: u64) -> Self {
        Self { clock, rng: Rng::new(seed) }
    }
}

impl World for VirtualWorld {
    fn now_ms(&mut self) -> u64 {
        self.clock.now_ms()
    }

    fn random_u64(&mut self) -> u64 {
        self.rng.next_u64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn virtual_clocks_are_shared_and_may_go_back() {
        let clock = VirtualClock::at_ms(5_000);
        let mut world = VirtualWorld::new(clock.clone(), 1);
        clock.advance_ms(1);
        assert_eq!(world.now_ms(), 5_001);
        clock.set_ms(10);
        assert_eq!(world.now_ms(), 10);
    }
}
