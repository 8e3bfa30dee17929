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

#[derive(Clone, Debug, Default)]
pub struct Clocks {
    /// The offset in milliseconds (negative: the clock is behind), and when it was measured.
    seen: BTreeMap<String, (i64, Timestamp)>,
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
        if let Some((known, at)) = self.seen.get_mut(name)
            && now.since_ms(*at) < SAMPLE_MS
        {
            *known = ahead_ms.max(*known);
        } else if self.seen.len() < CLOCKS_MAX || self.seen.contains_key(name) {
            self.seen.insert(name.to_owned(), (ahead_ms, now));
        }
    }

    /// Forgets those of which `is_there` says no, and those of which nothing was heard for long.
    pub fn retain(&mut self, now: Timestamp, is_there: impl Fn(&str) -> bool) {
        self.seen.retain(|name, (_, at)| is_there(name) && now.since_ms(*at) < 2 * SAMPLE_MS);
    }

    /// How many clocks have been measured.
    pub(crate) fn len(&self) -> usize {
        self.seen.len()
    }

    /// A replica whose offset was found to be greater than this, no longer ago than that.
    pub fn lately_off(&self, by_ms: u64, now: Timestamp) -> Option<&str> {
        self.off_by_more_than(by_ms).map(|(name, _)| name).find(|name| now.since_ms(self.seen[*name].1) < by_ms)
    }

    /// The replicas whose offset is greater than this, with the offset.
    pub fn off_by_more_than(&self, skew_ms: u64) -> impl Iterator<Item = (&str, i64)> {
        let seen = self.seen.iter().map(|(name, (ahead_ms, _))| (&**name, *ahead_ms));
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
    fn it_is_bounded() {
        let mut clocks = Clocks::default();
        (0..1_000).for_each(|nth| clocks.note(&nth.to_string(), 5_000, Timestamp(0)));
        assert_eq!(clocks.off_by_more_than(0).count(), CLOCKS_MAX);
    }
}
