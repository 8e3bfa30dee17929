//! Whether confirmed frames may have missed this replica. Repair finds them in the end, but a lease cannot wait for that by chance: in
//! doubt the replica asks peers for their roots, and goes on once it has all that they had.
//!
//! A question goes through the inbox of the peer, so the root in the answer covers all that was confirmed before. One peer that has
//! missed nothing is enough. Those that are in doubt themselves may lack the same frames, so then all that answer are compared with.

use std::collections::BTreeMap;

use super::barrier::{Barrier, Mark};
use crate::effect::Route;
use crate::member::Members;
use crate::time::{Timestamp, Turn};

/// An inbox drops frames only when it is full, and holds at least 1 MiB. So one that has brought less than half of that has dropped none.
const SAFE_BYTES: usize = 512 << 10;
/// How long a peer has to answer before it is asked again, and before it is taken for stalled or dead.
const ANSWER_MS: u64 = 250;
const SILENT_MS: u64 = 1_000;
/// The most peers that are asked.
const PEERS_MAX: usize = 8;

/// An answer is a probe with the number of the question, in which these bits are set: that it is an answer, and that its sender has
/// missed nothing.
const IS_ANSWER: u64 = 1;
const IS_WHOLE: u64 = 2;

#[derive(Debug)]
pub struct InboxCheck {
    state: State,
    /// The bytes of others that have come since the inbox was last known to have no backlog.
    received: usize,
    /// Whether it has had the state of a peer since the doubt began, so that it may go on if nobody else answers.
    has_compared: bool,
    /// Whether triggers and folding wait for the end of the doubt too.
    is_required: bool,
}

#[derive(Debug)]
enum State {
    /// Nothing was missed.
    Whole,
    Doubted,
    /// Behind this probe it is known who is awake.
    Draining(Mark),
    /// Nobody seems to be, and everyone was asked then: peers may have come while this replica heard nothing.
    Searching(Timestamp),
    Asking {
        number: u64,
        at: Timestamp,
        peers: BTreeMap<String, Peer>,
    },
}

/// A peer that was asked, and whose state is not included yet.
#[derive(Debug)]
struct Peer {
    heard_at: Timestamp,
    /// `None`: it has not answered, so its roots may be older than the frames in its inbox.
    is_whole: Option<bool>,
}

/// What the check needs the replica to do.
pub enum CheckStep {
    Wait,
    HurryRepair,
    /// Send a probe with this number on each route.
    Probe(u64, Vec<Route>),
}

impl InboxCheck {
    /// A newcomer lacks what was confirmed before it had an inbox, if the peer that fills it has not read that yet.
    pub fn new(is_founder: bool) -> Self {
        let state = if is_founder { State::Whole } else { State::Doubted };
        Self { state, received: 0, has_compared: true, is_required: false }
    }

    pub fn doubt(&mut self) {
        *self = Self { state: State::Doubted, received: 0, has_compared: false, is_required: self.is_pending() };
    }

    /// Starts a check without which the replica neither folds nor fires triggers, because its state
    /// may be far behind or lack a part of some change.
    pub fn require(&mut self) {
        self.doubt();
        self.is_required = true;
    }

    /// Whether such a check has yet to end.
    pub fn is_pending(&self) -> bool {
        self.is_required && !self.is_whole()
    }

    pub fn count(&mut self, bytes: usize) {
        self.received = self.received.saturating_add(bytes);
        // The probes of a check under way come behind these frames.
        if self.received >= SAFE_BYTES && matches!(self.state, State::Whole | State::Doubted) {
            self.doubt();
        }
    }

    /// The inbox has no backlog.
    pub fn reset_count(&mut self) {
        self.received = 0;
    }

    pub fn is_whole(&self) -> bool {
        matches!(self.state, State::Whole)
    }

    /// When to ask again.
    pub fn due(&self) -> Option<Timestamp> {
        match self.state {
            State::Searching(at) | State::Asking { at, .. } => Some(at.plus_ms(ANSWER_MS)),
            State::Whole | State::Doubted | State::Draining(_) => None,
        }
    }

    /// Notes that this replica includes the state that a peer has reported.
    pub fn include(&mut self, peer: &str, is_complete: bool) {
        let Self { state, received, has_compared, .. } = self;
        match state {
            State::Whole if is_complete => *received = 0,
            State::Asking { peers, .. } => {
                let Some(is_whole) = peers.get(peer).and_then(|peer| peer.is_whole) else { return };
                peers.remove(peer);
                *has_compared = true;
                if is_whole || peers.is_empty() {
                    (*state, *received) = (State::Whole, 0);
                }
            }
            State::Whole | State::Doubted | State::Draining(_) | State::Searching(_) => {}
        }
    }

    /// Takes the next step out of the doubt.
    pub fn advance(&mut self, barrier: &mut Barrier, members: &Members, own: &str, turn: &mut Turn<'_>) -> CheckStep {
        let now = turn.now;
        let waited_ms = |at: Timestamp| now.0.abs_diff(at.0);
        let Self { state, has_compared, .. } = self;
        match state {
            State::Whole => {}
            State::Doubted => *state = State::Draining(barrier.mark()),
            State::Draining(mark) if !barrier.has_passed(*mark) => {}
            // An answer has shown a difference, perhaps.
            State::Searching(at) | State::Asking { at, .. } if waited_ms(*at) < ANSWER_MS => {
                return CheckStep::HurryRepair;
            }
            // This replica has paused, so the silence of its peers says nothing.
            State::Searching(at) | State::Asking { at, .. } if waited_ms(*at) >= SILENT_MS => {
                *state = State::Draining(barrier.mark());
            }
            State::Draining(_) | State::Searching(_) => return self.choose_peers(members, own, turn),
            State::Asking { peers, .. } => {
                peers.retain(|_, peer| waited_ms(peer.heard_at) < SILENT_MS);
                match (peers.is_empty(), *has_compared) {
                    (true, true) => *state = State::Whole,
                    (true, false) => return self.choose_peers(members, own, turn),
                    (false, _) => return self.ask_peers(now),
                }
            }
        }
        CheckStep::Wait
    }

    fn choose_peers(&mut self, members: &Members, own: &str, turn: &mut Turn<'_>) -> CheckStep {
        let (now, number) = (turn.now, (turn.chance)() & !(IS_ANSWER | IS_WHOLE));
        let awake = || members.awake_peers(own, now).filter(|(_, member)| member.complete);
        let count = awake().count();
        let chosen = awake().chain(awake()).skip((turn.chance)() as usize % count.max(1)).take(count.min(PEERS_MAX));
        let peers = chosen.map(|(name, _)| (name.to_owned(), Peer { heard_at: now, is_whole: None })).collect();
        let Self { state, has_compared, .. } = self;
        if count > 0 {
            *state = State::Asking { number, at: now, peers };
            self.ask_peers(now)
        } else if *has_compared || matches!(state, State::Searching(_)) {
            *state = State::Whole;
            CheckStep::Wait
        } else {
            *state = State::Searching(now);
            CheckStep::Probe(number, vec![Route::Everyone])
        }
    }

    fn ask_peers(&mut self, now: Timestamp) -> CheckStep {
        let State::Asking { number, at, peers } = &mut self.state else { return CheckStep::Wait };
        *at = now;
        CheckStep::Probe(*number, peers.keys().cloned().map(Route::One).collect())
    }

    /// Handles a probe of a complete peer. Returns whether it responds to the present check.
    pub fn take_response(&mut self, from: &str, number: u64, now: Timestamp) -> bool {
        let State::Asking { number: asked, peers, .. } = &mut self.state else { return false };
        let Some(peer) = peers.get_mut(from).filter(|_| number & !IS_WHOLE == *asked | IS_ANSWER) else { return false };
        *peer = Peer { heard_at: now, is_whole: Some(number & IS_WHOLE != 0) };
        true
    }

    /// The number of the probe that responds to a peer's, unless that is a response itself.
    pub fn response_to(&self, number: u64) -> Option<u64> {
        (number & IS_ANSWER == 0).then(|| number & !IS_WHOLE | IS_ANSWER | if self.is_whole() { IS_WHOLE } else { 0 })
    }
}
