//! Schedules the evaluation of watched reads, so that they cannot starve other requests.

mod polls;
mod schedule;

use std::ops::{Add, Sub};
use std::time::Duration;

pub use polls::{PollQueue, is_poll};
pub use schedule::WatchSchedule;

/// How often an idle component is checked for changes. The member list can change without any
/// event, merely because time passes.
pub const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Minimum time between two responses of a watched read, per subscriber: with `n` subscribers,
/// responses are at least `n` times this far apart. This bounds the cost of sending.
pub const PACE: Duration = Duration::from_micros(30);

/// Identifies a watched read. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId(pub u64);

/// A reading of a monotonic clock: an `Instant`, or a `Duration` of at least one second.
pub trait ClockReading: Copy + Ord + Add<Duration, Output = Self> + Sub<Duration, Output = Self> {}

impl<I: Copy + Ord + Add<Duration, Output = I> + Sub<Duration, Output = I>> ClockReading for I {}
