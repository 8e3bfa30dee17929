//! The search for a peer that has the whole database, to bootstrap from.
//!
//! The search fails after a period without responses. The replica then replays the broker log or
//! assumes that the database is new. Silence counts only if a peer could have responded: the broker
//! is reachable and has confirmed the request, and no peer is known to be loading a checkpoint.

use std::collections::BTreeMap;

use crate::effect::{FrameId, PublishOutcome, Receipt};
use crate::time::Timestamp;

/// The number of consecutive timeouts after which bootstrap gives up, even though some members
/// claim to have the whole database.
const WAITS_MAX: u32 = 10;
/// If the end of a wait is noticed this late, the process was paused.
const LATE_MS: u64 = 1_000;
/// How long a peer counts as loading a checkpoint after it last announced so. It repeats the
/// announcement every [`LOADING_ANNOUNCE_MS`].
pub const LOADING_MS: u64 = 10_000;
/// The interval at which a replica announces that it is loading a checkpoint. See [`LOADING_MS`].
pub const LOADING_ANNOUNCE_MS: u64 = 2_000;
/// The maximum number of peers remembered as loading a checkpoint. A low limit is harmless, since
/// one such peer is enough to keep bootstrap waiting.
const LOADING_MAX: usize = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct BootstrapSearch {
    wait_ms: u64,
    /// When the current wait for a peer to bootstrap from times out, or `None` if no search is
    /// running.
    ends_at: Option<Timestamp>,
    /// The number of timeouts since a peer with the whole database last responded.
    waits: u32,
    responded_at: Option<Timestamp>,
    /// Whether any peer with the whole database has responded. If so, bootstrap waits longer even
    /// if that peer seems to have stopped running, since its heartbeat may be queued behind its
    /// responses.
    was_served: bool,
    /// The frame id and send time of the oldest bootstrap request that is waiting for a broker
    /// confirmation. Cleared when that frame or any later one is confirmed.
    unconfirmed: Option<(FrameId, Timestamp)>,
    /// Since when all publishes have failed.
    cut_off_at: Option<Timestamp>,
    /// The peers that are loading a checkpoint, each with the time at which that status expires.
    loading: BTreeMap<String, Timestamp>,
}

impl BootstrapSearch {
    pub fn new(wait_ms: u64) -> Self {
        Self { wait_ms, ..Self::default() }
    }

    pub fn begin(&mut self, now: Timestamp) {
        self.ends_at = Some(now.plus_ms(self.wait_ms));
    }

    pub fn end(&mut self) {
        self.ends_at = None;
    }

    /// Returns when the current wait for a peer to bootstrap from times out, or `None` if no search
    /// is running.
    pub fn ends_at(&self) -> Option<Timestamp> {
        self.ends_at
    }

    /// Restarts a wait period that ended while the process was paused and could not receive
    /// responses.
    pub fn resume_after_pause(&mut self, now: Timestamp) {
        if self.ends_at.is_some_and(|at| at.plus_ms(self.wait_ms.min(LATE_MS)) < now) {
            self.begin(now);
            self.waits = 0;
        }
    }

    pub fn note_request_sent(&mut self, frame: FrameId, now: Timestamp) {
        self.unconfirmed.get_or_insert((frame, now));
    }

    /// Handles a publish outcome, and restarts the wait if the broker was slow to confirm a
    /// request, or is back from a long outage.
    pub fn settle(&mut self, receipt: Receipt, now: Timestamp) {
        if receipt.verdict == PublishOutcome::Failed {
            self.cut_off_at.get_or_insert(now);
        } else if self.cut_off_at.take().is_some_and(|at| self.is_long(at, now)) && self.ends_at.is_some() {
            self.begin(now);
        }
        let Some((first, sent_at)) = self.unconfirmed else { return };
        if receipt.verdict != PublishOutcome::Confirmed || receipt.id < first {
            return;
        }
        self.unconfirmed = None;
        if self.ends_at.is_some() && self.is_long(sent_at, now) {
            // The broker was slow to confirm the bootstrap request, so peers have only just
            // received it. Restart the timeout.
            self.begin(now);
        }
    }

    /// Records a response. `complete` is true if the responder has finished bootstrapping.
    pub fn note_response(&mut self, complete: bool, now: Timestamp) {
        self.responded_at = Some(now);
        if complete {
            self.was_served = true;
            self.waits = 0;
        }
    }

    /// Records whether a peer is loading a checkpoint.
    pub fn note_loading(&mut self, name: &str, is_loading: bool, now: Timestamp) {
        if !is_loading {
            self.loading.remove(name);
        } else if self.loading.len() < LOADING_MAX || self.loading.contains_key(name) {
            self.loading.insert(name.to_owned(), now.plus_ms(LOADING_MS));
        }
    }

    /// Returns whether the search for a peer to bootstrap from has failed. Restarts an expired
    /// timeout if a response may still come. `is_known` is true if a running member is known to
    /// have the whole database.
    pub fn has_failed(&mut self, is_known: bool, now: Timestamp) -> bool {
        if self.ends_at.is_none_or(|at| at > now) {
            return false;
        }
        let is_unconfirmed =
            self.cut_off_at.is_some() || self.unconfirmed.is_some_and(|(_, sent_at)| self.is_long(sent_at, now));
        self.loading.retain(|_, until| *until > now);
        if is_unconfirmed || !self.loading.is_empty() {
            self.begin(now);
            return false;
        }
        let has_recent_response = self.responded_at.is_some_and(|at| now.since_ms(at) < self.wait_ms);
        self.waits += 1;
        if has_recent_response || (self.waits < WAITS_MAX && (is_known || self.was_served)) {
            self.begin(now);
            return false;
        }
        true
    }

    /// Returns whether at least half of the bootstrap timeout has passed since `since`, which
    /// leaves peers too little time to respond.
    fn is_long(&self, since: Timestamp, now: Timestamp) -> bool {
        now.since_ms(since) >= self.wait_ms / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT_MS: u64 = 1_000;

    fn begun() -> BootstrapSearch {
        let mut search = BootstrapSearch::new(WAIT_MS);
        search.begin(Timestamp(0));
        search
    }

    fn confirmed(id: u64) -> Receipt {
        Receipt { id: FrameId(id), verdict: PublishOutcome::Confirmed }
    }

    #[test]
    fn wait_starts_when_broker_confirms_request() {
        let mut search = begun();
        search.note_request_sent(FrameId(1), Timestamp(0));
        search.note_request_sent(FrameId(2), Timestamp(333));
        (1..100).for_each(|wait| assert!(!search.has_failed(false, Timestamp(wait * WAIT_MS))));
        search.settle(Receipt { id: FrameId(1), verdict: PublishOutcome::Failed }, Timestamp(100_000));
        assert!(!search.has_failed(false, Timestamp(100_500)));
        search.settle(confirmed(2), Timestamp(100_600));
        assert!(!search.has_failed(false, Timestamp(101_599)));
        assert!(search.has_failed(false, Timestamp(101_600)));
    }

    #[test]
    fn prompt_confirms_do_not_extend_the_wait() {
        let mut search = begun();
        for id in 0..3 {
            search.note_request_sent(FrameId(id), Timestamp(id * 333));
            search.settle(confirmed(id), Timestamp(id * 333 + 1));
        }
        search.note_request_sent(FrameId(3), Timestamp(999));
        assert!(search.has_failed(false, Timestamp(WAIT_MS)), "a request that was just sent does not extend the wait");
    }

    #[test]
    fn later_unconfirmed_request_extends_the_wait() {
        let mut search = begun();
        search.note_request_sent(FrameId(1), Timestamp(0));
        search.settle(confirmed(1), Timestamp(1));
        // Leave the second request unconfirmed, as if the broker were blocking all publishers. A
        // peer that received the first request then cannot respond either.
        search.note_request_sent(FrameId(2), Timestamp(333));
        assert!(!search.has_failed(false, Timestamp(WAIT_MS)));
    }

    #[test]
    fn silence_does_not_count_during_an_outage_or_a_pause() {
        let mut search = begun();
        search.settle(Receipt { id: FrameId(1), verdict: PublishOutcome::Failed }, Timestamp(500));
        assert!(!search.has_failed(false, Timestamp(WAIT_MS)));
        search.settle(confirmed(2), Timestamp(1_900));
        assert!(!search.has_failed(false, Timestamp(2_899)));
        assert!(search.has_failed(false, Timestamp(2_900)));

        let mut search = BootstrapSearch::new(30_000);
        search.begin(Timestamp(0));
        search.resume_after_pause(Timestamp(33_000));
        assert!(!search.has_failed(false, Timestamp(33_000)));
    }

    #[test]
    fn waits_for_peer_that_already_responded() {
        let mut search = begun();
        search.note_response(true, Timestamp(0));
        let failed_at = (1..).find(|wait| search.has_failed(false, Timestamp(wait * WAIT_MS)));
        assert_eq!(failed_at, Some(WAITS_MAX.into()));
    }

    #[test]
    fn waits_for_peer_loading_a_checkpoint() {
        let mut search = begun();
        search.note_loading("a", true, Timestamp(500));
        search.note_loading("b", true, Timestamp(500));
        assert!(!search.has_failed(false, Timestamp(WAIT_MS)));
        search.note_loading("a", false, Timestamp(WAIT_MS));
        assert!(!search.has_failed(false, Timestamp(2 * WAIT_MS)));
        assert!(search.has_failed(false, Timestamp(500 + LOADING_MS + WAIT_MS)), "the loading status of b has expired");
    }
}
