//! Frames out.

use super::Replica;
use super::deadlines::{CLOSING_BEAT_MS, Deadline};
use crate::config::FRAME_SLACK_BYTES;
use crate::effect::{Frame as Outgoing, FrameId, Route};
use crate::ids::digest::Digest;
use crate::ids::dot::Era;
use crate::time::{Timestamp, Turn};
use crate::wire::frame::{Body, Frame};

impl Replica {
    pub(super) fn encode(&self, body: Body, turn: &Turn<'_>) -> Vec<u8> {
        self.envelope(body, turn).encode(&self.config.cluster)
    }

    pub(super) fn envelope(&self, body: Body, turn: &Turn<'_>) -> Frame {
        Frame {
            era: Era::at(turn.now),
            sender: self.record(),
            complete: self.repair.is_complete(),
            root: if self.is_loading() { Digest::STILL_LOADING } else { self.store.root() },
            log: self.log.mark(),
            body,
        }
    }

    /// Sends a frame that may get lost. Gives its id.
    pub(super) fn send(&mut self, route: Route, body: Body, ttl_ms: Option<u32>, turn: &Turn<'_>) -> FrameId {
        let body = self.encode(body, turn);
        self.send_encoded(route, body, ttl_ms)
    }

    /// The same for an encoded frame.
    pub(super) fn send_encoded(&mut self, route: Route, body: Vec<u8>, ttl_ms: Option<u32>) -> FrameId {
        let frame = self.outbox.frame(route, body, ttl_ms);
        self.publish(frame)
    }

    /// Has the host publish a frame of the outbox.
    pub(super) fn publish(&mut self, frame: Outgoing) -> FrameId {
        self.counts.sent.frames += 1;
        self.counts.sent.bytes += frame.body.len() as u64;
        let id = frame.id;
        self.frames.push(frame);
        id
    }

    /// Sends failed frames again that are due by this time.
    pub(super) fn send_again(&mut self, by: Timestamp, turn: &Turn<'_>) {
        let again = self.outbox.resend(by);
        if !again.is_empty() && self.overlay.is_none() {
            // Their root is outdated.
            self.beat_at = Some(turn.now.plus_ms(CLOSING_BEAT_MS));
        }
        for frame in again {
            self.publish(frame);
        }
    }

    /// Checks a log that is in doubt, and requests a snapshot from the combiner if one is due. As combiner, writes the next pieces of one.
    pub(super) fn tend_log(&mut self, turn: &mut Turn<'_>) {
        if self.is_due(Deadline::LogCheck, turn.now) {
            self.log_check.begin_replay(&self.store);
        }
        if self.log.asks(turn) {
            self.send(Route::Combiner, Body::SnapshotDue, None, turn);
        }
        if self.is_due(Deadline::Snapshot, turn.now) {
            // As before a response: no own write may arrive by other ways before its frame.
            self.flush(turn);
        }
        let fill_bytes = self.config.frame_bytes as usize;
        while let Some(piece) = self.log.next_piece(&self.store, fill_bytes, turn.now) {
            let body = self.encode(Body::Delta(piece.chunk), turn);
            let bytes = body.len();
            let frame = self.send_encoded(Route::Log, body, None);
            self.log.sent(frame, bytes, piece.covers);
        }
    }

    /// The most bytes of a frame without its header.
    pub(super) fn frame_max_bytes(&self) -> usize {
        (self.config.frame_bytes + FRAME_SLACK_BYTES) as usize
    }
}
