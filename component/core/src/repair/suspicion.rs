//! Peers whose root differs from that of this replica. Most differences vanish as frames arrive; those that last start a repair.

use std::collections::BTreeSet;

use crate::time::{Timestamp, Turn};

/// The most peers kept by name.
const PEERS_MAX: usize = 16;
/// How long roots may differ before a repair starts: longer than frames are under way.
const SETTLE_MS: u64 = 500;
/// How long a replica without known gaps waits for the other side to ask first.
const PRECEDENCE_MS: u64 = 250;
/// The longest pause between repairs without effect.
const PAUSE_MAX_MS: u64 = 16_000;

///
/// Invariant: `check_at` is set exactly if `peers` is not empty or `is_wide`.
#[derive(Clone, Debug)]
pub struct Suspicion {
    /// At most [`PEERS_MAX`].
    peers: BTreeSet<String>,
    /// Whether there were more peers, so that agreement with these is not enough.
    is_wide: bool,
    /// When to start a repair.
    check_at: Option<Timestamp>,
    /// Whether the other side was given time to ask first.
    has_waited: bool,
    /// The pause before the next repair. Grows while repairs have no effect.
    pause_ms: u64,
}

impl Default for Suspicion {
    fn default() -> Self {
        Self { peers: BTreeSet::new(), is_wide: false, check_at: None, has_waited: false, pause_ms: SETTLE_MS }
    }
}

impl Suspicion {
    /// When to start a repair; `None`: no peer differs.
    pub fn due(&self) -> Option<Timestamp> {
        self.check_at
    }

    /// Peers that differ; of very many only some.
    pub fn peers(&self) -> impl ExactSizeIterator<Item = &str> {
        self.peers.iter().map(String::as_str)
    }

    /// Notes that the root of a peer differs, though all its writes should have been received.
    pub fn suspect(&mut self, peer: &str, turn: &mut Turn<'_>) {
        self.suspect_after(peer, 0, turn);
    }

    /// The same, but gives the peer so much more time, since its next frame may bring the missing writes.
    pub fn suspect_after(&mut self, peer: &str, next_ms: u32, turn: &mut Turn<'_>) {
        if self.check_at.is_none() {
            // Random, so that replicas that missed the same frame do not all ask at once.
            let spread_ms = (turn.chance)() % SETTLE_MS;
            self.check_at = Some(turn.now.plus_ms(u64::from(next_ms) + self.pause_ms + spread_ms));
        }
        if self.peers.len() < PEERS_MAX {
            self.peers.insert(peer.to_owned());
        } else {
            self.is_wide |= !self.peers.contains(peer);
        }
    }

    /// Notes that the root of a peer is equal. Writes of other peers may still be missing.
    pub fn agree(&mut self, peer: &str) {
        self.pause_ms = SETTLE_MS;
        self.peers.remove(peer);
        if self.peers.is_empty() && !self.is_wide {
            self.check_at = None;
            self.has_waited = false;
        }
    }

    /// Has a repair start now, if a peer differs.
    pub fn hurry(&mut self, now: Timestamp) {
        self.check_at = self.check_at.map(|at| at.min(now));
        self.has_waited = self.check_at.is_some();
    }

    /// Whether to start a repair now. If so, no peer is suspected any more.
    ///
    /// `lacks_something`: whether this replica has known gaps. Without any it lets the other side ask first: else both
    /// would, one of them in vain.
    pub fn take_due(&mut self, now: Timestamp, lacks_something: impl FnOnce() -> bool) -> bool {
        if self.check_at.is_none_or(|at| at > now) {
            return false;
        }
        if !self.has_waited && !lacks_something() {
            self.has_waited = true;
            self.check_at = Some(now.plus_ms(PRECEDENCE_MS));
            return false;
        }
        *self = Self { pause_ms: self.pause_ms, ..Self::default() };
        true
    }

    /// A repair has ended. If it changed nothing although roots differed, the peer lacks something of this replica and
    /// will find out by itself: to look again soon is no use.
    pub fn looked(&mut self, brought_something: bool) {
        self.pause_ms = if brought_something { SETTLE_MS } else { (self.pause_ms * 2).min(PAUSE_MAX_MS) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(now_ms: u64, act: impl FnOnce(&mut Turn<'_>)) {
        act(&mut Turn { now: Timestamp(now_ms), chance: &mut || 0 });
    }

    #[test]
    fn agreeing_with_one_peer_leaves_the_others() {
        let mut suspicion = Suspicion::default();
        at(0, |turn| suspicion.suspect("a", turn));
        at(100, |turn| suspicion.suspect("b", turn));
        suspicion.agree("a");
        assert_eq!(suspicion.due(), Some(Timestamp(SETTLE_MS)));
        suspicion.agree("b");
        assert_eq!(suspicion.due(), None);
    }

    #[test]
    fn of_more_peers_than_it_remembers_none_is_forgotten() {
        let mut suspicion = Suspicion::default();
        (0..=PEERS_MAX).for_each(|nth| at(0, |turn| suspicion.suspect(&nth.to_string(), turn)));
        (0..=PEERS_MAX).for_each(|nth| suspicion.agree(&nth.to_string()));
        assert!(suspicion.take_due(Timestamp(SETTLE_MS), || true), "the last one was not remembered by name");
        assert_eq!(suspicion.due(), None);
    }

    #[test]
    fn who_lacks_nothing_that_it_knows_of_lets_the_other_ask_first() {
        let mut suspicion = Suspicion::default();
        at(0, |turn| suspicion.suspect("a", turn));
        assert!(!suspicion.take_due(Timestamp(SETTLE_MS), || false));
        assert_eq!(suspicion.due(), Some(Timestamp(SETTLE_MS + PRECEDENCE_MS)));
        assert!(suspicion.take_due(Timestamp(SETTLE_MS + PRECEDENCE_MS), || false), "it does not wait for ever");
    }

    #[test]
    fn the_pause_grows_while_repairs_bring_nothing() {
        let mut suspicion = Suspicion::default();
        let pause = |suspicion: &mut Suspicion| {
            at(0, |turn| suspicion.suspect("a", turn));
            let due = suspicion.due();
            assert!(suspicion.take_due(Timestamp(u64::MAX), || true));
            due
        };
        suspicion.looked(false);
        assert_eq!(pause(&mut suspicion), Some(Timestamp(2 * SETTLE_MS)));
        (0..20).for_each(|_| suspicion.looked(false));
        assert_eq!(pause(&mut suspicion), Some(Timestamp(PAUSE_MAX_MS)));
        suspicion.looked(true);
        assert_eq!(pause(&mut suspicion), Some(Timestamp(SETTLE_MS)));
    }
}
