//! The search of a newcomer for a complete replica.
//!
//! It ends after a time without any response; then the newcomer takes the database for new, or reads the log. That
//! silence means something only if some replica could have answered: the broker has confirmed the request, and no
//! replica is known to be loading stored state.

use std::collections::BTreeMap;

use crate::effect::{FrameId, Receipt, Verdict};
use crate::time::Timestamp;

/// After so many waits without a response a newcomer gives up on the members that were said to be complete.
const WAITS_MAX: u32 = 10;
/// A replica counts as loading stored state for so long after its last message that said so. It repeats that every
/// [`LOADING_TOLD_MS`].
pub const LOADING_MS: u64 = 10_000;
/// See [`LOADING_MS`].
pub const LOADING_TOLD_MS: u64 = 2_000;
/// The most loading replicas kept; one would do.
const LOADING_MAX: usize = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct Search {
    wait_ms: u64,
    /// When the present wait is over; none: nobody is searched for.
    ends_at: Option<Timestamp>,
    /// How many waits ended since a complete replica last answered.
    waits: u32,
    answered_at: Option<Timestamp>,
    /// Whether a complete replica has answered at all. Its lease may seem over only because the renewal waits behind its responses.
    was_served: bool,
    /// The first request sent since the broker last confirmed one, and its time.
    unconfirmed: Option<(FrameId, Timestamp)>,
    /// The replicas that are loading stored state, each with the time until which that is assumed.
    loading: BTreeMap<String, Timestamp>,
}

impl Search {
    pub fn new(wait_ms: u64) -> Self {
        Self { wait_ms, ..Self::default() }
    }

    pub fn begin(&mut self, now: Timestamp) {
        self.ends_at = Some(now.plus_ms(self.wait_ms));
    }

    pub fn end(&mut self) {
        self.ends_at = None;
    }

    /// When the present wait is over; none: nobody is searched for.
    pub fn ends_at(&self) -> Option<Timestamp> {
        self.ends_at
    }

    /// After a pause of the process, in which nothing could be received. A wait that ended meanwhile starts anew.
    pub fn stood_still(&mut self, now: Timestamp) {
        if self.ends_at.is_some_and(|at| at.plus_ms(self.wait_ms) < now) {
            self.begin(now);
            self.waits = 0;
        }
    }

    pub fn asked(&mut self, frame: FrameId, now: Timestamp) {
        self.unconfirmed.get_or_insert((frame, now));
    }

    /// Notes the outcome of a publish, which may be that of a request.
    pub fn settle(&mut self, receipt: Receipt, now: Timestamp) {
        let Some((first, asked_at)) = self.unconfirmed else { return };
        if receipt.verdict != Verdict::Confirmed || receipt.id < first {
            return;
        }
        self.unconfirmed = None;
        if self.ends_at.is_some() && self.is_long(asked_at, now) {
            // The request has reached its receivers only now.
            self.begin(now);
        }
    }

    /// A response was received. `complete`: from a complete replica.
    pub fn answered(&mut self, complete: bool, now: Timestamp) {
        self.answered_at = Some(now);
        if complete {
            self.was_served = true;
            self.waits = 0;
        }
    }

    /// Notes whether a replica is loading stored state.
    pub fn hear_loading(&mut self, name: &str, is_loading: bool, now: Timestamp) {
        if !is_loading {
            self.loading.remove(name);
        } else if self.loading.len() < LOADING_MAX || self.loading.contains_key(name) {
            self.loading.insert(name.to_owned(), now.plus_ms(LOADING_MS));
        }
    }

    /// Whether the search has ended without success. `is_known`: whether some member is awake that was said to be complete.
    pub fn is_in_vain(&mut self, is_known: bool, now: Timestamp) -> bool {
        if self.ends_at.is_none_or(|at| at > now) {
            return false;
        }
        let is_unheard = self.unconfirmed.is_some_and(|(_, asked_at)| self.is_long(asked_at, now));
        self.loading.retain(|_, until| *until > now);
        if is_unheard || !self.loading.is_empty() {
            self.begin(now);
            return false;
        }
        let is_answered = self.answered_at.is_some_and(|at| now.since_ms(at) < self.wait_ms);
        self.waits += 1;
        if is_answered || (self.waits < WAITS_MAX && (is_known || self.was_served)) {
            self.begin(now);
            return false;
        }
        true
    }

    /// Whether too little of a wait is left for a response.
    fn is_long(&self, since: Timestamp, now: Timestamp) -> bool {
        now.since_ms(since) >= self.wait_ms / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT_MS: u64 = 1_000;

    fn begun() -> Search {
        let mut search = Search::new(WAIT_MS);
        search.begin(Timestamp(0));
        search
    }

    fn confirmed(id: u64) -> Receipt {
        Receipt { id: FrameId(id), verdict: Verdict::Confirmed }
    }

    #[test]
    fn silence_counts_from_when_the_broker_has_the_question() {
        let mut search = begun();
        search.asked(FrameId(1), Timestamp(0));
        search.asked(FrameId(2), Timestamp(333));
        (1..100).for_each(|wait| assert!(!search.is_in_vain(false, Timestamp(wait * WAIT_MS))));
        search.settle(Receipt { id: FrameId(1), verdict: Verdict::Failed }, Timestamp(100_000));
        assert!(!search.is_in_vain(false, Timestamp(100_500)));
        search.settle(confirmed(2), Timestamp(100_600));
        assert!(!search.is_in_vain(false, Timestamp(101_599)));
        assert!(search.is_in_vain(false, Timestamp(101_600)));
    }

    #[test]
    fn a_broker_that_confirms_at_once_prolongs_nothing() {
        let mut search = begun();
        for id in 0..3 {
            search.asked(FrameId(id), Timestamp(id * 333));
            search.settle(confirmed(id), Timestamp(id * 333 + 1));
        }
        search.asked(FrameId(3), Timestamp(999));
        assert!(search.is_in_vain(false, Timestamp(WAIT_MS)), "the last question is too young to tell anything");
    }

    #[test]
    fn an_earlier_question_that_was_confirmed_does_not_cover_for_a_later_one() {
        let mut search = begun();
        search.asked(FrameId(1), Timestamp(0));
        search.settle(confirmed(1), Timestamp(1));
        // The broker blocks publishers from now on: whoever has the question cannot answer it.
        search.asked(FrameId(2), Timestamp(333));
        assert!(!search.is_in_vain(false, Timestamp(WAIT_MS)));
    }

    #[test]
    fn a_replica_that_has_served_a_part_is_waited_for_though_its_lease_seems_over() {
        let mut search = begun();
        search.answered(true, Timestamp(0));
        let in_vain = (1..).find(|wait| search.is_in_vain(false, Timestamp(wait * WAIT_MS)));
        assert_eq!(in_vain, Some(WAITS_MAX.into()));
    }

    #[test]
    fn who_loads_stored_state_is_waited_for() {
        let mut search = begun();
        search.hear_loading("a", true, Timestamp(500));
        search.hear_loading("b", true, Timestamp(500));
        assert!(!search.is_in_vain(false, Timestamp(WAIT_MS)));
        search.hear_loading("a", false, Timestamp(WAIT_MS));
        assert!(!search.is_in_vain(false, Timestamp(2 * WAIT_MS)));
        assert!(search.is_in_vain(false, Timestamp(500 + LOADING_MS + WAIT_MS)), "b was not heard of again");
    }
}
