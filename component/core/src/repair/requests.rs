//! Starting and repeating the requests of repair.

use crate::effect::{FrameId, Route};
use crate::ids::digest::Digest;
use crate::ids::dot::Dot;
use crate::member::{Members, Presence};
use crate::repair::session::{self, Kind, Wording};
use crate::repair::{Repair, SESSIONS_MAX};
use crate::store::{Range, Ranges, Store};
use crate::time::{Timestamp, Turn};
use crate::wire::frame::{ASK_AHEAD_MS, Ask};

/// How much of the state one description covers, weighed as [`Store::cut`] does: at most three bytes each, so it fits a frame.
const DESCRIBED_WEIGHT: usize = 12_000;
/// The greatest timeout of a request.
const PATIENCE_MAX_MS: u64 = 8_000;
/// The same for a newcomer: the peers that it asks may be as short-lived as itself.
const NEWCOMER_PATIENCE_MS: u64 = 333;
/// After so many timeouts in a row a session is given up. A difference that remains starts a new one.
const TRIES_MAX: u32 = 5;
/// The same for a sketch: its peer is then asked nothing until it is heard again.
pub(super) const NEWS_TRIES_MAX: u32 = 3;

/// The peers that repair can ask. Names are copied only of the chosen ones, since there may be very many.
#[derive(Clone, Copy, Debug)]
pub struct Peers<'a> {
    pub members: &'a Members,
    pub own: &'a str,
    pub root: Digest,
    /// Whether peers that are not complete can be asked as well.
    pub of_all: bool,
    pub now: Timestamp,
    /// Whether writes go through the combiner at present.
    pub are_combining: bool,
}

impl<'a> Peers<'a> {
    fn awake(&self, complete: bool) -> impl Iterator<Item = &'a str> + 'a {
        let awake = self.members.awake_peers(self.own, self.now);
        awake.filter(move |(_, member)| member.complete == complete).map(|(name, _)| name)
    }

    /// A random peer, a complete one if there is any.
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
    /// Starts and repeats sessions. Gives the requests to send.
    pub fn tick(&mut self, turn: &mut Turn<'_>, store: &Store, peers: Peers<'_>) -> Vec<Question> {
        let now = turn.now;
        let with_news = || peers.members.with_news(peers.own, peers.root, peers.of_all, now);
        self.give_up_waiting(now, peers);
        let lacks_something = || !self.complete || !store.gaps().is_empty();
        if self.is_idle() && self.suspicion.take_due(now, lacks_something) {
            let count = with_news().count();
            let nth = (turn.chance)().checked_rem(count as u64);
            let peer = nth.and_then(|nth| with_news().nth(nth as usize)).map(|(name, _)| name.to_owned());
            // To compare with them one by one would take long, and most differ only by what is under way. When the
            // combiner sends its root, those that really differ ask, and are asked the next time.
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
            // A newcomer sends these to `anyone`: the members that it has heard of may be dead, and the broker spreads the load.
            let peer = peer.or_else(|| self.complete.then(|| peers.pick(turn)).flatten());
            self.open(kind, Ranges::from_iter([range]), peer, turn);
        }
        let mut asks = Vec::new();
        let complete = self.complete;
        let (was_given_up, silent) = (&mut self.was_given_up, &mut self.silent);
        self.sessions.retain(|session| {
            // Another peer may not have what this one has.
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
            // The clock of a newcomer may be wrong, so a lease may seem to have ended.
            let is_away = |peer: &String| complete && !peers.contains(peer);
            if session.tries > 0 || session.peer.as_ref().is_some_and(is_away) {
                if !(complete && session.kind == Kind::Sketch && session.peer.is_some()) {
                    // Most members that a newcomer has heard of may be dead. Whoever takes a request to `anyone` is alive.
                    let is_for_anyone = !complete && session.tries % 2 == 1;
                    session.peer = if is_for_anyone { None } else { peers.pick(turn) };
                }
                session.patience_ms = (session.patience_ms * 2).min(PATIENCE_MAX_MS);
            }
            if session.tries > 0 && matches!(session.wording, Wording::Brief(_)) {
                session.wording = Wording::Unheard;
            }
            session.tries += 1;
            // A newcomer must be able to repeat its first request before it gives up.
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

    /// Ends the search of a newcomer if no complete replica seems to exist, or none answers.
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
            // Even if a part was received: the replicas that have the rest may be dead.
            self.wants_replay = true;
        } else {
            self.finish_bootstrap();
        }
    }

    /// Starts a session for all that a peer has and this state lacks, including what earlier sessions gave up.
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
                // Request and response both carry it, so it is kept short.
                session.id &= u64::from(u32::MAX);
            }
        }
    }

    /// Describes the whole state to one peer, in several sessions. All go to the same one, so that the responses fit together.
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

    /// The dots that the short request of a session listed. `None`: it was answered, or repeated in the long form.
    pub fn asked_briefly(&self, session: u64) -> Option<Vec<Dot>> {
        self.sessions.iter().find(|open| open.question_id() == session).and_then(|open| match &open.wording {
            Wording::Brief(asked) => Some(asked.clone()),
            Wording::Unheard | Wording::Full => None,
        })
    }

    /// Repeats a request in its long form: the short one or its response was not understood.
    pub fn ask_at_length(&mut self, session: u64, now: Timestamp) {
        if let Some(session) = self.sessions.iter_mut().find(|open| open.question_id() == session) {
            session.wording = Wording::Full;
            session.tries = 0;
            session.renew_at = now;
        }
    }

    /// Notes that the version of a peer has short requests.
    pub fn hear_briefly(&mut self, peer: &str) {
        self.earlier.remove(peer);
    }
}
