//! Updates the repair sessions as the pieces of their responses arrive.

use crate::ids::digest::Digest;
use crate::ids::dot::Dot;
use crate::repair::holdback::{ReleasedRemovals, Removals};
use crate::repair::session::{self, RepairKind};
use crate::repair::{INITIAL_TIMEOUT_MS, Repair};
use crate::store::{DotRange, DotRanges, Store};
use crate::time::Turn;
use crate::wire::frame::RepairResponse;

/// The sender of a response piece and the result of joining the piece.
#[derive(Clone, Copy, Debug)]
pub struct RepairPieceInfo<'a> {
    pub from: &'a str,
    pub complete: bool,
    pub root: Digest,
    /// Whether joining the piece changed the local state.
    pub changed: bool,
    pub equal: bool,
    pub bytes: usize,
}

impl Repair {
    /// Buffers the removals in one piece of a repair response. Returns the removals to apply now,
    /// which is none until the last piece arrives.
    pub fn hold_back(
        &mut self,
        response: &RepairResponse,
        from: &str,
        incarnation: u64,
        root: Digest,
        removals: Removals,
    ) -> ReleasedRemovals {
        // A response that fits in one piece holds both the removals and the entries that replace
        // them, so its removals can be applied at once.
        self.has_removed_all = response.covers == DotRange::ALL && !response.undecoded;
        if self.has_removed_all {
            return ReleasedRemovals { removals, later: Removals::default() };
        }
        let Some(session) = self.sessions.iter().find(|session| session.matches_response(response)) else {
            // No open repair session matches this piece, so skip its removals. The next repair
            // fetches them again.
            self.note_skipped_removals(!removals.is_empty());
            return ReleasedRemovals::default();
        };
        self.held.add(from, incarnation, root, removals);
        let mut pending = session.pending.clone();
        pending.remove(response.covers);
        let is_end = self.sessions.len() == 1 && self.backlog.is_empty() && pending.is_empty() && !response.undecoded;
        if !is_end || self.was_abandoned {
            return ReleasedRemovals::default();
        }
        // A `Fetch` (bootstrap) session drops its removals unless the responder's state was the
        // same for all pieces, since a follow-up repair fetches them again. Other sessions must
        // accept a state that changes between pieces, or their removals might never be applied
        // under steady writes.
        let is_fetch = session.kind == RepairKind::Fetch;
        self.has_removed_all = if is_fetch { self.held.is_consistent() } else { !self.held.is_torn() };
        self.note_skipped_removals(!self.has_removed_all);
        if is_fetch { self.held.release_if_consistent() } else { self.held.release() }
    }

    /// If a response's removals were skipped, marks the local state as partly repaired, since it
    /// may still hold entries that the peer has removed.
    fn note_skipped_removals(&mut self, were_skipped: bool) {
        self.was_abandoned |= were_skipped;
        self.is_partial |= were_skipped;
    }

    /// Updates the session of a response piece whose chunk has been joined.
    ///
    /// Returns the peer and its digest if the local state now includes that peer's state.
    pub fn handle_response(
        &mut self,
        response: &RepairResponse,
        info: RepairPieceInfo<'_>,
        turn: &mut Turn<'_>,
        store: &Store,
    ) -> Option<(String, Digest)> {
        let mut included = None;
        self.received_bytes += info.bytes as u64;
        self.expected_entries = self.expected_entries.max(response.entries);
        self.search.note_response(info.complete, turn.now);
        self.transfer_time.note(turn.now);
        // Extend all timeouts. On a slow connection other responses may be queued behind this one,
        // and retries would lengthen the queue.
        let deadline = self.transfer_time.timeout(INITIAL_TIMEOUT_MS, turn.now);
        for waiting in self.sessions.iter_mut().filter(|session| session.retry_at > turn.now) {
            waiting.retry_at = waiting.retry_at.max(deadline);
        }
        let Some(at) = self.sessions.iter().position(|session| session.matches_response(response)) else {
            // No open repair session matches this piece. The caller has already joined its entries,
            // so nothing is left to do.
            return None;
        };
        if !self.complete && info.complete {
            self.to_confirm = Some(info.from.to_owned());
            if self.sessions[at].id == response.session && !response.undecoded {
                self.unconfirmed.remove(if info.equal { DotRange::ALL } else { response.covers });
            }
        }
        if info.equal {
            // The digests are equal, so no other session has anything left to fetch.
            self.sessions.clear();
            self.backlog.clear();
            self.is_partial = false;
            self.agree(info.from, info.complete, turn.now);
            self.has_removed_all = true;
            self.end_bootstrap(info.from, turn);
            return Some((info.from.to_owned(), info.root));
        }
        let session = &mut self.sessions[at];
        session.useful |= info.changed;
        let source = (info.from.to_owned(), info.root);
        session.source = Some(source).filter(|source| !session.is_begun || session.source.as_ref() == Some(source));
        session.is_begun = true;
        self.is_partial = true;
        session.tries = 0;
        session.timeout_ms = INITIAL_TIMEOUT_MS;
        session.retry_at = deadline;
        // Pin the session to this peer, which sends the remaining pieces.
        session.peer = Some(info.from.to_owned());
        // Send the next request only if this piece covers a range that is still missing. Otherwise
        // one duplicate response would cause duplicates of all later requests.
        let is_new =
            session.pending.iter().any(|range| range.low < response.covers.high && response.covers.low < range.high);
        if !response.undecoded {
            session.pending.remove(response.covers);
        }
        if response.last && is_new && !session.pending.is_empty() {
            session.retry_at = turn.now;
        }
        if session.pending.is_empty() {
            let session = self.sessions.swap_remove(at);
            included = session.source.filter(|_| {
                session.kind == RepairKind::Sketch && self.has_removed_all && !session::has_too_many_gaps(store)
            });
            self.divergence.note_repair_finished(session.useful);
            if session.kind == RepairKind::Fetch && self.is_idle() && self.was_abandoned {
                // All entries have arrived, but the pieces came from different peer states, so
                // their removals were unsafe to apply. Fetch the removals again from a single peer.
                self.was_abandoned = false;
                self.describe(info.from, store);
            }
        } else if response.undecoded && response.last {
            self.sessions.swap_remove(at);
            // The peer could not decode the sketch because the difference is too large. Send an
            // exact description of the local state instead.
            self.describe(info.from, store);
        } else if session.kind == RepairKind::Fetch && !response.outline.is_empty() {
            self.split(at, &response.outline);
        }
        if self.is_idle() && !self.was_abandoned {
            self.is_partial = false;
        }
        self.end_bootstrap(info.from, turn);
        included
    }

    /// Once no repair session is open, finishes bootstrap if a fully bootstrapped peer has checked
    /// all dot ranges. Otherwise schedules another repair.
    fn end_bootstrap(&mut self, from: &str, turn: &mut Turn<'_>) {
        if self.complete || !self.is_idle() {
            return;
        }
        if !self.has_removed_all {
            self.unconfirmed = DotRanges::all();
        }
        if self.unconfirmed.is_empty() {
            self.finish_bootstrap();
        } else if self.to_confirm.is_none() {
            // Only bootstrapping peers have responded, and their state may be incomplete.
            self.suspect(from, turn);
        }
    }

    /// Splits the ranges that a bootstrap session still needs at the dots in `outline`, so that
    /// several peers can serve them in parallel. The session keeps the part with the newest dots.
    fn split(&mut self, at: usize, outline: &[Dot]) {
        let session = &mut self.sessions[at];
        let mut parts = Vec::new();
        for range in session.pending.iter() {
            let mut low = range.low;
            for cut in outline.iter().filter(|cut| range.low < **cut && **cut < range.high) {
                parts.push(DotRange { low, high: *cut });
                low = *cut;
            }
            parts.push(DotRange { low, high: range.high });
        }
        // Fetch the newest dots first.
        parts.sort_unstable_by(|a, b| b.cmp(a));
        let own = parts.remove(0);
        session.pending = DotRanges::from_iter([own]);
        self.backlog.extend(parts.into_iter().map(|part| (RepairKind::Fetch, part, None)));
    }
}
