//! The state of one overlay link: the neighbour's latest announcement and the data queued for it.

use std::collections::BTreeSet;

use crate::ids::digest::Digest;
use crate::ids::dot::WriterId;
use crate::member::MemberUpdates;
use crate::store::Store;
use crate::time::Timestamp;
use crate::wire::frame::{self, TreePosition};

pub struct LinkBatch {
    pub to: String,
    /// The join of the queued chunks, kept apart from the local state.
    pub writes: Store,
    pub member_updates: MemberUpdates,
}

pub(super) struct NeighbourState {
    // State received from the neighbour.
    /// The incarnation in the neighbour's latest frame.
    incarnation: Option<u64>,
    heard_at: Timestamp,
    /// The neighbour's tree position, or `None` if it is excluded from the tree.
    pub(super) position: Option<TreePosition>,
    received: u64,
    pub(super) complete: bool,
    pub(super) root: Option<Digest>,
    /// When the neighbour's digest was first seen to differ from the local one, and the local
    /// digest at that time. Reset when either digest changes.
    pub(super) differs_since: Option<(Timestamp, Digest)>,
    agreed_at: Timestamp,
    // State for sending to the neighbour.
    number: u64,
    pub(super) announced: Option<TreePosition>,
    pub(super) announce_at: Timestamp,
    pub(super) is_branch: bool,
    /// The join of the chunks to send, kept apart from the local state. Each chunk holds a removal
    /// together with the entry that replaces the removed one, so the neighbour never receives one
    /// without the other.
    pub(super) queued: Store,
    /// An upper bound on the encoded size of `queued`, in bytes.
    pub(super) weight: usize,
    pub(super) member_updates: MemberUpdates,
    pub(super) known_writers: BTreeSet<WriterId>,
}

impl NeighbourState {
    pub(super) fn new(number: u64, now: Timestamp) -> Self {
        Self {
            incarnation: None,
            heard_at: now,
            position: None,
            received: 0,
            complete: false,
            root: None,
            differs_since: None,
            agreed_at: now,
            number,
            announced: None,
            announce_at: now,
            is_branch: false,
            queued: Store::new(),
            weight: 0,
            member_updates: MemberUpdates::default(),
            known_writers: BTreeSet::new(),
        }
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Updates the link from a received frame. Returns whether the neighbour's incarnation is new,
    /// and whether an earlier frame may have been lost.
    pub(super) fn handle_frame(
        &mut self,
        incarnation: u64,
        complete: bool,
        root: Digest,
        frame: &frame::OverlayDelta,
        now: Timestamp,
    ) -> (bool, bool) {
        if self.incarnation.is_some_and(|known| known > incarnation) {
            // Ignore a late frame from an earlier incarnation.
            return (false, false);
        }
        let is_new_incarnation = self.incarnation != Some(incarnation);
        if is_new_incarnation {
            self.forget();
            self.incarnation = Some(incarnation);
            self.received = 0;
            self.agreed_at = now;
        }
        self.heard_at = now;
        let expected = self.received + u64::from(!frame.chunk.is_empty());
        if frame.number < expected && !is_new_incarnation {
            // Ignore a reordered or duplicate frame.
            return (false, false);
        }
        self.received = frame.number;
        self.complete = complete;
        if self.root != Some(root) {
            self.root = Some(root);
            self.differs_since = None;
        }
        if let Some(position) = &frame.position {
            self.position = Some(position.clone());
        }
        (is_new_incarnation, is_new_incarnation || frame.number > expected)
    }

    /// Resets the link because the neighbour is gone or has a new incarnation.
    pub(super) fn forget(&mut self) {
        self.position = None;
        self.root = None;
        self.differs_since = None;
        self.announced = None;
        self.known_writers.clear();
        self.set_branch(false);
    }

    pub(super) fn resume_after_pause(&mut self, pause_ms: u64, now: Timestamp) {
        self.heard_at = self.heard_at.plus_ms(pause_ms).min(now);
        self.announce_at = now;
        // The neighbour may have stopped sending on this link while this process was paused. Make
        // its next frame look as if one had been lost, so that a repair follows.
        self.received = self.received.saturating_sub(1);
    }

    /// Clamps timestamps that lie in the future because the clock was set back.
    pub(super) fn clamp_future_times(&mut self, now: Timestamp, announce_ms: u64) {
        self.heard_at = self.heard_at.min(now);
        self.agreed_at = self.agreed_at.min(now);
        self.announce_at = self.announce_at.min(now.plus_ms(announce_ms));
        self.differs_since = self.differs_since.map(|(since, own)| (since.min(now), own));
    }

    pub(super) fn is_silent(&self, now: Timestamp, silent_ms: u64) -> bool {
        now.since_ms(self.heard_at) > silent_ms
    }

    /// Skips a frame number, which the neighbour interprets as a lost frame.
    pub(super) fn skip(&mut self) {
        self.number += 1;
    }

    pub(super) fn set_branch(&mut self, is_branch: bool) {
        if is_branch && !self.is_branch {
            // The link has just joined the spanning tree, so it did not carry earlier writes. Skip
            // a frame number, which makes the neighbour start a repair.
            self.skip();
        }
        if !is_branch {
            if self.weight > 0 {
                self.queued = Store::new();
            }
            self.weight = 0;
            self.member_updates = MemberUpdates::default();
        }
        self.is_branch = is_branch;
    }

    /// Returns whether to start a repair: the local and the neighbour's digest have differed
    /// without changing for `stable_ms`, or have not matched for `max_ms`.
    pub(super) fn differs(
        &mut self,
        own: Digest,
        is_past: impl Fn(Digest) -> bool,
        (stable_ms, max_ms): (u64, u64),
        now: Timestamp,
    ) -> bool {
        let Some(root) = self.root else { return false };
        if root == own || is_past(root) {
            self.differs_since = None;
            self.agreed_at = now;
            return false;
        }
        let since = match self.differs_since {
            Some((since, of)) if of == own => since,
            _ => now,
        };
        self.differs_since = Some((since, own));
        let is_stable = now.since_ms(since) >= stable_ms;
        let is_long = now.since_ms(self.agreed_at) >= max_ms;
        if is_stable || is_long {
            self.differs_since = Some((now, own));
            self.agreed_at = now;
        }
        is_stable || is_long
    }

    pub(super) fn due(&self, silent_ms: u64, stable_ms: u64) -> Timestamp {
        let silent_at = self.position.is_some().then(|| self.heard_at.plus_ms(silent_ms + 1));
        let stable_at =
            self.differs_since.filter(|_| self.position.is_some()).map(|(since, _)| since.plus_ms(stable_ms));
        [silent_at, stable_at].into_iter().flatten().fold(self.announce_at, Timestamp::min)
    }

    pub(super) fn is_queue_empty(&self) -> bool {
        self.weight == 0 && self.member_updates.is_empty()
    }

    pub(super) fn take(&mut self, name: &str) -> LinkBatch {
        self.weight = 0;
        let writes = std::mem::take(&mut self.queued);
        LinkBatch { to: name.to_owned(), writes, member_updates: std::mem::take(&mut self.member_updates) }
    }

    pub(super) fn next_number(&mut self, has_writes: bool) -> u64 {
        self.number += u64::from(has_writes);
        self.number
    }

    /// Returns the tree position to include in the next frame. A frame with writes includes it only
    /// if it has changed.
    pub(super) fn position_to_announce(&mut self, position: TreePosition, has_writes: bool) -> Option<TreePosition> {
        let should_announce = !has_writes || self.announced.as_ref() != Some(&position);
        self.announced = Some(position.clone());
        should_announce.then_some(position)
    }
}
