//! Starts repair sessions, and sends and retries their requests.

use crate::effect::{FrameId, Route};
use crate::ids::digest::Digest;
use crate::ids::dot::Dot;
use crate::member::{Members, Presence};
use crate::repair::session::{self, Kind, Wording};
use crate::repair::{Repair, SESSIONS_MAX};
use crate::store::{Range, Ranges, Store};
use crate::time::{Timestamp, Turn};
use crate::wire::frame::{ASK_AHEAD_MS, Ask};

/// The share of the state that one description covers, in the units of [`Store::cut`]. A unit takes
/// at most three bytes, so the description fits in a frame.
const DESCRIBED_WEIGHT: usize = 12_000;
/// The upper limit for the exponential backoff of a request timeout.
const PATIENCE_MAX_MS: u64 = 8_000;
/// The maximum request timeout during bootstrap. It is short because the peers may be short-lived
/// too.
const NEWCOMER_PATIENCE_MS: u64 = 333;
/// The number of consecutive timeouts after which a session is abandoned. A remaining digest
/// mismatch starts a new session.
const TRIES_MAX: u32 = 5;
/// The number of consecutive timeouts after which a sketch session is abandoned. Its peer then gets
/// no requests until it sends a frame.
pub(super) const NEWS_TRIES_MAX: u32 = 3;

/// A view of the peers that repair can query. It borrows the member table, which may be very large.
#[derive(Clone, Copy, Debug)]
pub struct Peers<'a> {
    pub members: &'a Members,
    pub own: &'a str,
    pub root: Digest,
    /// Whether peers that are still bootstrapping may be queried too.
    pub of_all: bool,
    pub now: Timestamp,
    /// Whether writes currently go through the combiner.
    pub are_combining: bool,
}

impl<'a> Peers<'a> {
    fn awake(&self, complete: bool) -> impl Iterator<Item = &'a str> + 'a {
        let awake = self.members.awake_peers(self.own, self.now);
        awake.filter(move |(_, member)| member.complete == complete).map(|(name, _)| name)
    }

    /// Picks a random awake peer, preferring complete ones.
    fn pick(&self, turn: &mut Turn<'_>) -> Option<String> {
        let chance = (turn.chance)();
        let pick = |complete| {
            let nth = chance.checked_rem(self.awake(complete).count() as u64)?;
            self.awake(complete).nth(nth as usize).map(str::to_owned)
        };
        pick(true).or_else(|| pick(false))
    }

    fn contains(&self, name: &str) -> bool {
        let member = self.members.get(name).filter(|_| name != self.own);
        member.is_some_and(|member| self.members.presence(member, self.now) == Presence::Awake)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Question {
    pub route: Route,
    pub ask: Ask,
    pub ttl_ms: u32,
}

impl Repair {
    /// Starts new sessions and retries those that timed out. Returns the requests to send.
    pub fn tick(&mut self, turn: &mut Turn<'_>, store: &Store, peers: Peers<'_>) -> Vec<Question> {
        let now = turn.now;
        let with_news = || peers.members.with_news(peers.own, peers.root, peers.of_all, now);
        self.give_up_waiting(now, peers);
        let lacks_something = || !self.complete || !store.gaps().is_empty();
        if self.is_idle() && self.suspicion.take_due(now, lacks_something) {
            let count = with_news().count();
            let nth = (turn.chance)().checked_rem(count as u64);
            let peer = nth.and_then(|nth| with_news().nth(nth as usize)).map(|(name, _)| name.to_owned());
            // Comparing with each peer would be slow, and most differ only by writes in flight. So
            // prompt the combiner to broadcast its digest first. The peers that really differ then
            // send requests, and are queried in the next round.
            self.has_told = peers.are_combining && count > 1 && !self.has_told;
            if self.has_told {
                self.wants_telling = true;
            } else if let Some(peer) = peer {
                self.compare_with(peer, store, turn);
            } else {
                self.wants_telling = peers.are_combining;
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
            // During bootstrap, send to `anyone`: the known members may be dead, and the broker
            // balances the load.
            let peer = peer.or_else(|| self.complete.then(|| peers.pick(turn)).flatten());
            self.open(kind, Ranges::from_iter([range]), peer, turn);
        }
        let mut asks = Vec::new();
        let complete = self.complete;
        let (was_given_up, silent) = (&mut self.was_given_up, &mut self.silent);
        self.sessions.retain(|session| {
            // A sketch session cannot move to another peer, which may lack the missing writes.
            let tries_max = if session.kind == Kind::Sketch { NEWS_TRIES_MAX } else { TRIES_MAX };
            let given_up = session.renew_at <= now && session.tries >= tries_max && complete;
            if given_up {
                *was_given_up |= session.is_begun;
                silent.extend(session.peer.clone().filter(|_| session.kind == Kind::Sketch));
            }
            !given_up
        });
        let bounds = self.bounds;
        for session in self.sessions.iter_mut().filter(|session| session.renew_at <= now) {
            // A bootstrapping replica's clock may be wrong, so it does not trust that a peer's
            // awake period has ended.
            let is_away = |peer: &String| complete && !peers.contains(peer);
            if session.tries > 0 || session.peer.as_ref().is_some_and(is_away) {
                if !(complete && session.kind == Kind::Sketch && session.peer.is_some()) {
                    // Most members known during bootstrap may be dead, so every other retry goes to
                    // `anyone`, which only live replicas consume.
                    let is_for_anyone = !complete && session.tries % 2 == 1;
                    session.peer = if is_for_anyone { None } else { peers.pick(turn) };
                }
                session.patience_ms = (session.patience_ms * 2).min(PATIENCE_MAX_MS);
            }
            if session.tries > 0 && matches!(session.wording, Wording::Brief(_)) {
                session.wording = Wording::Unheard;
            }
            session.tries += 1;
            // Shorten the timeout so that the first request is retried before the bootstrap search
            // ends.
            let patience_ms = match self.search.ends_at() {
                Some(_) if !complete => {
                    session.patience_ms.min((bounds.bootstrap_ms / 3).clamp(50, NEWCOMER_PATIENCE_MS))
                }
                _ => session.patience_ms,
            };
            session.renew_at = self.pace.timeout(patience_ms, now);
            let want = session.want(store);
            let ask = Ask {
                session: session.question_id(),
                budget_bytes: bounds.repair_bytes,
                until_ms: now.plus_ms(ASK_AHEAD_MS).0,
                want,
            };
            let route = session.peer.clone().map_or(Route::Anyone, Route::One);
            asks.push(Question { route, ask, ttl_ms: 2 * patience_ms as u32 });
        }
        self.asked += asks.len() as u64;
        asks
    }

    /// Ends the bootstrap search if no complete replica seems to exist or none responds.
    fn give_up_waiting(&mut self, now: Timestamp, peers: Peers<'_>) {
        if self.complete || self.wants_replay || self.search.ends_at().is_none_or(|at| at > now) {
            return;
        }
        let complete_peer = peers.awake(true).next();
        if !self.search.is_in_vain(complete_peer.is_some(), now) {
            // If only bootstrapping replicas have responded, no request is open any more.
            if self.is_idle() && self.to_confirm.is_none() {
                self.to_confirm = complete_peer.map(str::to_owned);
            }
            return;
        }
        self.found_nobody = true;
        self.sessions.clear();
        self.backlog.clear();
        if self.bounds.has_log {
            // Replay even if part of the state has arrived, since the replicas with the rest may be
            // dead.
            self.wants_replay = true;
        } else {
            self.finish_bootstrap();
        }
    }

    /// Starts a session that fetches all of a peer's writes that are missing here, including those
    /// of abandoned sessions.
    fn compare_with(&mut self, peer: String, store: &Store, turn: &mut Turn<'_>) {
        self.was_given_up = false;
        self.held.forget();
        if store.is_empty() {
            self.open(Kind::Fetch, Ranges::all(), Some(peer), turn);
        } else if session::has_too_many_gaps(store) {
            // A sketch cannot show differences within gaps that the request does not list.
            self.describe(&peer, store);
        } else {
            let is_brief = self.complete && !self.earlier.contains(&peer);
            self.open(Kind::Sketch, Ranges::all(), Some(peer), turn);
            if let Some(session) = self.sessions.last_mut().filter(|_| is_brief) {
                session.wording = Wording::Brief(Vec::new());
                // Truncate the session id to save bytes, since both the request and the response
                // carry it.
                session.id &= u64::from(u32::MAX);
            }
        }
    }

    /// Queues sessions that describe the whole local state to `peer`. They all go to one peer so
    /// that the responses are consistent.
    pub(super) fn describe(&mut self, peer: &str, store: &Store) {
        self.held.forget();
        let parts = store.cut(Range::ALL, DESCRIBED_WEIGHT).into_iter();
        self.backlog.extend(parts.map(|range| (Kind::Describe, range, Some(peer.to_owned()))));
    }

    pub fn asked(&mut self, frame: FrameId, now: Timestamp) {
        if !self.complete {
            self.search.asked(frame, now);
        }
    }

    /// Returns the dots that a session's fast-path request listed, or `None` if the session has
    /// ended or fallen back to the full form.
    pub fn asked_briefly(&self, session: u64) -> Option<Vec<Dot>> {
        self.sessions.iter().find(|open| open.question_id() == session).and_then(|open| match &open.wording {
            Wording::Brief(asked) => Some(asked.clone()),
            Wording::Unheard | Wording::Full => None,
        })
    }

    /// Retries a request in the full form because the fast path could not determine the difference.
    pub fn ask_at_length(&mut self, session: u64, now: Timestamp) {
        if let Some(session) = self.sessions.iter_mut().find(|open| open.question_id() == session) {
            session.wording = Wording::Full;
            session.tries = 0;
            session.renew_at = now;
        }
    }

    /// Records that a peer supports fast-path repair.
    pub fn hear_briefly(&mut self, peer: &str) {
        self.earlier.remove(peer);
    }
}
