//! Checks that this replica has not missed any frame that the broker has confirmed.
//!
//! Repair recovers missed frames eventually, but decrementing a bounded counter needs certainty
//! now. When frames may have been lost, the replica requests its peers' digests and proceeds once
//! its state includes theirs.
//!
//! A request goes through the peer's inbox, so the digest in the response covers all frames
//! confirmed before the request. One peer that knows that it has missed nothing is enough. Peers
//! that are unsure may lack the same frames, so the replica then compares its state with every peer
//! that responds.

use std::collections::BTreeMap;

use super::barrier::{Barrier, BarrierMark};
use crate::effect::Route;
use crate::member::Members;
use crate::time::{Timestamp, Turn};

/// How many bytes may arrive before an inbox overflow is suspected. An inbox drops frames only when
/// it is full, and holds at least 1 MiB. This is half of that.
const SAFE_BYTES: usize = 512 << 10;
/// A digest request in the check for missed frames is repeated after `RESPONSE_MS`. A peer that has
/// not responded after `SILENT_MS` counts as stalled or dead.
const RESPONSE_MS: u64 = 250;
const SILENT_MS: u64 = 1_000;
/// The maximum number of peers queried in one check.
const PEERS_MAX: usize = 8;

/// Flag bits in the number that identifies a digest request. A response echoes that number with
/// `IS_RESPONSE` set, plus `IS_VERIFIED` if the responder knows that it has missed no frames.
const IS_RESPONSE: u64 = 1;
const IS_VERIFIED: u64 = 2;

/// Returns the number of a probe to the combiner, with flags that no digest request has.
pub fn combiner_probe(random: u64) -> u64 {
    random & !IS_RESPONSE | IS_VERIFIED
}

/// Returns the combiner's response to a probe.
pub fn combiner_response(probe: u64) -> u64 {
    !probe
}

#[derive(Debug)]
pub struct InboxCheck {
    state: InboxCheckState,
    /// The bytes received from peers since the inbox was last known to have no backlog.
    received: usize,
    /// Whether this replica has caught up with some peer since the check began, so that it may
    /// proceed if no other peer responds.
    has_compared: bool,
    /// Whether triggers and folding must wait for the check to finish.
    is_required: bool,
    /// Whether frames come from a log that cannot lose any.
    is_gapless: bool,
}

#[derive(Debug)]
enum InboxCheckState {
    /// No frame was missed.
    Verified,
    Unverified,
    /// Waiting until the inbox backlog has been read, after which the set of awake peers is known.
    Draining(BarrierMark),
    /// No peer is known to be running, so a digest request was broadcast at the given time. It
    /// finds any peers that joined while this replica was disconnected.
    Searching(Timestamp),
    Querying {
        number: u64,
        at: Timestamp,
        peers: BTreeMap<String, ProbedPeer>,
    },
}

/// A peer whose digest was requested, and whose state this replica has not caught up with yet.
#[derive(Debug)]
struct ProbedPeer {
    heard_at: Timestamp,
    /// Whether the peer reported that it has missed no frames. `None` until it responds. Digests
    /// that it sends before responding are ignored, since it may not have read its inbox yet.
    is_verified: Option<bool>,
}

/// The action that the replica must take next in its check for missed frames.
pub enum CheckStep {
    Wait,
    ExpediteRepair,
    /// Send a digest request with this number to each destination.
    Probe(u64, Vec<Route>),
}

impl InboxCheck {
    /// Creates the check for missed frames. Only the first replica of a new cluster (`is_founder`)
    /// starts out verified. Any other replica can miss a frame that was published before its inbox
    /// existed, if the peer that it bootstraps from has not read that frame yet.
    pub fn new(is_founder: bool) -> Self {
        let state = if is_founder { InboxCheckState::Verified } else { InboxCheckState::Unverified };
        Self { state, received: 0, has_compared: true, is_required: false, is_gapless: false }
    }

    /// Creates a check that is always verified.
    pub fn gapless() -> Self {
        Self { is_gapless: true, ..Self::new(true) }
    }

    pub fn invalidate(&mut self) {
        if !self.is_gapless {
            *self = Self { has_compared: false, is_required: self.is_pending(), ..Self::new(false) };
        }
    }

    /// Starts a check that blocks triggers and folding, because the local state may be far behind
    /// or lack part of a change.
    pub fn require(&mut self) {
        self.invalidate();
        self.is_required = true;
    }

    /// Returns whether a check started by `require` is still running.
    pub fn is_pending(&self) -> bool {
        self.is_required && !self.is_verified()
    }

    pub fn count(&mut self, bytes: usize) {
        self.received = self.received.saturating_add(bytes);
        // After this many bytes the inbox may have overflowed and dropped frames, so check for
        // missed frames again. A check in progress need not restart, since the responses that it
        // awaits are queued behind the frames counted here.
        if self.received >= SAFE_BYTES && matches!(self.state, InboxCheckState::Verified | InboxCheckState::Unverified)
        {
            self.invalidate();
        }
    }

    /// Resets the count of received bytes, which is used to detect a possible inbox overflow.
    /// Called once the inbox is known to have no backlog.
    pub fn reset_count(&mut self) {
        self.received = 0;
    }

    pub fn is_verified(&self) -> bool {
        matches!(self.state, InboxCheckState::Verified)
    }

    /// Returns whether the check has ended after a comparison with some peer.
    pub fn is_verified_by_peer(&self) -> bool {
        self.is_verified() && self.has_compared
    }

    /// Returns when to repeat the pending request for the peers' digests.
    pub fn due(&self) -> Option<Timestamp> {
        match self.state {
            InboxCheckState::Searching(at) | InboxCheckState::Querying { at, .. } => Some(at.plus_ms(RESPONSE_MS)),
            InboxCheckState::Verified | InboxCheckState::Unverified | InboxCheckState::Draining(_) => None,
        }
    }

    /// Notes that this replica includes the state that a peer has reported.
    pub fn include(&mut self, peer: &str, is_complete: bool) {
        let Self { state, received, has_compared, .. } = self;
        match state {
            InboxCheckState::Verified if is_complete => *received = 0,
            InboxCheckState::Querying { peers, .. } => {
                let Some(is_verified) = peers.get(peer).and_then(|peer| peer.is_verified) else { return };
                peers.remove(peer);
                *has_compared = true;
                if is_verified || peers.is_empty() {
                    (*state, *received) = (InboxCheckState::Verified, 0);
                }
            }
            InboxCheckState::Verified
            | InboxCheckState::Unverified
            | InboxCheckState::Draining(_)
            | InboxCheckState::Searching(_) => {}
        }
    }

    /// Advances the check, and returns the action that the replica must take.
    pub fn advance(&mut self, barrier: &mut Barrier, members: &Members, own: &str, turn: &mut Turn<'_>) -> CheckStep {
        let now = turn.now;
        let waited_ms = |at: Timestamp| now.0.abs_diff(at.0);
        let Self { state, has_compared, .. } = self;
        match state {
            InboxCheckState::Verified => {}
            InboxCheckState::Unverified => *state = InboxCheckState::Draining(barrier.mark()),
            InboxCheckState::Draining(mark) if !barrier.has_passed(*mark) => {}
            // It is too early to repeat the digest request. A peer may already have responded with
            // a different digest, so start any scheduled repair now.
            InboxCheckState::Searching(at) | InboxCheckState::Querying { at, .. } if waited_ms(*at) < RESPONSE_MS => {
                return CheckStep::ExpediteRepair;
            }
            // This replica was paused, so the silence of its peers proves nothing. Start over.
            InboxCheckState::Searching(at) | InboxCheckState::Querying { at, .. } if waited_ms(*at) >= SILENT_MS => {
                *state = InboxCheckState::Draining(barrier.mark());
            }
            InboxCheckState::Draining(_) | InboxCheckState::Searching(_) => {
                return self.choose_peers(members, own, turn);
            }
            InboxCheckState::Querying { peers, .. } => {
                peers.retain(|_, peer| waited_ms(peer.heard_at) < SILENT_MS);
                match (peers.is_empty(), *has_compared) {
                    (true, true) => *state = InboxCheckState::Verified,
                    (true, false) => return self.choose_peers(members, own, turn),
                    (false, _) => return self.query_peers(now),
                }
            }
        }
        CheckStep::Wait
    }

    fn choose_peers(&mut self, members: &Members, own: &str, turn: &mut Turn<'_>) -> CheckStep {
        let (now, number) = (turn.now, (turn.chance)() & !(IS_RESPONSE | IS_VERIFIED));
        let awake = || members.awake_peers(own, now).filter(|(_, member)| member.complete);
        let count = awake().count();
        let chosen = awake().chain(awake()).skip((turn.chance)() as usize % count.max(1)).take(count.min(PEERS_MAX));
        let peers =
            chosen.map(|(name, _)| (name.to_owned(), ProbedPeer { heard_at: now, is_verified: None })).collect();
        let Self { state, has_compared, .. } = self;
        if count > 0 {
            *state = InboxCheckState::Querying { number, at: now, peers };
            self.query_peers(now)
        } else if *has_compared || matches!(state, InboxCheckState::Searching(_)) {
            *state = InboxCheckState::Verified;
            CheckStep::Wait
        } else {
            *state = InboxCheckState::Searching(now);
            CheckStep::Probe(number, vec![Route::Everyone])
        }
    }

    fn query_peers(&mut self, now: Timestamp) -> CheckStep {
        let InboxCheckState::Querying { number, at, peers } = &mut self.state else { return CheckStep::Wait };
        *at = now;
        CheckStep::Probe(*number, peers.keys().cloned().map(Route::One).collect())
    }

    /// Handles a probe message from a peer that has finished bootstrapping. Returns whether it is a
    /// response to the current check.
    pub fn take_response(&mut self, from: &str, number: u64, now: Timestamp) -> bool {
        let InboxCheckState::Querying { number: expected, peers, .. } = &mut self.state else { return false };
        let Some(peer) = peers.get_mut(from).filter(|_| number & !IS_VERIFIED == *expected | IS_RESPONSE) else {
            return false;
        };
        *peer = ProbedPeer { heard_at: now, is_verified: Some(number & IS_VERIFIED != 0) };
        true
    }

    /// Returns the number to echo in response to a peer's digest request, or `None` if `number`
    /// marks the message as a response itself.
    pub fn response_to(&self, number: u64) -> Option<u64> {
        (number & IS_RESPONSE == 0)
            .then(|| number & !IS_VERIFIED | IS_RESPONSE | if self.is_verified() { IS_VERIFIED } else { 0 })
    }
}
