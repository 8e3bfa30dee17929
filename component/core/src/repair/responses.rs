//! Updates the repair sessions as the pieces of their responses arrive.

use crate::ids::digest::Digest;
use crate::ids::dot::Dot;
use crate::repair::holdback::{Released, Removals};
use crate::repair::session::{self, Kind, Wording};
use crate::repair::{EARLIER_MAX, PATIENCE_MS, Repair};
use crate::store::{Range, Ranges, Store};
use crate::time::Turn;
use crate::wire::frame::Answer;

/// The sender of a response piece and the result of joining the piece.
#[derive(Clone, Copy, Debug)]
pub struct Reply<'a> {
    pub from: &'a str,
    pub complete: bool,
    pub root: Digest,
    /// Whether joining the piece changed the local state.
    pub changed: bool,
    pub equal: bool,
    pub bytes: usize,
}

impl Repair {
    /// Holds back the removals in a response piece. Returns the removals to apply now, which
    /// [`Holdback`] releases with the last piece.
    pub fn hold_back(
        &mut self,
        answer: &Answer,
        from: &str,
        incarnation: u64,
        root: Digest,
        removals: Removals,
    ) -> Released {
        // A single-piece response also holds the replacements, so its removals are safe to apply.
        self.has_removed_all = answer.covers == Range::ALL && !answer.undecoded;
        if self.has_removed_all {
            return Released { removals, later: Removals::default() };
        }
        let Some(session) = self.sessions.iter().find(|session| session.is_answered_by(answer)) else {
            // The piece's session has ended. The next repair fetches its removals again.
            self.leave_out(!removals.is_empty());
            return Released::default();
        };
        self.held.add(from, incarnation, root, removals);
        let mut pending = session.pending.clone();
        pending.remove(answer.covers);
        let is_end = self.sessions.len() == 1 && self.backlog.is_empty() && pending.is_empty() && !answer.undecoded;
        if !is_end || self.was_given_up {
            return Released::default();
        }
        // A fetch is always followed by a comparison, so it can be strict. A description cannot:
        // under steady writes, the response for a large state may never come from a single state,
        // and its removals must be applied eventually.
        let is_fetch = session.kind == Kind::Fetch;
        self.has_removed_all = if is_fetch { self.held.is_whole() } else { !self.held.is_torn() };
        self.leave_out(!self.has_removed_all);
        if is_fetch { self.held.release_if_whole() } else { self.held.release() }
    }

    /// Marks the state as partial until the next repair if removals were skipped, since they may
    /// apply to local entries.
    fn leave_out(&mut self, is_short: bool) {
        self.was_given_up |= is_short;
        self.is_partial |= is_short;
    }

    /// Updates the session of a response piece whose chunk has been joined.
    ///
    /// Returns the peer and its digest if the local state now includes that peer's state.
    pub fn answered(
        &mut self,
        answer: &Answer,
        reply: Reply<'_>,
        turn: &mut Turn<'_>,
        store: &Store,
    ) -> Option<(String, Digest)> {
        let mut included = None;
        self.received_bytes += reply.bytes as u64;
        self.expected_entries = self.expected_entries.max(answer.entries);
        self.search.answered(reply.complete, turn.now);
        self.pace.note(turn.now);
        // Extend all timeouts. On a slow connection other responses may be queued behind this one,
        // and retries would lengthen the queue.
        let patient_until = self.pace.timeout(PATIENCE_MS, turn.now);
        for waiting in self.sessions.iter_mut().filter(|session| session.renew_at > turn.now) {
            waiting.renew_at = waiting.renew_at.max(patient_until);
        }
        let Some(at) = self.sessions.iter().position(|session| session.is_answered_by(answer)) else {
            // The piece's session has ended. The caller has already joined its entries.
            return None;
        };
        if !self.complete && reply.complete {
            self.to_confirm = Some(reply.from.to_owned());
            if self.sessions[at].id == answer.session && !answer.undecoded {
                self.untold.remove(if reply.equal { Range::ALL } else { answer.covers });
            }
        }
        if reply.equal {
            // The digests are equal, so no other session has anything left to fetch.
            self.sessions.clear();
            self.backlog.clear();
            self.is_partial = false;
            self.agree(reply.from, reply.complete, turn.now);
            self.has_removed_all = true;
            self.end_bootstrap(reply.from, turn);
            return Some((reply.from.to_owned(), reply.root));
        }
        let session = &mut self.sessions[at];
        if session.wording == Wording::Unheard && self.earlier.len() < EARLIER_MAX {
            self.earlier.insert(reply.from.to_owned());
        }
        session.useful |= reply.changed;
        let source = (reply.from.to_owned(), reply.root);
        session.source = Some(source).filter(|source| !session.is_begun || session.source.as_ref() == Some(source));
        session.is_begun = true;
        self.is_partial = true;
        session.tries = 0;
        session.patience_ms = PATIENCE_MS;
        session.renew_at = patient_until;
        // Pin the session to this peer, which sends the remaining pieces.
        session.peer = Some(reply.from.to_owned());
        // A duplicate response must not trigger the next request again, or all later responses
        // would be duplicated too.
        let is_new =
            session.pending.iter().any(|range| range.low < answer.covers.high && answer.covers.low < range.high);
        if !answer.undecoded {
            session.pending.remove(answer.covers);
        }
        if answer.last && is_new && !session.pending.is_empty() {
            session.renew_at = turn.now;
        }
        if session.pending.is_empty() {
            let session = self.sessions.swap_remove(at);
            included = session
                .source
                .filter(|_| session.kind == Kind::Sketch && self.has_removed_all && !session::has_too_many_gaps(store));
            self.suspicion.looked(session.useful);
            if session.kind == Kind::Fetch && self.is_idle() && self.was_given_up {
                // All entries have arrived, but from several states, so their removals were
                // skipped. Fetch the removals from one peer before serving other replicas.
                self.was_given_up = false;
                self.describe(reply.from, store);
            }
        } else if answer.undecoded && answer.last {
            self.sessions.swap_remove(at);
            // The sketch was too small. The response to a description includes the removals again.
            self.describe(reply.from, store);
        } else if session.kind == Kind::Fetch && !answer.outline.is_empty() {
            self.split(at, &answer.outline);
        }
        if self.is_idle() && !self.was_given_up {
            self.is_partial = false;
        }
        self.end_bootstrap(reply.from, turn);
        included
    }

    /// Finishes bootstrap if all ranges are confirmed, or otherwise schedules another repair.
    fn end_bootstrap(&mut self, from: &str, turn: &mut Turn<'_>) {
        if self.complete || !self.is_idle() {
            return;
        }
        if !self.has_removed_all {
            self.untold = Ranges::all();
        }
        if self.untold.is_empty() {
            self.finish_bootstrap();
        } else if self.to_confirm.is_none() {
            // Only bootstrapping peers have responded, and their state may be incomplete.
            self.suspect(from, turn);
        }
    }

    /// Splits the pending ranges of a fetch at the dots in `outline`, so that several peers can
    /// serve them in parallel. The newest part stays with the session.
    fn split(&mut self, at: usize, outline: &[Dot]) {
        let session = &mut self.sessions[at];
        let mut parts = Vec::new();
        for range in session.pending.iter() {
            let mut low = range.low;
            for cut in outline.iter().filter(|cut| range.low < **cut && **cut < range.high) {
                parts.push(Range { low, high: *cut });
                low = *cut;
            }
            parts.push(Range { low, high: range.high });
        }
        // Fetch the newest dots first.
        parts.sort_unstable_by(|a, b| b.cmp(a));
        let own = parts.remove(0);
        session.pending = Ranges::from_iter([own]);
        self.backlog.extend(parts.into_iter().map(|part| (Kind::Fetch, part, None)));
    }
}
