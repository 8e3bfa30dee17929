//! The requesting side of repair and of bootstrap, which share one protocol.
//!
//! A session requests the differences in some ranges of dots and tracks the ranges that are still
//! *pending*. Each piece of a response names the range that it covers, which is then removed from
//! the pending set. A lost piece simply leaves its range pending, so an interrupted session can
//! resume at any time and with any peer.
//!
//! There are three kinds of session:
//!
//! - *Fetch* requests all entries, for bootstrap. The first response includes an outline of the
//!   state, which is used to split the rest among several peers.
//! - *Sketch* requests the entries that a small sketch of the local state shows to be missing.
//! - *Describe* requests the exact difference when it is too large for the sketch, with one session
//!   for each part of the state.

pub mod divergence;
pub mod holdback;
pub mod missing;
pub mod recent_roots;
pub mod requests;
pub mod responses;
mod search;
pub mod serve;
mod session;
pub mod sharing;
#[cfg(test)]
mod tests;
mod transfer_time;

use std::collections::VecDeque;

use crate::effect::Receipt;
use crate::repair::divergence::DivergenceTracker;
use crate::repair::holdback::Holdback;
use crate::store::{DotRange, DotRanges, Store};
use crate::time::{Timestamp, Turn};

use search::BootstrapSearch;
pub use search::{LOADING_ANNOUNCE_MS, LOADING_MS};
use session::{RepairKind, RepairRequestForm, RepairSession};
use transfer_time::TransferTime;

/// The maximum number of concurrent sessions. Further ranges wait in the backlog.
pub const SESSIONS_MAX: usize = 8;
/// The initial timeout of a request.
const INITIAL_TIMEOUT_MS: u64 = 1_000;
/// How long a session delays retries after a freeze, since the response may be waiting in the
/// inbox.
const DRAIN_MS: u64 = 250;
/// The maximum time for which a running replica is assumed to leave a frame unread in its inbox.
///
/// A new replica never receives frames published before its inbox existed. After this long, its
/// peers have read all such frames. Only then does an equal digest suggest that bootstrap missed
/// nothing.
const BEHIND_MS: u64 = 10_000;
/// The delay between receiving a frame from a peer and retrying a repair request to that peer that
/// had timed out.
const RETRY_MS: u64 = 500;

#[derive(Clone, Copy, Debug, Default)]
pub struct RepairLimits {
    /// The maximum size of the response to one request, in bytes.
    pub repair_bytes: u32,
    /// How long a bootstrapping replica waits for a response before it assumes that the database is
    /// new.
    pub bootstrap_ms: u64,
    pub has_log: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Repair {
    limits: RepairLimits,
    /// Whether bootstrap has finished, so that this replica has the whole database as far as it
    /// knows.
    complete: bool,
    /// Whether bootstrap must replay the broker log because no peer could supply the database.
    wants_replay: bool,
    sessions: Vec<RepairSession>,
    /// The ranges that are waiting for a free session, each with the peer to query (`None` for any
    /// peer).
    backlog: VecDeque<(RepairKind, DotRange, Option<String>)>,
    held: Holdback,
    transfer_time: TransferTime,
    divergence: DivergenceTracker,
    /// The peers whose requests timed out since the last call of `take_unresponsive`.
    unresponsive: Vec<String>,
    /// Whether a peer has timed out since a divergent one was last chosen.
    has_met_silence: bool,
    /// Whether to prompt the combiner to send its digest. Set when digests differ but there is no
    /// single peer to repair from.
    wants_combiner_root: bool,
    /// Whether the combiner was already prompted to send its digest for the latest mismatch.
    has_prompted_combiner: bool,
    /// The search for a peer that has the whole database, to bootstrap from.
    search: BootstrapSearch,
    /// Whether the search continues without an open request, and needs another frame's confirm to
    /// show that the broker is reachable.
    wants_probe: bool,
    /// Whether the search ended without finding a peer that has the whole database.
    found_no_peer: bool,
    /// The dot ranges that bootstrap still has to check by sending a request directly to the inbox
    /// of a fully bootstrapped peer.
    ///
    /// Writes published before this replica had an inbox must come from a peer, but may still be
    /// unread in that peer's inbox. A request through the shared queue `anyone` can overtake them,
    /// and the replicas that have them may be gone soon. A request through the peer's inbox queues
    /// behind those writes, so the response includes them.
    unconfirmed: DotRanges,
    /// Whether the last repair response arrived in full and all of its removals were applied.
    /// Removals made after that response arrive as ordinary broadcasts.
    has_removed_all: bool,
    /// When this replica first started running. Its inbox has existed at least since that time.
    joined_at: Option<Timestamp>,
    /// When a complete peer's equal digest finishes bootstrap, if no such peer is running and can
    /// be asked. The digest may be old, so the rest of the inbox is read first.
    accept_digest_at: Option<Timestamp>,
    /// The fully bootstrapped peer to query next, through its inbox. During bootstrap, its response
    /// confirms that nothing was missed.
    to_confirm: Option<String>,
    /// Whether only some pieces of a response have been applied, because the rest is pending or
    /// lost.
    is_partial: bool,
    /// Whether removals from a repair response were skipped, or a repair session was abandoned
    /// halfway, since the last time that no session was open.
    was_abandoned: bool,
    /// The largest entry count that a peer has reported, used to show bootstrap progress.
    pub expected_entries: u64,
    pub received_bytes: u64,
    pub requests_sent: u64,
}

impl Repair {
    /// Creates the repair state for the first replica of a new cluster. It needs no bootstrap
    /// unless it has a broker log to replay.
    pub fn founder(limits: RepairLimits) -> Self {
        Self {
            limits,
            complete: !limits.has_log,
            wants_replay: limits.has_log,
            search: BootstrapSearch::new(limits.bootstrap_ms),
            unconfirmed: DotRanges::all(),
            ..Self::default()
        }
    }

    pub fn joiner(limits: RepairLimits) -> Self {
        Self { complete: false, wants_replay: false, ..Self::founder(limits) }
    }

    /// Creates the repair state with bootstrap already finished. Used when a running replica is
    /// transferred to a fresh WebAssembly instance.
    pub fn complete(limits: RepairLimits) -> Self {
        Self { complete: true, wants_replay: false, ..Self::founder(limits) }
    }

    /// Returns whether bootstrap has finished, so that this replica has the whole database as far
    /// as it knows.
    pub fn is_complete(&self) -> bool {
        self.complete
    }

    /// Returns whether bootstrap must replay the broker log because no peer could supply the
    /// database.
    pub fn wants_replay(&self) -> bool {
        self.wants_replay
    }

    /// Completes a bootstrap from the broker log after the whole log has been replayed.
    pub fn end_replay(&mut self) {
        if std::mem::take(&mut self.wants_replay) {
            self.finish_bootstrap();
        }
    }

    pub fn is_idle(&self) -> bool {
        self.sessions.is_empty() && self.backlog.is_empty()
    }

    /// Returns whether a repair response is only partly applied, so that the state may hold new
    /// entries together with the old ones that they replace.
    pub fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Marks a read of the bucket's log as partly or fully applied.
    pub fn set_partial(&mut self, is_partial: bool) {
        self.is_partial = is_partial;
    }

    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    pub fn pending_ranges(&self) -> usize {
        self.sessions.iter().map(|session| session.pending.len()).sum::<usize>() + self.backlog.len()
    }

    /// Returns when [`Self::tick`] next has work to do.
    pub fn due(&self) -> Option<Timestamp> {
        let has_room = self.sessions.len() < SESSIONS_MAX && !self.backlog.is_empty();
        let renew = self.sessions.iter().map(|session| session.retry_at).chain(has_room.then_some(Timestamp(0))).min();
        let check = self.divergence.due().filter(|_| self.is_idle());
        let confirm = self.to_confirm.as_ref().filter(|_| self.is_idle()).map(|_| Timestamp(0));
        let give_up = self.search.ends_at().filter(|_| !self.complete && !self.wants_replay);
        [renew, check, confirm, give_up, self.accept_digest_at].into_iter().flatten().min()
    }

    /// Starts bootstrap if it is needed, or resumes the pending sessions. Called when the replica
    /// starts running or resumes after a freeze.
    pub fn wake(&mut self, turn: &mut Turn<'_>, store: &Store) {
        self.joined_at.get_or_insert(turn.now);
        if self.complete || self.wants_replay || !self.is_idle() {
            // Delay retries, since responses to earlier requests may be waiting in the inbox.
            self.transfer_time.pause();
            let drained_at = self.transfer_time.timeout(DRAIN_MS, turn.now);
            self.sessions.iter_mut().for_each(|session| session.retry_at = drained_at);
            return;
        }
        self.search.begin(turn.now);
        self.held.forget();
        let kind = if store.is_empty() { RepairKind::Fetch } else { RepairKind::Sketch };
        self.open(kind, DotRanges::all(), None, turn);
        self.sessions.iter_mut().for_each(|session| session.members = true);
    }

    /// Postpones all timeouts after the process was paused, since responses may be waiting in the
    /// inbox.
    pub fn resume_after_pause(&mut self, now: Timestamp) {
        let drained_at = self.transfer_time.timeout(DRAIN_MS, now);
        self.sessions.iter_mut().for_each(|session| session.retry_at = session.retry_at.max(drained_at));
        self.accept_digest_at = self.accept_digest_at.and(Some(drained_at));
        self.search.resume_after_pause(now);
    }

    pub fn has_divergent_peer(&self) -> bool {
        self.divergence.due().is_some()
    }

    /// Returns the peers whose digest mismatch has not been investigated yet.
    pub fn suspected(&self) -> impl ExactSizeIterator<Item = &str> {
        self.divergence.peers()
    }

    /// Records that a peer's digest differs although all of its writes should have arrived.
    pub fn suspect(&mut self, peer: &str, turn: &mut Turn<'_>) {
        self.divergence.suspect(peer, turn);
    }

    /// Records that a peer's digest differs, and delays the repair by an extra `next_ms` because
    /// the peer's next frame may bring the missing writes.
    pub fn suspect_after(&mut self, peer: &str, next_ms: u32, turn: &mut Turn<'_>) {
        self.divergence.suspect_after(peer, next_ms, turn);
    }

    /// Starts a repair with a complete peer as soon as no other one is running.
    pub fn compare_now(&mut self, peer: &str) {
        self.to_confirm = Some(peer.to_owned());
    }

    /// Reverses [`Self::compare_now`], because the state includes the peer's.
    pub fn cancel_comparison(&mut self, peer: &str) {
        self.to_confirm.take_if(|name| self.complete && name == peer);
    }

    /// Makes a repair due immediately if any peer's digest differs.
    pub fn expedite(&mut self, now: Timestamp) {
        self.divergence.expedite(now);
    }

    /// Clears a peer's digest mismatch because the local state includes the peer's state.
    pub fn dismiss(&mut self, peer: &str) {
        self.divergence.agree(peer);
    }

    /// Records that a peer has the same digest. If the peer has finished bootstrapping
    /// (`complete`), this may finish the local bootstrap too.
    pub fn agree(&mut self, peer: &str, complete: bool, now: Timestamp) {
        self.divergence.agree(peer);
        if complete && !self.complete && self.joined_at.is_some_and(|at| now.since_ms(at) >= BEHIND_MS) {
            self.accept_digest_at.get_or_insert(now.plus_ms(DRAIN_MS));
        }
        if self.is_idle() {
            self.is_partial = false;
            self.was_abandoned = false;
            if complete && !self.complete {
                self.to_confirm = Some(peer.to_owned());
            }
        }
    }

    /// Handles the loss of a peer's inbox by retrying its sessions with other peers. Sessions for
    /// writes that only this peer had are dropped.
    pub fn lose_peer(&mut self, name: &str, now: Timestamp) {
        let complete = self.complete;
        let (was_abandoned, unresponsive) = (&mut self.was_abandoned, &mut self.unresponsive);
        self.sessions.retain_mut(|session| {
            if session.peer.as_deref() != Some(name) {
                return true;
            }
            session.retry_at = now;
            let is_futile = complete && session.kind == RepairKind::Sketch;
            if is_futile {
                *was_abandoned |= session.is_begun;
                unresponsive.extend(session.peer.take());
            }
            session.peer = None;
            !is_futile
        });
    }

    /// Records that a peer is alive because a frame from it arrived. Any timed-out repair request
    /// to that peer is retried soon instead of being abandoned.
    pub fn note_peer_alive(&mut self, peer: &str, now: Timestamp) {
        for session in self.sessions.iter_mut().filter(|session| session.tries > 1) {
            if session.peer.as_deref() == Some(peer) {
                session.tries = 1;
                session.timeout_ms = INITIAL_TIMEOUT_MS;
                session.retry_at = session.retry_at.min(now.plus_ms(RETRY_MS));
            }
        }
    }

    pub fn take_unresponsive(&mut self) -> Vec<String> {
        self.has_met_silence |= !self.unresponsive.is_empty();
        std::mem::take(&mut self.unresponsive)
    }

    /// Returns and clears the flag for requesting a digest broadcast from the combiner. Peers whose
    /// state differs from that digest then identify themselves by requesting a repair.
    pub fn take_wants_combiner_root(&mut self) -> bool {
        std::mem::take(&mut self.wants_combiner_root)
    }

    pub fn take_wants_probe(&mut self) -> bool {
        std::mem::take(&mut self.wants_probe)
    }

    fn open(&mut self, kind: RepairKind, pending: DotRanges, peer: Option<String>, turn: &mut Turn<'_>) {
        if self.is_idle() {
            self.transfer_time = TransferTime::default();
        }
        self.sessions.push(RepairSession {
            id: (turn.chance)(),
            kind,
            form: RepairRequestForm::Full,
            peer,
            pending,
            retry_at: turn.now,
            timeout_ms: INITIAL_TIMEOUT_MS,
            tries: 0,
            useful: false,
            is_begun: false,
            members: false,
            source: None,
        });
    }

    /// Passes a publish outcome to the bootstrap search, which waits for its request to be
    /// confirmed.
    pub fn settle(&mut self, receipt: Receipt, now: Timestamp) {
        self.search.settle(receipt, now);
    }

    /// Records whether a peer is still loading a checkpoint. Bootstrap waits for such peers.
    pub fn note_loading(&mut self, name: &str, is_loading: bool, now: Timestamp) {
        if !self.complete {
            self.search.note_loading(name, is_loading, now);
        }
    }

    pub fn found_no_peer(&self) -> bool {
        self.found_no_peer
    }

    pub fn finish_bootstrap(&mut self) {
        self.complete = true;
        self.wants_replay = false;
        (self.to_confirm, self.accept_digest_at) = (None, None);
        self.search.end();
    }
}
