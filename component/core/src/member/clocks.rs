//! The clock offsets of other replicas, measured by their requests: they are shown to people, and tell a replica whose own clock is far
//! ahead, so that it does not end too early what was to last for a while.

use std::collections::BTreeMap;

use crate::time::Timestamp;

/// The most offsets kept.
const CLOCKS_MAX: usize = 64;
/// The age at which an offset is replaced by the next sample. Until then the least delayed sample counts.
const SAMPLE_MS: u64 = 300_000;

/// How long after resuming a replica may still be receiving frames that have waited for it.
const BACKLOG_MS: u64 = 3_000;

/// An offset beyond this is not taken for the delay of a frame.
const FAR_MS: u64 = 300_000;
/// How closely a second sample has to agree with an offset to confirm it.
const AGREEMENT_MS: u64 = 250;

#[derive(Clone, Copy, Debug)]
struct Offset {
    /// Negative if the clock is behind.
    ahead_ms: i64,
    measured_at: Timestamp,
    /// Whether a later frame has shown the same offset, which a delay would hardly do.
    is_confirmed: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Clocks {
    seen: BTreeMap<String, Offset>,
    /// When this replica last resumed after a freeze or an outage.
    resumed_at: Option<Timestamp>,
}

impl Clocks {
    /// Ignores the samples of the next moments. A frame that has waited in the inbox would make its
    /// sender's clock seem behind, and items would then expire late.
    pub fn resume(&mut self, now: Timestamp) {
        self.resumed_at = Some(now);
    }

    /// Adds a sample. The delay of the message makes the offset seem smaller than it is.
    pub fn note(&mut self, name: &str, ahead_ms: i64, now: Timestamp) {
        if ahead_ms < 0 && self.resumed_at.is_some_and(|at| now.0.abs_diff(at.0) < BACKLOG_MS) {
            return;
        }
        let sample = Offset { ahead_ms, measured_at: now, is_confirmed: false };
        if let Some(known) = self.seen.get_mut(name) {
            let age_ms = now.since_ms(known.measured_at);
            let is_confirmed = age_ms >= BACKLOG_MS && ahead_ms.abs_diff(known.ahead_ms) <= AGREEMENT_MS;
            if age_ms >= SAMPLE_MS {
                *known = sample;
            }
            known.ahead_ms = ahead_ms.max(known.ahead_ms);
            known.is_confirmed |= is_confirmed;
        } else if self.seen.len() < CLOCKS_MAX {
            self.seen.insert(name.to_owned(), sample);
        }
    }

    /// Forgets those of which `is_there` says no, and those of which nothing was heard for long.
    pub fn retain(&mut self, now: Timestamp, is_there: impl Fn(&str) -> bool) {
        self.seen.retain(|name, offset| is_there(name) && now.since_ms(offset.measured_at) < 2 * SAMPLE_MS);
    }

    /// How many clocks have been measured.
    pub(crate) fn len(&self) -> usize {
        self.seen.len()
    }

    /// Whether the offset of this replica cannot be the delay of a single frame.
    pub fn is_certain(&self, name: &str) -> bool {
        self.seen.get(name).is_some_and(|offset| offset.is_confirmed || offset.ahead_ms.unsigned_abs() > FAR_MS)
    }

    /// A replica whose offset was found to be greater than this, no longer ago than that.
    pub fn lately_off(&self, by_ms: u64, now: Timestamp) -> Option<&str> {
        self.off_by_more_than(by_ms)
            .map(|(name, _)| name)
            .find(|name| now.since_ms(self.seen[*name].measured_at) < by_ms)
    }

    /// The replicas whose offset is greater than this, with the offset.
    pub fn off_by_more_than(&self, skew_ms: u64) -> impl Iterator<Item = (&str, i64)> {
        let seen = self.seen.iter().map(|(name, offset)| (&**name, offset.ahead_ms));
        seen.filter(move |(_, ahead_ms)| ahead_ms.unsigned_abs() > skew_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_delayed_message_tells_and_an_old_one_is_replaced() {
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
    fn an_offset_is_certain_if_it_is_huge_or_measured_twice() {
        let mut clocks = Clocks::default();
        for (name, ahead_ms, at) in [
            ("huge", -86_400_000, 0),
            ("twice", -30_000, 0),
            ("twice", -30_100, 5_000),
            ("backlog", -30_000, 0),
            ("backlog", -30_000, 10),
            ("delays", -30_000, 0),
            ("delays", -9_000, 5_000),
        ] {
            clocks.note(name, ahead_ms, Timestamp(at));
        }
        let certain = ["huge", "twice", "backlog", "delays"].map(|name| clocks.is_certain(name));
        assert_eq!(certain, [true, true, false, false]);
    }

    #[test]
    fn it_is_bounded() {
        let mut clocks = Clocks::default();
        (0..1_000).for_each(|nth| clocks.note(&nth.to_string(), 5_000, Timestamp(0)));
        assert_eq!(clocks.off_by_more_than(0).count(), CLOCKS_MAX);
    }
}
