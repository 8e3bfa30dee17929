//! Estimates the clock offsets of peers from their repair messages.
//!
//! The offsets appear in the status. They also let a replica detect that its own clock is far
//! ahead, so that it does not expire items early.

use std::collections::BTreeMap;

use crate::time::Timestamp;

/// The maximum number of peers whose offset is tracked.
pub const CLOCKS_MAX: usize = 64;
/// The age at which a peer's measured clock offset is replaced by any new sample. A younger offset
/// is replaced only by a sample with less message delay.
const SAMPLE_MS: u64 = 300_000;

/// How long after resuming a replica may still receive frames that were queued during the pause.
const BACKLOG_MS: u64 = 3_000;

/// How closely a later sample has to agree with a confirmed offset to keep it confirmed.
const AGREEMENT_MS: u64 = 250;

#[derive(Clone, Copy, Debug)]
struct ClockOffset {
    /// How far the peer's clock is ahead of ours. Negative if it is behind.
    ahead_ms: i64,
    measured_at: Timestamp,
    /// Whether an echo showed the offset. Any other frame may have been delayed for any time.
    is_confirmed: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Clocks {
    seen: BTreeMap<String, ClockOffset>,
    /// When this replica last resumed after a freeze or an outage.
    resumed_at: Option<Timestamp>,
}

impl Clocks {
    /// For the next `BACKLOG_MS`, ignores samples in which a peer's clock seems behind ours. Frames
    /// that waited in the inbox during a pause would wrongly suggest that, and items would then
    /// expire late.
    pub fn resume(&mut self, now: Timestamp) {
        self.resumed_at = Some(now);
    }

    /// Records a sample of how far a peer's clock is ahead of ours. Message delay can only lower a
    /// sample, so the largest recent one is kept.
    pub fn note(&mut self, name: &str, ahead_ms: i64, now: Timestamp) {
        if ahead_ms < 0 && self.resumed_at.is_some_and(|at| now.0.abs_diff(at.0) < BACKLOG_MS) {
            return;
        }
        let sample = ClockOffset { ahead_ms, measured_at: now, is_confirmed: false };
        if let Some(known) = self.seen.get_mut(name) {
            if now.since_ms(known.measured_at) >= SAMPLE_MS {
                let is_confirmed = known.is_confirmed && ahead_ms.abs_diff(known.ahead_ms) <= AGREEMENT_MS;
                *known = ClockOffset { is_confirmed, ..sample };
            }
            known.ahead_ms = ahead_ms.max(known.ahead_ms);
        } else if self.seen.len() < CLOCKS_MAX {
            self.seen.insert(name.to_owned(), sample);
        }
    }

    /// Records an offset that was measured with a short round trip.
    pub fn note_echo(&mut self, name: &str, ahead_ms: i64, now: Timestamp) {
        if self.seen.len() < CLOCKS_MAX || self.seen.contains_key(name) {
            self.seen.insert(name.to_owned(), ClockOffset { ahead_ms, measured_at: now, is_confirmed: true });
        }
    }

    /// Returns whether most of the measured clocks are certainly more than `skew_ms` behind ours.
    pub fn are_mostly_behind(&self, skew_ms: u64) -> bool {
        let behind = self.off_by_more_than(skew_ms).filter(|(name, ms)| *ms < 0 && self.seen[*name].is_confirmed);
        2 * behind.count() > self.seen.len()
    }

    /// Drops the offsets of peers that `is_member` rejects, and offsets that have gone stale.
    pub fn retain(&mut self, now: Timestamp, is_member: impl Fn(&str) -> bool) {
        self.seen.retain(|name, offset| is_member(name) && now.since_ms(offset.measured_at) < 2 * SAMPLE_MS);
    }

    /// Returns the number of peers with a measured offset.
    pub(crate) fn len(&self) -> usize {
        self.seen.len()
    }

    /// Returns whether an echo has confirmed the peer's clock offset.
    pub fn is_certain(&self, name: &str) -> bool {
        self.seen.get(name).is_some_and(|offset| offset.is_confirmed)
    }

    /// Returns a peer whose offset exceeds `by_ms` and was measured within the last `by_ms`.
    pub fn recently_skewed(&self, by_ms: u64, now: Timestamp) -> Option<&str> {
        self.off_by_more_than(by_ms)
            .map(|(name, _)| name)
            .find(|name| now.since_ms(self.seen[*name].measured_at) < by_ms)
    }

    /// Returns the name and offset of each peer whose clock is off by more than `skew_ms`.
    pub fn off_by_more_than(&self, skew_ms: u64) -> impl Iterator<Item = (&str, i64)> {
        let seen = self.seen.iter().map(|(name, offset)| (&**name, offset.ahead_ms));
        seen.filter(move |(_, ahead_ms)| ahead_ms.unsigned_abs() > skew_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_delayed_sample_wins_until_stale() {
        let mut clocks = Clocks::default();
        clocks.note("late", -9_000, Timestamp(0));
        clocks.note("late", -1_000, Timestamp(1_000));
        clocks.note("late", -5_000, Timestamp(2_000));
        clocks.note("behind", -10_000, Timestamp(0));
        clocks.note("ahead", 3_000, Timestamp(0));
        let off = |clocks: &Clocks| {
            clocks.off_by_more_than(2_000).map(|(name, ms)| (name.to_owned(), ms)).collect::<Vec<_>>()
        };
        assert_eq!(off(&clocks), [("ahead".to_owned(), 3_000), ("behind".to_owned(), -10_000)]);
        clocks.note("behind", 0, Timestamp(SAMPLE_MS));
        clocks.retain(Timestamp(SAMPLE_MS), |name| name != "ahead");
        assert_eq!(off(&clocks), []);
    }

    #[test]
    fn only_an_echo_makes_an_offset_certain() {
        let mut clocks = Clocks::default();
        for name in ["echoed", "changed"] {
            clocks.note_echo(name, -30_000, Timestamp(0));
        }
        for (name, ahead_ms, at) in [
            ("huge", -86_400_000, 0),
            ("lagging", -30_000, 0),
            ("lagging", -30_100, 5_000),
            ("echoed", -30_100, SAMPLE_MS),
            ("changed", -90_000, SAMPLE_MS),
        ] {
            clocks.note(name, ahead_ms, Timestamp(at));
        }
        let certain = ["huge", "lagging", "echoed", "changed"].map(|name| clocks.is_certain(name));
        assert_eq!(certain, [false, false, true, false]);
    }

    #[test]
    fn number_of_offsets_is_bounded() {
        let mut clocks = Clocks::default();
        (0..1_000).for_each(|nth| clocks.note(&nth.to_string(), 5_000, Timestamp(0)));
        assert_eq!(clocks.off_by_more_than(0).count(), CLOCKS_MAX);
    }
}
