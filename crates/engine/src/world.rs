//! All that a replica can learn from outside its calls: the wall clock and randomness. A simulation gives it both.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub use dayfly_host::Rng as Chance;
pub(crate) use dayfly_host::clock::system_now;
pub use dayfly_host::clock::system_now_ms;

/// What an instance sees of the world. One instance has one world of its own: two that share the state of a random
/// generator would make the same names and writers.
pub trait World: Send {
    /// Wall-clock time in milliseconds since 1970-01-01 UTC. It may jump, in both directions.
    fn now_ms(&mut self) -> u64;
    /// 64 fresh random bits.
    fn random_u64(&mut self) -> u64;
}

/// The real clock and the system's randomness.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemWorld;

impl World for SystemWorld {
    fn now_ms(&mut self) -> u64 {
        system_now_ms()
    }

    fn random_u64(&mut self) -> u64 {
        // There is no going on without randomness: names and writers would collide.
        getrandom::u64().expect("the system gives random bytes")
    }
}

/// A clock that stands still until it is moved. Copies share the time.
#[derive(Clone, Debug, Default)]
pub struct VirtualClock(Arc<AtomicU64>);

impl VirtualClock {
    /// A clock that shows this time, in milliseconds since 1970-01-01 UTC.
    pub fn at_ms(now_ms: u64) -> Self {
        Self(Arc::new(AtomicU64::new(now_ms)))
    }

    /// The time it shows, in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// Makes it show another time, in milliseconds, earlier or later.
    pub fn set_ms(&self, now_ms: u64) {
        self.0.store(now_ms, Ordering::SeqCst);
    }

    /// Moves it on by so many milliseconds.
    pub fn advance_ms(&self, by_ms: u64) {
        self.0.fetch_add(by_ms, Ordering::SeqCst);
    }
}

/// A virtual clock and randomness from a seed: all that a replica in it does follows from the calls it gets.
#[derive(Clone, Debug)]
pub struct VirtualWorld {
    clock: VirtualClock,
    chance: Chance,
}

impl VirtualWorld {
    /// A world with this clock. Instances of one simulation share the clock and differ in the seed.
    pub fn new(clock: VirtualClock, seed: u64) -> Self {
        Self { clock, chance: Chance::new(seed) }
    }
}

impl World for VirtualWorld {
    fn now_ms(&mut self) -> u64 {
        self.clock.now_ms()
    }

    fn random_u64(&mut self) -> u64 {
        self.chance.next_u64()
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
