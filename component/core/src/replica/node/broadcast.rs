//! Sends frames. Writes reach all replicas directly, through the combiner, or along an overlay.

use super::Node;
use super::barrier::PROBE_MS;
use super::inbox_check::CheckStep;
use crate::dissemination::share_watch::ShareWatch;
use crate::effect::{Frame as Outgoing, FrameId, Route};
use crate::ids::digest::Digest;
use crate::ids::dot::Era;
use crate::ids::intervals::DotSet;
use crate::time::{Timestamp, Turn};
use crate::wire::chunk::Chunk;
use crate::wire::frame::{Frame, FrameBody};

/// How long after its last frame with writes a replica broadcasts its digest again. A peer that
/// missed that frame detects the loss from the digest.
pub const CLOSING_HEARTBEAT_MS: u64 = 500;
/// The write batching window while the broker is silent. It keeps the unconfirmed frames few.
const OUTAGE_BURST_MS: u32 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BroadcastMode {
    /// Writes are broadcast to the inboxes of all replicas.
    Direct,
    /// Writes are sent to the combiner, which joins those of many replicas and broadcasts the
    /// result.
    Combined,
    /// Writes are sent to the overlay neighbours, which forward them.
    Overlaid,
}

/// The outgoing frames and the timers related to broadcasting.
#[derive(Default)]
pub struct Broadcast {
    /// The frames to return to the host at the end of the current call.
    pub frames: Vec<Outgoing>,
    /// When to send the next heartbeat.
    pub heartbeat_at: Option<Timestamp>,
    pub share_watch: ShareWatch,
    /// The highest sequence number used for frames to earlier neighbours. Numbering continues from
    /// here if neighbours are set again.
    pub link_numbers: u64,
}

impl Node {
    /// Returns how writes are currently disseminated.
    pub fn broadcast_mode(&self, now: Timestamp) -> BroadcastMode {
        if self.overlay.is_some() {
            return BroadcastMode::Overlaid;
        }
        let above = self.config.combine_above as usize;
        let are_many = || self.members.awake_peers(&self.name, now).take(above).count() >= above;
        if self.bucket.is_none() && !self.broadcast.share_watch.is_direct(now) && are_many() {
            BroadcastMode::Combined
        } else {
            BroadcastMode::Direct
        }
    }

    pub fn is_direct(&self, now: Timestamp) -> bool {
        self.broadcast_mode(now) == BroadcastMode::Direct
    }

    /// Announces to the cluster this replica's state digest and the time until which it will run.
    pub fn announce(&mut self, body: FrameBody, turn: &Turn<'_>) {
        match self.broadcast_mode(turn.now) {
            BroadcastMode::Direct if self.bucket.is_some() => {}
            BroadcastMode::Direct => {
                self.send(Route::Everyone, body, None, turn);
            }
            BroadcastMode::Combined => {
                self.broadcast.share_watch.note_share_sent(DotSet::default(), DotSet::default(), 0, turn.now);
                self.send(Route::Combiner, FrameBody::Share(Chunk::default()), None, turn);
            }
            BroadcastMode::Overlaid => self.announce_to_neighbours(turn),
        }
    }

    /// Sends the batch of local writes, if there is one.
    pub fn flush(&mut self, turn: &Turn<'_>) {
        let Some(dots) = self.outbox.batch_dots() else { return };
        if self.bucket.is_some() {
            // No repair would fill a gap, so a frame must not overtake the failed ones.
            for frame in self.outbox.resend(Timestamp(u64::MAX)) {
                self.publish(frame);
            }
        }
        let (route, body) = match self.broadcast_mode(turn.now) {
            BroadcastMode::Direct => {
                self.broadcast.heartbeat_at = Some(turn.now.plus_ms(CLOSING_HEARTBEAT_MS));
                (Route::Everyone, FrameBody::Delta(self.store.extract(&dots)))
            }
            BroadcastMode::Combined => {
                let chunk = self.store.extract(&dots);
                self.broadcast.share_watch.note_share_sent(
                    dots,
                    chunk.live().collect(),
                    self.outbox.batch_bytes(),
                    turn.now,
                );
                (Route::Combiner, FrameBody::Share(chunk))
            }
            BroadcastMode::Overlaid => return self.flush_overlay(turn),
        };
        let body = self.encode(body, turn);
        let frame = match self.keeps_order() {
            true => Some(self.outbox.send_batch(route, body, turn.now)),
            false => self.outbox.send_or_hold_batch(route, body, turn.now),
        };
        frame.into_iter().for_each(|frame| _ = self.publish(frame));
    }

    /// Returns whether frames need not be held. A bucket never stores one without its predecessors.
    fn keeps_order(&self) -> bool {
        self.bucket.is_some()
    }

    /// Returns whether the pending batch waits for a confirm. More writes can join it meanwhile.
    pub fn is_batch_blocked(&self) -> bool {
        !self.keeps_order() && self.outbox.is_batch_blocked()
    }

    /// Publishes the held frames that need not wait any longer, or all of them if `is_forced`.
    pub fn publish_unblocked(&mut self, is_forced: bool) {
        self.outbox.take_unblocked(is_forced).into_iter().for_each(|frame| _ = self.publish(frame));
    }

    /// Sends the batch of local writes and, in an overlay, the writes that are queued for
    /// forwarding.
    pub fn flush_all(&mut self, turn: &Turn<'_>) {
        if self.overlay.is_some() { self.flush_overlay(turn) } else { self.flush(turn) }
    }

    /// Bypasses an unresponsive combiner by broadcasting the latest local deltas and a heartbeat
    /// directly.
    pub fn bypass_combiner(&mut self, turn: &Turn<'_>) {
        let is_live = |dot| self.store.is_live(dot);
        for dots in self.broadcast.share_watch.bypass(self.config.frame_bytes as usize, is_live, turn.now) {
            let chunk = self.store.extract(&dots);
            self.send(Route::Everyone, FrameBody::Delta(chunk), None, turn);
        }
        self.announce(FrameBody::Heartbeat, turn);
    }

    pub fn encode(&self, body: FrameBody, turn: &Turn<'_>) -> Vec<u8> {
        self.envelope(body, turn).encode(&self.config.cluster)
    }

    pub fn envelope(&self, body: FrameBody, turn: &Turn<'_>) -> Frame {
        Frame {
            era: Era::at(turn.now),
            sender: self.record(),
            complete: self.repair.is_complete(),
            root: if self.is_loading() { Digest::STILL_LOADING } else { self.store.root() },
            log: self.log.mark(),
            body,
        }
    }

    /// Sends a frame without retrying it on failure, and returns its id.
    pub fn send(&mut self, route: Route, body: FrameBody, ttl_ms: Option<u32>, turn: &Turn<'_>) -> FrameId {
        let body = self.encode(body, turn);
        self.send_encoded(route, body, ttl_ms)
    }

    /// Sends an already encoded frame without retrying it on failure, and returns its id.
    pub fn send_encoded(&mut self, route: Route, body: Vec<u8>, ttl_ms: Option<u32>) -> FrameId {
        let frame = self.outbox.frame(route, body, ttl_ms);
        self.publish(frame)
    }

    /// Queues a frame from the outbox for the host to publish.
    pub fn publish(&mut self, frame: Outgoing) -> FrameId {
        self.counts.sent.frames += 1;
        self.counts.sent.bytes += frame.body.len() as u64;
        let id = frame.id;
        self.broadcast.frames.push(frame);
        id
    }

    /// Returns whether local writes have failed during an outage so long that peers may have folded
    /// what they remove. Such writes must not spread before the replica has caught up.
    pub fn has_stale_writes(&self, now: Timestamp) -> bool {
        self.outage.is_long(self.fold_timing(), now)
            && self.outbox.has_failed_writes()
            && self.is_folding_supported(now)
            && !self.has_left
            && self.overlay.is_none()
            && self.bucket.is_none()
    }

    /// Resends the frames whose publish failed and whose retry is due at or before `by`.
    pub fn resend_failed(&mut self, by: Timestamp, turn: &mut Turn<'_>) {
        if self.has_stale_writes(turn.now) {
            self.outbox.postpone_resend(turn.now);
            // Its confirm shows that the outage is over.
            self.send_probe(Route::One(self.name.clone()), turn);
            return;
        }
        let again = self.outbox.resend(by);
        if !again.is_empty() && self.overlay.is_none() {
            // The resent frames carry a stale digest, so follow them with a heartbeat.
            self.broadcast.heartbeat_at = Some(turn.now.plus_ms(CLOSING_HEARTBEAT_MS));
        }
        for frame in again {
            self.publish(frame);
        }
    }

    /// Sends a probe with a random number that identifies it. Returns that number.
    pub fn send_probe(&mut self, route: Route, turn: &mut Turn<'_>) -> u64 {
        let number = (turn.chance)();
        self.send(route, FrameBody::Probe(number), Some(PROBE_MS), turn);
        number
    }

    /// Sends a probe if one is due. Its return shows that all earlier frames have been read.
    pub fn send_probe_if_due(&mut self, turn: &mut Turn<'_>) {
        if self.barrier.is_due(turn.now) {
            let number = self.send_probe(Route::One(self.name.clone()), turn);
            self.barrier.note_sent(number, turn.now);
        }
    }

    /// Takes the next step in checking that this replica has missed no frames.
    pub fn check_inbox(&mut self, turn: &mut Turn<'_>) {
        match self.inbox_check.advance(&mut self.barrier, &self.members, &self.name, turn) {
            CheckStep::Wait => {}
            CheckStep::ExpediteRepair => self.repair.expedite(turn.now),
            CheckStep::Probe(number, routes) => {
                for route in routes {
                    self.send(route, FrameBody::Probe(number), Some(PROBE_MS), turn);
                }
            }
        }
    }

    /// Returns when to send the pending batch of local writes.
    pub fn batch_due(&self, now: Timestamp) -> Option<Timestamp> {
        match &self.overlay {
            Some(overlay) => self.outbox.batch_dots().and(overlay.turn_at()),
            None if self.is_batch_blocked() => None,
            None if self.outage.silent_since(now).is_some() => self.outbox.batch_due(OUTAGE_BURST_MS, now),
            None => self.outbox.batch_due(self.config.burst_ms, now),
        }
    }
}
