//! Spreads the background work of a short-lived replica over its invocations.
//!
//! Repair, garbage collection and log snapshots outlast one invocation, but keep their progress
//! across a freeze. In a *round* of maintenance, each invocation therefore stays awake for one
//! *slice*, until the replica freezes with no work left.

use std::time::Duration;

/// The time that one invocation spends on a round.
const SLICE: Duration = Duration::from_millis(30);
/// A round ends after this many slices, since a replica in a busy cluster may always have work.
const SLICES_MAX: u32 = 64;
/// A round begins after this many wakes, if this much time has passed too.
const ROUND_AFTER: (u32, Duration) = (250, Duration::from_secs(60));
/// A round begins after this long, however rarely the replica wakes.
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(1_800);
/// Only an uninterrupted silence shows that no peer is running, and slices are too short for that.
/// If they have left work unfinished for `UNFINISHED_MAX`, one invocation gets `LONG_SLICE`.
const UNFINISHED_MAX: Duration = Duration::from_secs(1_800);
const LONG_SLICE: Duration = Duration::from_secs(2);

/// The schedule of maintenance. Times are on the wall clock.
#[derive(Debug)]
pub(super) struct Maintenance {
    /// When the last slice ended.
    ended_at: Duration,
    /// The number of wakes since then.
    wakes: u32,
    /// The slices that the current round has used, or `None` between rounds.
    slices: Option<u32>,
    /// When the first slice ended after which the replica has always had work left.
    unfinished_since: Option<Duration>,
}

impl Maintenance {
    /// Returns the schedule of a replica that has no work left at `now`.
    pub(super) fn finished(now: Duration) -> Self {
        Self { ended_at: now, wakes: 0, slices: None, unfinished_since: None }
    }

    pub(super) fn note_wake(&mut self) {
        self.wakes = self.wakes.saturating_add(1);
    }

    /// Begins a round early, because work has arrived.
    pub(super) fn begin_round(&mut self) {
        self.slices.get_or_insert(0);
    }

    /// Returns how long the replica stays awake after an invocation that finished `at`, if at all.
    pub(super) fn slice(&self, at: Duration) -> Option<Duration> {
        let elapsed = at.saturating_sub(self.ended_at);
        let is_due = (self.wakes >= ROUND_AFTER.0 && elapsed >= ROUND_AFTER.1) || elapsed >= ROUND_INTERVAL_MAX;
        let is_stuck = self.unfinished_since.is_some_and(|since| at >= since + UNFINISHED_MAX);
        (is_due || self.slices.is_some()).then_some(if is_stuck { LONG_SLICE } else { SLICE })
    }

    /// Records a slice, whose work counts as unfinished until the schedule is replaced.
    pub(super) fn note_slice(&mut self, now: Duration) {
        self.unfinished_since.get_or_insert(now);
        self.slices = Some(self.slices.unwrap_or(0) + 1).filter(|slices| *slices < SLICES_MAX);
        (self.ended_at, self.wakes) = (now, 0);
    }
}
