//! Detects that the combiner has stopped relaying this replica's shares.
//!
//! The broker needs a minute of missed heartbeats to replace a combiner that hangs, for example in
//! a stopped process. The deltas are safe in the queue meanwhile, but no other replica sees them.
//! So if the combiner broadcasts nothing within a few seconds of being sent a delta, this replica
//! broadcasts its recent and subsequent writes directly until the combiner resumes.

use std::collections::VecDeque;

use crate::ids::dot::Dot;
use crate::ids::intervals::DotSet;
use crate::time::Timestamp;

/// How long to wait for a merged broadcast after sending a delta to the combiner, in addition to
/// its batching interval.
const SILENCE_MAX_MS: u64 = 3_000;
/// A delta sent less than this long ago may not have reached the combiner yet, so the combiner's
/// next broadcast may lack it.
const IN_FLIGHT_MS: u64 = 1_000;
/// How long this replica broadcasts its own writes after the replica that normally relays them has
/// stopped responding.
const DIRECT_MS: u64 = 60_000;
/// The maximum number of sent deltas that are remembered, so that they can be broadcast directly if
/// the relaying replica hangs. Older deltas then reach peers late.
const SHARES_MAX: usize = 1_024;

#[derive(Clone, Debug)]
struct SentShare {
    sent: Timestamp,
    dots: DotSet,
    /// The dots that were live when the delta was sent.
    live: DotSet,
    wire_bytes: usize,
}

#[derive(Clone, Debug, Default)]
pub struct ShareWatch {
    /// Deltas sent for merging that may not have been broadcast yet, oldest first.
    shares: VecDeque<SentShare>,
    /// Since when this replica has been waiting for the combiner to broadcast, or `None` if it is
    /// not waiting.
    silent_since: Option<Timestamp>,
    direct_until: Option<Timestamp>,
}

impl ShareWatch {
    /// Records that a delta was sent to the combiner for merging. `dots` is empty for a heartbeat
    /// without writes.
    pub fn note_share_sent(&mut self, dots: DotSet, live: DotSet, wire_bytes: usize, now: Timestamp) {
        self.silent_since.get_or_insert(now);
        if dots.is_empty() {
            return;
        }
        if self.shares.len() == SHARES_MAX {
            self.shares.pop_front();
        }
        self.shares.push_back(SentShare { sent: now, dots, live, wire_bytes });
    }

    /// Records a broadcast from the combiner. `is_equal` is true if that replica's digest matches
    /// ours, which means that it has relayed all local deltas.
    pub fn note_combined_frame(&mut self, is_equal: bool, now: Timestamp) {
        self.direct_until = None;
        if is_equal {
            self.shares.clear();
        } else {
            self.shares.retain(|share| now.since_ms(share.sent) < IN_FLIGHT_MS);
        }
        self.silent_since = (!self.shares.is_empty()).then_some(now);
    }

    /// Returns whether this replica has sent deltas to the relaying replica and is waiting for them
    /// to be broadcast.
    pub fn is_waiting(&self) -> bool {
        self.silent_since.is_some()
    }

    pub fn is_direct(&self, now: Timestamp) -> bool {
        self.direct_until.is_some_and(|until| now < until)
    }

    /// Returns when the combiner will be considered hung, given its batching interval `combine_ms`.
    pub fn due(&self, combine_ms: u32) -> Option<Timestamp> {
        self.silent_since.map(|since| since.plus_ms(SILENCE_MAX_MS + u64::from(combine_ms)))
    }

    /// Stops sending through the relaying replica and switches to direct broadcasts. Returns the
    /// dots of recent writes to broadcast, as one set per frame.
    ///
    /// The newest writes come first, so that the removal of an entry never arrives before the entry
    /// that replaces it. For the same reason, a write is omitted if a later write replaced its
    /// entries and is not in the result. Peers get those two writes through repair.
    pub fn bypass(&mut self, fill_bytes: usize, is_live: impl Fn(Dot) -> bool, now: Timestamp) -> Vec<DotSet> {
        self.silent_since = None;
        self.direct_until = Some(now.plus_ms(DIRECT_MS));
        let (mut frames, mut included): (Vec<(DotSet, usize)>, DotSet) = Default::default();
        for SentShare { sent: _, dots, live, wire_bytes } in std::mem::take(&mut self.shares).into_iter().rev() {
            if !live.dots().all(|dot| is_live(dot) || included.contains(dot)) {
                continue;
            }
            included.extend(&dots);
            match frames.last_mut().filter(|(_, bytes)| bytes + wire_bytes <= fill_bytes) {
                Some((together, bytes)) => {
                    together.extend(&dots);
                    *bytes += wire_bytes;
                }
                None => frames.push((dots, wire_bytes)),
            }
        }
        frames.into_iter().map(|(dots, _)| dots).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::dot::WriterId;

    const COMBINE_MS: u32 = 100;

    fn dots(seq: u64) -> DotSet {
        let mut dots = DotSet::default();
        dots.insert_span(WriterId(1), seq, seq);
        dots
    }

    #[test]
    fn equal_digest_clears_pending_shares() {
        let mut watch = ShareWatch::default();
        watch.note_share_sent(dots(1), DotSet::default(), 10, Timestamp(0));
        assert_eq!(watch.due(COMBINE_MS), Some(Timestamp(3_100)));
        watch.note_combined_frame(true, Timestamp(100));
        assert_eq!(watch.due(COMBINE_MS), None);
        assert!(watch.bypass(1_000, |_| true, Timestamp(200)).is_empty());
    }

    #[test]
    fn shares_in_flight_are_republished() {
        let mut watch = ShareWatch::default();
        watch.note_share_sent(dots(1), DotSet::default(), 10, Timestamp(0));
        watch.note_share_sent(dots(2), DotSet::default(), 10, Timestamp(1_900));
        watch.note_combined_frame(false, Timestamp(2_000));
        watch.note_share_sent(dots(3), DotSet::default(), 10, Timestamp(2_100));
        assert_eq!(watch.due(COMBINE_MS), Some(Timestamp(5_100)));
        let mut both = dots(2);
        both.extend(&dots(3));
        assert_eq!(watch.bypass(1_000, |_| true, Timestamp(5_100)), [both]);
    }

    #[test]
    fn bypass_ends_on_combined_frame_or_timeout() {
        let mut watch = ShareWatch::default();
        watch.note_share_sent(DotSet::default(), DotSet::default(), 0, Timestamp(0));
        assert!(!watch.is_direct(Timestamp(3_099)));
        assert!(watch.bypass(1_000, |_| true, Timestamp(3_100)).is_empty(), "the share had no writes");
        assert!(watch.is_direct(Timestamp(3_100)) && !watch.is_direct(Timestamp(3_100 + DIRECT_MS)));
        watch.note_combined_frame(false, Timestamp(4_000));
        assert!(!watch.is_direct(Timestamp(4_000)));
    }

    #[test]
    fn republished_writes_are_batched_newest_first() {
        let mut watch = ShareWatch::default();
        (1..=5).for_each(|seq| watch.note_share_sent(dots(seq), DotSet::default(), 400, Timestamp(seq)));
        let frames = watch.bypass(1_000, |_| true, Timestamp(4_000));
        assert_eq!(frames.len(), 3);
        assert_eq!(frames[2], dots(1));
    }

    #[test]
    fn replaced_write_is_republished_only_with_replacement() {
        let mut watch = ShareWatch::default();
        let (first, second, mut both) = (dots(1), dots(2), dots(1));
        both.extend(&second);
        watch.note_share_sent(first.clone(), first.clone(), 10, Timestamp(0));
        let is_live = |dot: Dot| dot.seq.0 == 2;
        assert!(watch.clone().bypass(1_000, is_live, Timestamp(4_000)).is_empty());
        watch.note_share_sent(both.clone(), second, 10, Timestamp(1));
        assert_eq!(watch.bypass(1_000, is_live, Timestamp(4_000)), [both]);
    }
}
