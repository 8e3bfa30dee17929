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
pub struct VirtualMicros(pub u64);

impl VirtualMicros {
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

impl From<VirtualMicros> for Now {
    fn from(moment: VirtualMicros) -> Self {
        let steady = Duration::from(moment);
        Self { wall: Duration::from_millis(EPOCH_MS) + steady, steady }
    }
}

impl From<VirtualMicros> for Duration {
    fn from(moment: VirtualMicros) -> Self {
        Self::from_micros(moment.0)
    }
}

impl From<Duration> for VirtualMicros {
    fn from(steady: Duration) -> Self {
        Self(u64::try_from(steady.as_micros()).unwrap_or(u64::MAX))
    }
}

impl Add for VirtualMicros {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

impl Sub for VirtualMicros {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.since(other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversions_round_and_arithmetic_saturates() {
        let moment = VirtualMicros::from_s(1.5);
        assert_eq!(moment, VirtualMicros(1_500_000));
        assert_eq!((moment + VirtualMicros(999)).wall_ms(), moment.wall_ms());
        assert_eq!(VirtualMicros(3) - VirtualMicros(5), VirtualMicros::ZERO);
        assert_eq!(VirtualMicros::NEVER + VirtualMicros(1), VirtualMicros::NEVER);
        assert_eq!(VirtualMicros::from_ms(-1.0), VirtualMicros::ZERO);
    }
}
