//! The requesting side of anti-entropy repair and of bootstrap, which are one protocol.
//!
//! A session requests the differences in some ranges of dots and keeps the ranges that are still *pending*. Each piece
//! of a response names the range that it covers, which is then taken off. So a lost piece is just a range that stays
//! pending, and an interrupted session is resumed at any time, with any peer.
//!
//! There are three kinds of session. *Fetch*: everything, for a newcomer; the first response brings an outline, by which the rest
//! is split and requested from several peers at once. *Sketch*: what a small sketch of the state shows to be missing. *Describe*:
//! the exact difference, when it is too large for the sketch; one session for each part of the state.

pub mod holdback;
mod pace;
pub mod recent_roots;
pub mod requests;
pub mod responses;
mod search;
pub mod serve;
mod session;
pub mod suspicion;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};

use crate::effect::Receipt;
use crate::repair::holdback::Holdback;
use crate::repair::suspicion::Suspicion;
use crate::store::{Range, Ranges, Store};
use crate::time::{Timestamp, Turn};

use pace::Pace;
use search::Search;
pub use search::{LOADING_MS, LOADING_TOLD_MS};
use session::{Kind, Session, Wording};

/// The most concurrent sessions; further ranges wait.
pub const SESSIONS_MAX: usize = 8;
/// The first timeout of a request.
const PATIENCE_MS: u64 = 1_000;
/// After a freeze a session repeats no request for so long: the response may wait in the inbox.
const DRAIN_MS: u64 = 250;
/// The greatest lag of an awake replica behind its inbox. Once the inbox of a newcomer is older than that, equal roots
/// prove that nothing is missing: what the peer has yet to receive is in the inbox of the newcomer as well.
const BEHIND_MS: u64 = 10_000;
/// The most peers that are remembered to run an earlier version.
const EARLIER_MAX: usize = 64;
/// When a peer is heard again, an unanswered request is repeated after so long.
const RENEW_MS: u64 = 500;

#[derive(Clone, Copy, Debug, Default)]
pub struct Bounds {
    /// The most bytes of the response to one request.
    pub repair_bytes: u32,
    /// How long a newcomer waits for a response before it takes the database for new.
    pub bootstrap_ms: u64,
    pub has_log: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Repair {
    bounds: Bounds,
    /// Whether this replica has the whole database, as far as it can know.
    complete: bool,
    /// Whether nobody could hand over the database, so that the log is to be read.
    wants_replay: bool,
    sessions: Vec<Session>,
    /// Ranges that wait for a session, each with the peer to ask; `None`: any.
    backlog: VecDeque<(Kind, Range, Option<String>)>,
    held: Holdback,
    pace: Pace,
    suspicion: Suspicion,
    /// Peers that did not answer.
    silent: Vec<String>,
    /// Peers that answered only the long form of a request: their version does not have the short one. At most [`EARLIER_MAX`].
    earlier: BTreeSet<String>,
    /// Whether to have the combiner send its root: some peer differs, and none or too many are known that may have what is missing.
    wants_telling: bool,
    /// Whether that was done for the last difference.
    has_told: bool,
    /// A newcomer's search for a replica that has the database.
    search: Search,
    /// Whether the search ended without one.
    found_nobody: bool,
    /// The ranges for which this newcomer still lacks a response from a complete replica to a request that went through
    /// the inbox of that replica.
    ///
    /// A request to `anyone` overtakes what still waits in the inbox of its receiver. So the response may lack writes
    /// that were published before this replica had an inbox, and the replicas that have them may be gone soon. A
    /// request through the inbox is answered after those writes were received.
    untold: Ranges,
    /// Whether the last response is complete, and all removals in it were applied. What the server removed meanwhile
    /// reaches the inbox of this replica too.
    has_removed_all: bool,
    /// When this newcomer first woke. Its inbox existed by then.
    joined_at: Option<Timestamp>,
    /// The next peer to ask through its inbox: a complete one whose state is included here.
    to_confirm: Option<String>,
    /// Whether only some pieces of a response were received so far, or will ever be.
    is_partial: bool,
    /// Whether, since repair was last idle, a session was given up half-way, or removals were left out.
    was_given_up: bool,
    /// The greatest number of entries that a peer reported.
    pub expected_entries: u64,
    pub received_bytes: u64,
    pub asked: u64,
}

impl Repair {
    /// For the founder of a cluster: complete, unless there is a log to be read.
    pub fn founder(bounds: Bounds) -> Self {
        Self {
            bounds,
            complete: !bounds.has_log,
            wants_replay: bounds.has_log,
            search: Search::new(bounds.bootstrap_ms),
            untold: Ranges::all(),
            ..Self::default()
        }
    }

    pub fn newcomer(bounds: Bounds) -> Self {
        Self { complete: false, wants_replay: false, ..Self::founder(bounds) }
    }

    /// For a replica that was complete before it moved to this instance.
    pub fn complete(bounds: Bounds) -> Self {
        Self { complete: true, wants_replay: false, ..Self::founder(bounds) }
    }

    /// Whether this replica has the whole database, as far as it can know.
    pub fn is_complete(&self) -> bool {
        self.complete
    }

    /// Whether nobody could hand over the database, so that the log is to be read.
    pub fn wants_replay(&self) -> bool {
        self.wants_replay
    }

    /// The log has been read to its end: what it told is the database.
    pub fn end_replay(&mut self) {
        if std::mem::take(&mut self.wants_replay) {
            self.finish_bootstrap();
        }
    }

    pub fn is_idle(&self) -> bool {
        self.sessions.is_empty() && self.backlog.is_empty()
    }

    /// Whether the state may hold only a part of some write, without the removals that belong to it.
    pub fn is_partial(&self) -> bool {
        self.is_partial
    }

    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    pub fn pending_ranges(&self) -> usize {
        self.sessions.iter().map(|session| session.pending.len()).sum::<usize>() + self.backlog.len()
    }

    /// When [`Self::tick`] has something to do.
    pub fn due(&self) -> Option<Timestamp> {
        let has_room = self.sessions.len() < SESSIONS_MAX && !self.backlog.is_empty();
        let renew = self.sessions.iter().map(|session| session.renew_at).chain(has_room.then_some(Timestamp(0))).min();
        let check = self.suspicion.due().filter(|_| self.is_idle());
        let confirm = self.to_confirm.as_ref().filter(|_| self.is_idle()).map(|_| Timestamp(0));
        let give_up = self.search.ends_at().filter(|_| !self.complete && !self.wants_replay);
        [renew, check, confirm, give_up].into_iter().flatten().min()
    }

    /// Has a newcomer request the database, and resumes what is pending.
    pub fn wake(&mut self, turn: &mut Turn<'_>, store: &Store) {
        self.joined_at.get_or_insert(turn.now);
        if self.complete || self.wants_replay || !self.is_idle() {
            // The responses to earlier requests may wait in the inbox.
            self.pace.pause();
            let drained_at = self.pace.timeout(DRAIN_MS, turn.now);
            self.sessions.iter_mut().for_each(|session| session.renew_at = drained_at);
            return;
        }
        self.search.begin(turn.now);
        self.held.forget();
        let kind = if store.is_empty() { Kind::Fetch } else { Kind::Sketch };
        self.open(kind, Ranges::all(), None, turn);
        self.sessions.iter_mut().for_each(|session| session.members = true);
    }

    /// Postpones all timeouts after a pause of the process: responses may wait in the inbox.
    pub fn stood_still(&mut self, now: Timestamp) {
        let drained_at = self.pace.timeout(DRAIN_MS, now);
        self.sessions.iter_mut().for_each(|session| session.renew_at = session.renew_at.max(drained_at));
        self.search.stood_still(now);
    }

    pub fn is_suspicious(&self) -> bool {
        self.suspicion.due().is_some()
    }

    /// Peers whose difference is still to be looked into.
    pub fn suspected(&self) -> impl ExactSizeIterator<Item = &str> {
        self.suspicion.peers()
    }

    /// Notes that the root of a peer differs, though all its writes should have been received.
    pub fn suspect(&mut self, peer: &str, turn: &mut Turn<'_>) {
        self.suspicion.suspect(peer, turn);
    }

    /// The same, but gives the peer so much more time, since its next frame may bring the missing writes.
    pub fn suspect_after(&mut self, peer: &str, next_ms: u32, turn: &mut Turn<'_>) {
        self.suspicion.suspect_after(peer, next_ms, turn);
    }

    /// Has peers that differ asked now.
    pub fn hurry(&mut self, now: Timestamp) {
        self.suspicion.hurry(now);
    }

    /// Notes that this state includes that of a peer.
    pub fn dismiss(&mut self, peer: &str) {
        self.suspicion.agree(peer);
    }

    /// Notes that a peer has the same root. `complete`: whether the peer is complete.
    pub fn agree(&mut self, peer: &str, complete: bool, now: Timestamp) {
        self.suspicion.agree(peer);
        if complete && !self.complete && self.joined_at.is_some_and(|at| now.since_ms(at) >= BEHIND_MS) {
            // The first request stays open, since its response also lists the members.
            self.sessions.retain(|session| session.members && !session.is_begun);
            self.backlog.clear();
            self.is_partial = false;
            self.finish_bootstrap();
        }
        if self.is_idle() {
            self.is_partial = false;
            self.was_given_up = false;
            if complete && !self.complete {
                self.to_confirm = Some(peer.to_owned());
            }
        }
    }

    /// The inbox of a peer is gone: has its ranges requested from others now, unless only that peer had what was missing.
    pub fn lose_peer(&mut self, name: &str, now: Timestamp) {
        let complete = self.complete;
        let (was_given_up, silent) = (&mut self.was_given_up, &mut self.silent);
        self.sessions.retain_mut(|session| {
            if session.peer.as_deref() != Some(name) {
                return true;
            }
            session.renew_at = now;
            let is_in_vain = complete && session.kind == Kind::Sketch;
            if is_in_vain {
                *was_given_up |= session.is_begun;
                silent.extend(session.peer.take());
            }
            session.peer = None;
            !is_in_vain
        });
    }

    /// A peer was heard: repeats an unanswered request to it soon, in place of giving it up.
    pub fn hear(&mut self, peer: &str, now: Timestamp) {
        for session in self.sessions.iter_mut().filter(|session| session.tries > 1) {
            if session.peer.as_deref() == Some(peer) {
                session.tries = 1;
                session.patience_ms = PATIENCE_MS;
                session.renew_at = session.renew_at.min(now.plus_ms(RENEW_MS));
            }
        }
    }

    pub fn take_silent(&mut self) -> Vec<String> {
        std::mem::take(&mut self.silent)
    }

    /// Whether the combiner should send its root now, since that shows best who differs. Then resets this.
    pub fn take_wants_telling(&mut self) -> bool {
        std::mem::take(&mut self.wants_telling)
    }

    fn open(&mut self, kind: Kind, pending: Ranges, peer: Option<String>, turn: &mut Turn<'_>) {
        if self.is_idle() {
            self.pace = Pace::default();
        }
        self.sessions.push(Session {
            id: (turn.chance)(),
            kind,
            wording: Wording::Full,
            peer,
            pending,
            renew_at: turn.now,
            patience_ms: PATIENCE_MS,
            tries: 0,
            useful: false,
            is_begun: false,
            members: false,
            source: None,
        });
    }

    /// Notes the outcome of a publish, which may be that of a request.
    pub fn settle(&mut self, receipt: Receipt, now: Timestamp) {
        self.search.settle(receipt, now);
    }

    /// Notes whether a peer is still loading stored state: a newcomer waits for it.
    pub fn hear_loading(&mut self, name: &str, is_loading: bool, now: Timestamp) {
        if !self.complete {
            self.search.hear_loading(name, is_loading, now);
        }
    }

    pub fn found_nobody(&self) -> bool {
        self.found_nobody
    }

    fn finish_bootstrap(&mut self) {
        self.complete = true;
        self.wants_replay = false;
        self.to_confirm = None;
        self.search.end();
    }
}
