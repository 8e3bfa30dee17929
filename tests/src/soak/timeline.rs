//! Records when replicas were down, were frozen or had a wrong clock, because the TTL checks must
//! allow for these faults. Times are in Unix milliseconds.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dayfly_engine::world::system_now_ms;

/// A closed interval of wall-clock time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WallClockSpan {
    /// The start of the interval in Unix milliseconds.
    pub from_ms: u64,
    /// The end of the interval in Unix milliseconds.
    pub to_ms: u64,
}

impl WallClockSpan {
    /// Returns the interval from `from_ms` until now.
    pub fn since(from_ms: u64) -> Self {
        Self { from_ms, to_ms: system_now_ms() }
    }

    fn overlaps(self, other: Self) -> bool {
        self.from_ms <= other.to_ms && other.from_ms <= self.to_ms
    }
}

/// The intervals of the faults that can affect TTLs: replica absences and wrong clocks.
#[derive(Debug, Default)]
pub struct Timeline {
    absences: Mutex<Vec<WallClockSpan>>,
    wrong_clocks: Mutex<Vec<WallClockSpan>>,
}

impl Timeline {
    /// Records that a replica has just returned after being down or frozen for `away`.
    pub fn returned_after(&self, away: Duration) {
        lock(&self.absences).push(WallClockSpan::since(system_now_ms() - away.as_millis() as u64));
    }

    /// Returns whether some replica was down or frozen for all of `span`, and came back afterwards.
    pub fn was_replica_away(&self, span: WallClockSpan) -> bool {
        lock(&self.absences).iter().any(|away| away.from_ms <= span.from_ms && span.to_ms <= away.to_ms)
    }

    /// Records that a replica with a wrong clock is about to start. Returns the index for
    /// [`Self::end_wrong_clock`].
    pub fn begin_wrong_clock(&self) -> usize {
        let mut spans = lock(&self.wrong_clocks);
        spans.push(WallClockSpan { from_ms: system_now_ms(), to_ms: u64::MAX });
        spans.len() - 1
    }

    /// Records that the replica with the wrong clock has stopped. A clock that was ahead has also
    /// advanced the other replicas' hybrid logical clocks, so the recorded period of wrong clocks
    /// is extended by `ahead`.
    pub fn end_wrong_clock(&self, index: usize, ahead: Duration) {
        lock(&self.wrong_clocks)[index].to_ms = system_now_ms() + ahead.as_millis() as u64;
    }

    /// Returns whether any replica's clock was wrong at some time in `span`.
    pub fn was_clock_wrong(&self, span: WallClockSpan) -> bool {
        lock(&self.wrong_clocks).iter().any(|wrong| wrong.overlaps(span))
    }
}

fn lock(spans: &Mutex<Vec<WallClockSpan>>) -> MutexGuard<'_, Vec<WallClockSpan>> {
    spans.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_clock_counts_until_real_time_catches_up() {
        let (timeline, start) = (Timeline::default(), system_now_ms());
        let at = |ms: u64| WallClockSpan { from_ms: ms, to_ms: ms };
        let index = timeline.begin_wrong_clock();
        assert!(!timeline.was_clock_wrong(at(start - 1)) && timeline.was_clock_wrong(at(start + 86_400_000)));
        timeline.end_wrong_clock(index, Duration::from_secs(30));
        assert!(timeline.was_clock_wrong(at(start + 30_000)));
        assert!(!timeline.was_clock_wrong(at(system_now_ms() + 30_001)));
    }
}
