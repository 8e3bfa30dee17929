//! Shares watched reads between clients, and schedules them so that they cannot starve requests.

mod polls;
mod registry;
mod schedule;

use std::ops::{Add, Sub};
use std::time::Duration;

pub use polls::{PollQueue, is_poll};
pub use registry::SharedReadRegistry;

/// Identifies a watched read. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId(pub u64);

/// A reading of a monotonic clock: an `Instant`, or a `Duration` of at least one second.
pub trait ClockReading: Copy + Ord + Add<Duration, Output = Self> + Sub<Duration, Output = Self> {}

impl<I: Copy + Ord + Add<Duration, Output = I> + Sub<Duration, Output = I>> ClockReading for I {}
