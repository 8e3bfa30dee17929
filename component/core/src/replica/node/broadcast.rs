//! The way of writes to all replicas: directly, through the combiner, or along an overlay.

#[path = "../combiner.rs"]
mod combined;
#[path = "overlay.rs"]
mod overlaid;

use super::Replica;
use super::deadlines::CLOSING_BEAT_MS;
use crate::effect::Route;
use crate::ids::intervals::DotSet;
use crate::time::{Timestamp, Turn};
use crate::wire::chunk::Chunk;
use crate::wire::frame::Body;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// To the inboxes of all replicas.
    Direct,
    /// To the combiner, which joins the writes of many and publishes the result.
    Combined,
    /// To the neighbours in the overlay, which forward them.
    Overlaid,
}

impl Replica {
    /// The present way.
    pub(super) fn way(&self, now: Timestamp) -> Way {
        if self.overlay.is_some() {
            return Way::Overlaid;
        }
        let above = self.config.combine_above as usize;
        let are_many = || self.members.awake_peers(&self.name, now).take(above).count() >= above;
        if !self.share_watch.is_direct(now) && are_many() { Way::Combined } else { Way::Direct }
    }

    pub(super) fn is_direct(&self, now: Timestamp) -> bool {
        self.way(now) == Way::Direct
    }

    /// Announces the lease and the root of this replica.
    pub(super) fn announce(&mut self, body: Body, turn: &Turn<'_>) {
        match self.way(turn.now) {
            Way::Direct => {
                self.send(Route::Everyone, body, None, turn);
            }
            Way::Combined => {
                self.share_watch.shared(DotSet::default(), DotSet::default(), 0, turn.now);
                self.send(Route::Combiner, Body::Share(Chunk::default()), None, turn);
            }
            Way::Overlaid => self.greet_all(turn),
        }
    }

    /// Sends the burst of own writes, if there is one.
    pub(super) fn flush(&mut self, turn: &Turn<'_>) {
        let Some(dots) = self.outbox.burst_dots() else { return };
        let (route, body) = match self.way(turn.now) {
            Way::Direct => {
                self.beat_at = Some(turn.now.plus_ms(CLOSING_BEAT_MS));
                (Route::Everyone, Body::Delta(self.store.extract(&dots)))
            }
            Way::Combined => {
                let chunk = self.store.extract(&dots);
                self.share_watch.shared(dots, chunk.live().collect(), self.outbox.burst_bytes(), turn.now);
                (Route::Combiner, Body::Share(chunk))
            }
            Way::Overlaid => return self.send_along(turn),
        };
        let body = self.encode(body, turn);
        let frame = self.outbox.send_burst(route, body, turn.now);
        self.publish(frame);
    }

    /// The same, and in an overlay also the writes to be forwarded.
    pub(super) fn flush_all(&mut self, turn: &Turn<'_>) {
        if self.overlay.is_some() { self.send_along(turn) } else { self.flush(turn) }
    }
}
