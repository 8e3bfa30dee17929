//! Virtual time, in microseconds since the start of a run. The simulation never reads the real
//! clock.

use std::ops::{Add, Sub};
use std::time::Duration;

use dayfly_driver::Now;

/// The replicas' wall-clock time at the start of a run (2026-01-01 UTC), in milliseconds since the
/// Unix epoch. The value is arbitrary, but must be constant for runs to be reproducible, because
/// writer ids contain a timestamp.
const EPOCH_MS: u64 = 1_767_225_600_000;

/// A point in virtual time or a duration, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub u64);

impl Moment {
    pub const ZERO: Self = Self(0);
    pub const NEVER: Self = Self(u64::MAX);

    /// Converts milliseconds, rounding to the nearest microsecond. Negative values become zero.
    pub fn from_ms(ms: f64) -> Self {
        Self((ms * 1_000.0).round().max(0.0) as u64)
    }

    pub fn from_s(seconds: f64) -> Self {
        Self::from_ms(seconds * 1_000.0)
    }

    pub fn as_ms(self) -> f64 {
        self.0 as f64 / 1_000.0
    }

    pub fn as_s(self) -> f64 {
        self.0 as f64 / 1_000_000.0
    }

    /// Returns the replicas' wall-clock time at this point, in milliseconds since the Unix epoch.
    pub fn wall_ms(self) -> u64 {
        EPOCH_MS + self.0 / 1_000
    }

    /// Returns the time elapsed since `earlier`, saturating at zero.
    pub fn since(self, earlier: Self) -> Self {
        Self(self.0.saturating_sub(earlier.0))
    }
}

impl From<Moment> for Now {
    fn from(moment: Moment) -> Self {
        let steady = Duration::from(moment);
        Self { wall: Duration::from_millis(EPOCH_MS) + steady, steady }
    }
}

impl From<Moment> for Duration {
    fn from(moment: Moment) -> Self {
        Self::from_micros(moment.0)
    }
}

impl From<Duration> for Moment {
    fn from(steady: Duration) -> Self {
        Self(u64::try_from(steady.as_micros()).unwrap_or(u64::MAX))
    }
}

impl Add for Moment {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

impl Sub for Moment {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.since(other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wall_clock_shows_a_time_from_its_moment_on() {
        let moment = Moment::from_s(1.5);
        assert_eq!(moment, Moment(1_500_000));
        assert_eq!((moment + Moment(999)).wall_ms(), moment.wall_ms());
        assert_eq!(Moment(3) - Moment(5), Moment::ZERO);
        assert_eq!(Moment::NEVER + Moment(1), Moment::NEVER);
        assert_eq!(Moment::from_ms(-1.0), Moment::ZERO);
    }
}
