//! Starts repair sessions, and sends and retries their requests.

use crate::effect::{FrameId, Route};
use crate::ids::digest::Digest;
use crate::ids::dot::Dot;
use crate::member::{MemberPresence, Members};
use crate::repair::session::{self, RepairKind, RepairRequestForm};
use crate::repair::{Repair, SESSIONS_MAX};
use crate::store::{DotRange, DotRanges, Store};
use crate::time::{Timestamp, Turn};
use crate::wire::frame::{REQUEST_AHEAD_MS, RepairRequest};

/// The size of the part of the state that one exact (`Describe`) repair request covers, in the
/// units of [`Store::split_range`]. Describing one unit takes at most three bytes, so the request
/// fits in a frame.
const DESCRIBED_WEIGHT: usize = 12_000;
/// The upper limit for the exponential backoff of a request timeout.
const TIMEOUT_MAX_MS: u64 = 8_000;
/// The maximum request timeout during bootstrap. It is short because the peers may be short-lived
/// too.
const BOOTSTRAP_TIMEOUT_MS: u64 = 333;
/// The number of consecutive timeouts after which a session is abandoned. A remaining digest
/// mismatch starts a new session.
const TRIES_MAX: u32 = 5;
/// The number of consecutive timeouts after which a sketch-based repair with one peer is abandoned.
/// That peer gets no further requests until it sends a frame.
pub(super) const SKETCH_TRIES_MAX: u32 = 3;

/// A view of the peers that repair can query. It borrows the member table, which may be very large.
#[derive(Clone, Copy, Debug)]
pub struct RepairPeers<'a> {
    pub members: &'a Members,
    pub own: &'a str,
    pub root: Digest,
    /// Whether peers that are still bootstrapping may be queried too.
    pub include_incomplete: bool,
    pub now: Timestamp,
    /// Whether writes currently go through the combiner.
    pub are_combining: bool,
}

impl<'a> RepairPeers<'a> {
    fn awake(&self, complete: bool) -> impl Iterator<Item = &'a str> + 'a {
        let awake = self.members.awake_peers(self.own, self.now);
        awake.filter(move |(_, member)| member.complete == complete).map(|(name, _)| name)
    }

    /// Picks a random awake peer, preferring those that have finished bootstrapping.
    fn pick(&self, turn: &mut Turn<'_>) -> Option<String> {
        let random = (turn.chance)();
        let pick = |complete| {
            let nth = random.checked_rem(self.awake(complete).count() as u64)?;
            self.awake(complete).nth(nth as usize).map(str::to_owned)
        };
        pick(true).or_else(|| pick(false))
    }

    fn contains(&self, name: &str) -> bool {
        let member = self.members.get(name).filter(|_| name != self.own);
        member.is_some_and(|member| self.members.presence(member, self.now) == MemberPresence::Awake)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct OutgoingRepairRequest {
    pub route: Route,
    pub request: RepairRequest,
    pub ttl_ms: u32,
}

impl Repair {
    /// Starts new sessions and retries those that timed out. Returns the requests to send.
    pub fn tick(&mut self, turn: &mut Turn<'_>, store: &Store, peers: RepairPeers<'_>) -> Vec<OutgoingRepairRequest> {
        let now = turn.now;
        let divergent_peers = || peers.members.divergent_peers(peers.own, peers.root, peers.include_incomplete, now);
        self.accept_digest_if_alone(now, peers);
        self.end_search_if_futile(now, peers);
        let lacks_something = || !self.complete || !store.gaps().is_empty();
        if self.is_idle() && self.divergence.take_due(now, lacks_something) {
            let count = divergent_peers().count();
            let nth = (turn.chance)().checked_rem(count as u64);
            let mut names = divergent_peers().map(|(name, _)| name);
            // Where replicas stop without notice, most that count as awake may be dead.
            let peer = match std::mem::take(&mut self.has_met_silence) {
                true => names.max_by_key(|name| peers.members.heard_at(name)),
                false => nth.and_then(|nth| names.nth(nth as usize)),
            };
            // Repairing with each peer would be slow, and most differ only by writes in flight. So
            // first prompt the combiner to send its digest. Peers that really differ then send
            // repair requests, which identifies them.
            self.has_prompted_combiner = peers.are_combining && count > 1 && !self.has_prompted_combiner;
            if self.has_prompted_combiner {
                self.wants_combiner_root = true;
            } else if let Some(peer) = peer {
                self.compare_with(peer.to_owned(), store, turn);
            } else {
                self.wants_combiner_root = peers.are_combining;
            }
        }
        if self.is_idle()
            && let Some(peer) = self.to_confirm.take()
        {
            self.compare_with(peer, store, turn);
        }
        while self.sessions.len() < SESSIONS_MAX
            && let Some((kind, range, peer)) = self.backlog.pop_front()
        {
            // During bootstrap the known members may be dead, so leave the peer unset. The request
            // then goes to a shared queue, and the broker picks a live replica.
            let peer = peer.or_else(|| self.complete.then(|| peers.pick(turn)).flatten());
            self.open(kind, DotRanges::from_iter([range]), peer, turn);
        }
        let mut requests = Vec::new();
        let complete = self.complete;
        let (was_abandoned, unresponsive) = (&mut self.was_abandoned, &mut self.unresponsive);
        self.sessions.retain(|session| {
            // A sketch-based repair fetches writes that one particular peer has. It cannot be
            // retried with another peer, so it is abandoned after fewer tries.
            let tries_max = if session.kind == RepairKind::Sketch { SKETCH_TRIES_MAX } else { TRIES_MAX };
            let is_abandoned = session.retry_at <= now && session.tries >= tries_max && complete;
            if is_abandoned {
                *was_abandoned |= session.is_begun;
                unresponsive.extend(session.peer.clone().filter(|_| session.kind == RepairKind::Sketch));
            }
            !is_abandoned
        });
        let bounds = self.limits;
        for session in self.sessions.iter_mut().filter(|session| session.retry_at <= now) {
            // Switch to another peer if this one is no longer running. That test depends on the
            // local clock, so a bootstrapping replica, whose clock may be wrong, skips it.
            let is_away = |peer: &String| complete && !peers.contains(peer);
            if session.tries > 0 || session.peer.as_ref().is_some_and(is_away) {
                if !(complete && session.kind == RepairKind::Sketch && session.peer.is_some()) {
                    // Most members known during bootstrap may be dead, so every other retry goes to
                    // the `anyone` queue, which only live replicas consume.
                    let is_for_anyone = !complete && session.tries % 2 == 1;
                    session.peer = if is_for_anyone { None } else { peers.pick(turn) };
                }
                session.timeout_ms = (session.timeout_ms * 2).min(TIMEOUT_MAX_MS);
            }
            if session.tries > 0 && matches!(session.form, RepairRequestForm::FastPath(_)) {
                session.form = RepairRequestForm::Full;
            }
            session.tries += 1;
            // Shorten the timeout so that the first request is retried before the bootstrap search
            // ends.
            let timeout_ms = match self.search.ends_at() {
                Some(_) if !complete => {
                    session.timeout_ms.min((bounds.bootstrap_ms / 3).clamp(50, BOOTSTRAP_TIMEOUT_MS))
                }
                _ => session.timeout_ms,
            };
            session.retry_at = self.transfer_time.timeout(timeout_ms, now);
            let want = session.next_query(store);
            let request = RepairRequest {
                session: session.request_id(),
                budget_bytes: bounds.repair_bytes,
                until_ms: now.plus_ms(REQUEST_AHEAD_MS).0,
                query: want,
            };
            let route = session.peer.clone().map_or(Route::Anyone, Route::One);
            requests.push(OutgoingRepairRequest { route, request, ttl_ms: 2 * timeout_ms as u32 });
        }
        self.requests_sent += requests.len() as u64;
        requests
    }

    /// Finishes bootstrap after an equal digest, unless a running peer can confirm it.
    fn accept_digest_if_alone(&mut self, now: Timestamp, peers: RepairPeers<'_>) {
        if self.accept_digest_at.take_if(|at| *at <= now).is_some() && peers.awake(true).next().is_none() {
            // Drop all sessions except an initial request that has had no response yet, since that
            // response also carries the member list.
            self.sessions.retain(|session| session.members && !session.is_begun);
            self.backlog.clear();
            self.is_partial = false;
            self.finish_bootstrap();
        }
    }

    /// Ends the bootstrap search if no peer with the whole database seems to exist or none
    /// responds.
    fn end_search_if_futile(&mut self, now: Timestamp, peers: RepairPeers<'_>) {
        if self.complete || self.wants_replay || self.search.ends_at().is_none_or(|at| at > now) {
            return;
        }
        let complete_peer = peers.awake(true).next();
        if !self.search.has_failed(complete_peer.is_some(), now) {
            // If only peers that are themselves bootstrapping have responded, no request is open
            // any more. Query a peer that has the whole database next.
            if self.is_idle() && self.to_confirm.is_none() {
                self.to_confirm = complete_peer.map(str::to_owned);
                self.wants_probe = complete_peer.is_none();
            }
            return;
        }
        self.end_search();
    }

    /// Ends the bootstrap search without a peer.
    pub fn end_search(&mut self) {
        if self.complete || self.wants_replay {
            return;
        }
        self.found_no_peer = true;
        self.sessions.clear();
        self.backlog.clear();
        if self.limits.has_log {
            // Replay the broker log even if peers have sent part of the state, since the replicas
            // with the rest may be dead.
            self.wants_replay = true;
        } else {
            self.finish_bootstrap();
        }
    }

    /// Starts a repair that fetches all entries that `peer` has and this replica lacks, including
    /// any that an abandoned repair failed to fetch.
    fn compare_with(&mut self, peer: String, store: &Store, turn: &mut Turn<'_>) {
        self.was_abandoned = false;
        self.held.forget();
        if store.is_empty() {
            self.open(RepairKind::Fetch, DotRanges::all(), Some(peer), turn);
        } else if session::has_too_many_gaps(store) {
            // The request cannot list this many gaps in the causal context, and a sketch would miss
            // differences in the unlisted ones. Send an exact description of the state instead.
            self.describe(&peer, store);
        } else {
            let is_fast_path = self.complete;
            self.open(RepairKind::Sketch, DotRanges::all(), Some(peer), turn);
            if let Some(session) = self.sessions.last_mut().filter(|_| is_fast_path) {
                session.form = RepairRequestForm::FastPath(Vec::new());
                // Truncate the session id to save bytes, since both the request and the response
                // carry it.
                session.id &= u64::from(u32::MAX);
            }
        }
    }

    /// Queues repair requests that describe the whole local state exactly, so that `peer` can send
    /// the difference. They all go to one peer so that the responses are consistent.
    pub(super) fn describe(&mut self, peer: &str, store: &Store) {
        self.held.forget();
        let parts = store.split_range(DotRange::ALL, DESCRIBED_WEIGHT).into_iter();
        self.backlog.extend(parts.map(|range| (RepairKind::Describe, range, Some(peer.to_owned()))));
    }

    pub fn note_request_sent(&mut self, frame: FrameId, now: Timestamp) {
        if !self.complete {
            self.search.note_request_sent(frame, now);
        }
    }

    /// Returns the dots that a repair session's compact (fast-path) request listed, or `None` if
    /// the session has ended or now sends full requests.
    pub fn fast_path_dots(&self, session: u64) -> Option<Vec<Dot>> {
        self.sessions.iter().find(|open| open.request_id() == session).and_then(|open| match &open.form {
            RepairRequestForm::FastPath(dots) => Some(dots.clone()),
            RepairRequestForm::Full => None,
        })
    }

    /// Retries a repair with a full request, because the compact one was not enough to determine
    /// the difference between the two states.
    pub fn fall_back_to_full_request(&mut self, session: u64, now: Timestamp) {
        if let Some(session) = self.sessions.iter_mut().find(|open| open.request_id() == session) {
            session.form = RepairRequestForm::Full;
            session.tries = 0;
            session.retry_at = now;
        }
    }
}
