//! Bounds on the events that a replica has received.
//!
//! A replica must have its own events, and those of any replica with the same state digest.
//! It may have every event that had a path to it through the broker.

use std::num::NonZeroU64;
use std::ops::{BitAnd, BitOr, BitOrAssign, Sub};

/// A set of events from one item's history, stored as one bit per event index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventSet(u64);

impl EventSet {
    /// The maximum number of events per item.
    pub const CAPACITY: usize = 64;
    pub const EMPTY: Self = Self(0);

    pub fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    pub fn of(event: usize) -> Self {
        Self(1 << event)
    }

    pub fn has(self, event: usize) -> bool {
        self.0 >> event & 1 == 1
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    pub fn contains(self, other: Self) -> bool {
        (other - self).is_empty()
    }

    pub fn intersects(self, other: Self) -> bool {
        !(self & other).is_empty()
    }

    /// Returns the event in this set, if there is exactly one.
    pub fn only(self) -> Option<usize> {
        self.iter().next().filter(|_| self.len() == 1)
    }

    pub fn iter(mut self) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            let event = NonZeroU64::new(self.0)?.trailing_zeros() as usize;
            self.0 &= self.0 - 1;
            Some(event)
        })
    }

    pub fn filter(self, mut test: impl FnMut(usize) -> bool) -> Self {
        let mut passed = 0;
        for event in self.iter() {
            passed |= u64::from(test(event)) << event;
        }
        Self(passed)
    }

    /// Returns the union of the sets that `expand` returns for the events.
    pub fn flat_map(self, expand: impl FnMut(usize) -> Self) -> Self {
        self.iter().map(expand).fold(Self::EMPTY, Self::bitor)
    }

    pub fn any(self, test: impl FnMut(usize) -> bool) -> bool {
        self.iter().any(test)
    }

    pub fn all(self, test: impl FnMut(usize) -> bool) -> bool {
        self.iter().all(test)
    }
}

impl BitOr for EventSet {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for EventSet {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

impl BitAnd for EventSet {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl Sub for EventSet {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

/// The events that a replica must have and those that it may have. `must` is a subset of `may`.
#[derive(Clone, Copy, Debug, Default)]
pub struct EventBounds {
    pub must: EventSet,
    pub may: EventSet,
}

impl EventBounds {
    pub fn add(&mut self, events: EventSet) {
        self.must |= events;
        self.may |= events;
    }
}

/// The events of one item that a replica has received, and the time on the replica's clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Viewpoint {
    pub known: EventBounds,
    pub clock: u64,
}
