//! Whether confirmed frames may have missed this replica. Repair finds them in the end, but a lease cannot wait for that by chance: in
//! doubt the replica asks a peer for its root, and goes on once it has all that the peer had.

use super::Replica;
use super::barrier::Mark;
use crate::effect::Route;
use crate::ids::digest::Digest;
use crate::time::{Timestamp, Turn};

/// An inbox drops frames only when it is full, and holds at least 1 MiB. So one that has brought less than half of that has dropped none.
const SAFE_BYTES: usize = 512 << 10;
/// How long a peer has to answer before another is asked.
const ANSWER_MS: u64 = 250;

#[derive(Debug)]
pub(super) enum InboxCheck {
    /// Nothing was missed. So many bytes of others have come since that was last known.
    Whole(usize),
    Doubted,
    /// Roots count only behind this probe: those before it may be older than the loss.
    Draining(Mark),
    /// A peer was asked then.
    Asked(Timestamp),
}

impl InboxCheck {
    pub fn count(&mut self, bytes: usize) {
        if let Self::Whole(received) = self {
            *received += bytes;
            if *received >= SAFE_BYTES {
                *self = Self::Doubted;
            }
        }
    }

    /// The inbox has no backlog.
    pub fn reset_count(&mut self) {
        if let Self::Whole(received) = self {
            *received = 0;
        }
    }

    pub fn is_whole(&self) -> bool {
        matches!(self, Self::Whole(_))
    }

    /// When to ask another peer.
    pub fn due(&self) -> Option<Timestamp> {
        if let Self::Asked(at) = self { Some(at.plus_ms(ANSWER_MS)) } else { None }
    }
}

impl Replica {
    /// The connection to the broker was lost, and there is a new one.
    pub fn reconnected(&mut self) {
        self.inbox_check = InboxCheck::Doubted;
    }

    /// Notes that this replica includes the state that a peer had at this root.
    pub(super) fn include(&mut self, peer: &str, root: Digest) {
        self.members.include(peer, root);
        let counts = matches!(self.inbox_check, InboxCheck::Whole(_) | InboxCheck::Asked(_));
        if counts && self.members.get(peer).is_some_and(|member| member.complete) {
            self.inbox_check = InboxCheck::Whole(0);
        }
    }

    /// Takes the next step out of the doubt.
    pub(super) fn check_inbox(&mut self, turn: &mut Turn<'_>) {
        match self.inbox_check {
            InboxCheck::Whole(_) => {}
            InboxCheck::Doubted => self.inbox_check = InboxCheck::Draining(self.barrier.mark()),
            InboxCheck::Draining(mark) if !self.barrier.has_passed(mark) => {}
            // The answer has shown a difference, perhaps.
            InboxCheck::Asked(at) if turn.now.0.abs_diff(at.0) < ANSWER_MS => self.repair.hurry(turn.now),
            InboxCheck::Draining(_) | InboxCheck::Asked(_) => self.ask_for_root(turn),
        }
    }

    fn ask_for_root(&mut self, turn: &mut Turn<'_>) {
        let peers = || self.members.awake_peers(&self.name, turn.now).filter(|(_, member)| member.complete);
        let route = match peers().nth((turn.chance)() as usize % peers().count().max(1)) {
            Some((name, _)) => Route::One(name.to_owned()),
            None if matches!(self.inbox_check, InboxCheck::Asked(_)) => return self.inbox_check = InboxCheck::Whole(0),
            // Peers may have come while this replica heard nothing.
            None => Route::Everyone,
        };
        self.send_probe(route, turn);
        self.inbox_check = InboxCheck::Asked(turn.now);
    }
}
