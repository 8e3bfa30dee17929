//! Decodes incoming frames and dispatches each kind to its handler.

use super::Replica;
use super::node::barrier::PROBE_MS;
use super::node::inbox_check::combiner_probe;
use super::node::members::{DigestFreshness, FrameSender};
use super::repair::{clock_echo, compare};
use crate::effect::Route;
use crate::structures::codec::CodecError;
use crate::time::Turn;
use crate::wire::frame::{Combined, Frame, FrameBody, FrameDecodeError, HEADER_MAX_BYTES, LogGrowth, OverlayDelta};
use crate::wire::writes::EncodedWrites;

impl Replica {
    /// Decodes a frame with [`Frame::open`]. If the frame is invalid, counts it as dropped and
    /// returns `None`. The inbox echoes this replica's own deltas, whose writes are skipped.
    pub(super) fn open<'a>(&mut self, body: &'a [u8], is_from_inbox: bool) -> Option<(Frame, EncodedWrites<'a>)> {
        self.node.counts.received.frames += 1;
        self.node.counts.received.bytes += body.len() as u64;
        let frame = if body.len() > self.node.frame_max_bytes() + HEADER_MAX_BYTES {
            Err(FrameDecodeError::Codec(CodecError::TrailingBytes))
        } else {
            Frame::open_unless(body, &self.node.config.cluster, |sender, root| {
                is_from_inbox && self.node.is_echo(sender, root)
            })
        };
        match frame {
            Ok(opened) => return Some(opened),
            Err(FrameDecodeError::OtherCluster) => self.node.counts.dropped.other_cluster += 1,
            Err(FrameDecodeError::Codec(CodecError::Version(_))) => self.node.counts.dropped.other_version += 1,
            Err(FrameDecodeError::Codec(
                CodecError::Truncated | CodecError::TrailingBytes | CodecError::Malformed(_),
            )) => {
                self.node.counts.dropped.broken += 1;
            }
        }
        None
    }

    /// Dispatches a decoded frame to its handler. `bytes` is the size of the received message.
    pub(super) fn handle_frame(&mut self, frame: Frame, writes: EncodedWrites<'_>, bytes: usize, turn: &mut Turn<'_>) {
        let Frame { era: _, sender, complete, root, log, body } = frame;
        self.node.log.merge(log);
        if complete && log == LogGrowth::default() && sender.name != self.node.name {
            self.node.log.note_peer_without_log(turn.now);
        }
        let from = FrameSender { record: &sender, complete, root, bytes };
        if matches!(body, FrameBody::Share(_) | FrameBody::Combined(_)) {
            self.fresh_reads.note_combining(turn.now);
        }
        match body {
            FrameBody::Heartbeat => self.handle_heartbeat(from, turn),
            FrameBody::Wake => self.handle_wake(from, turn),
            FrameBody::Delta(_) => self.handle_delta(from, writes, turn),
            FrameBody::Lease(_) => self.handle_lease(from, writes, turn),
            FrameBody::Fire(name, id) => self.triggers.handle_fire(&mut self.node, from, &name, id, turn),
            FrameBody::Share(_) => {
                self.combiner.take_share(&mut self.node, self.calls.messages, from, &writes.into_chunk(), turn)
            }
            FrameBody::Combined(combined) => self.handle_combined(from, combined, writes, turn),
            FrameBody::Link(link) => self.handle_link(from, link, turn),
            FrameBody::RepairRequest(request) => self.anti_entropy.handle_request(&mut self.node, from, &request, turn),
            // A response can overtake the confirm that ends a long outage. It may fold away a stale
            // write's value, but lacks the one that the write replaced. The request is repeated.
            FrameBody::RepairResponse(_) | FrameBody::FastRepair(_) if self.node.has_stale_writes(turn.now) => {}
            FrameBody::RepairResponse(reply) => {
                self.anti_entropy.handle_response(&mut self.node, from, &reply, writes, turn)
            }
            FrameBody::FastRepair(response) => {
                self.anti_entropy.handle_fast_path_response(&mut self.node, from, response, turn)
            }
            FrameBody::Members(members) => {
                if self.node.observe_sender(from, DigestFreshness::Transient, turn) {
                    self.node.members.has_list = true;
                    self.node.merge_members(&members, Some(from.name()), turn);
                }
            }
            FrameBody::Probe(number) => self.handle_probe(from, number, turn),
            FrameBody::Handover(handover) if handover.is_obsolete() => {}
            FrameBody::Handover(handover) => self.node.take_handover(handover, turn.now),
            FrameBody::SnapshotDue => self.node.log.begin(Some(self.calls.messages), turn.now),
        }
    }

    fn handle_heartbeat(&mut self, from: FrameSender<'_>, turn: &mut Turn<'_>) {
        self.node.log.grow(from.bytes);
        let freshness = self.freshness_of_broadcast(from, turn);
        if self.node.observe_sender(from, freshness, turn) && freshness == DigestFreshness::Current {
            clock_echo::ask_if_fast(&mut self.node, from.name(), turn);
            compare::with_peer(&mut self.node, from, turn);
        }
    }

    fn freshness_of_broadcast(&self, from: FrameSender<'_>, turn: &Turn<'_>) -> DigestFreshness {
        let is_busy = turn.now < self.node.siblings_busy_until && self.node.members.is_sibling(from.name());
        if is_busy && from.root != self.node.store.root() { DigestFreshness::Stale } else { DigestFreshness::Current }
    }

    fn handle_wake(&mut self, from: FrameSender<'_>, turn: &mut Turn<'_>) {
        self.node.log.grow(from.bytes);
        if self.node.observe_sender(from, DigestFreshness::Stale, turn) {
            self.node.offer_writer(from, turn);
        }
    }

    fn handle_delta(&mut self, from: FrameSender<'_>, writes: EncodedWrites<'_>, turn: &mut Turn<'_>) {
        self.node.log.grow(from.bytes);
        let freshness = self.freshness_of_broadcast(from, turn);
        if self.node.observe_sender(from, freshness, turn) {
            self.node.join_broadcast(writes, turn);
            if freshness == DigestFreshness::Current {
                compare::with_peer(&mut self.node, from, turn);
            }
        } else {
            self.node.join_namesake(writes, turn);
        }
    }

    /// Handles a frame with counter leases. Such a frame can overtake the sender's other writes, so
    /// its digest would not match and is not compared.
    fn handle_lease(&mut self, from: FrameSender<'_>, writes: EncodedWrites<'_>, turn: &mut Turn<'_>) {
        self.node.log.grow(from.bytes);
        if self.node.observe_sender(from, DigestFreshness::Stale, turn) {
            self.node.join_broadcast(writes, turn);
        } else {
            self.node.join_namesake(writes, turn);
        }
    }

    fn handle_probe(&mut self, from: FrameSender<'_>, number: u64, turn: &mut Turn<'_>) {
        if self.fresh_reads.take_response(number, turn.now) {
            return;
        }
        // The probes of an inbox have random numbers, and may be from an earlier incarnation.
        let is_from_peer = from.name() != self.node.name;
        if self.fresh_reads.has_sent(number) || (is_from_peer && number == combiner_probe(number)) {
            self.combiner.take_probe(&mut self.node, self.calls.messages, from.name(), number, turn);
        } else if !self.node.is_own(from) {
            self.handle_peer_probe(from, number, turn);
        } else if self.node.barrier.receive(number, turn.now) {
            self.node.inbox_check.reset_count();
        } else {
            self.folding.take_probe(&mut self.node, number, turn);
        }
    }

    /// Handles a peer's digest request, sent to check for missed frames, or the peer's response to
    /// such a request from this replica.
    fn handle_peer_probe(&mut self, from: FrameSender<'_>, number: u64, turn: &mut Turn<'_>) {
        if from.complete && self.node.inbox_check.take_response(from.name(), number, turn.now) {
            self.node.observe_sender(from, DigestFreshness::Current, turn);
            compare::with_peer(&mut self.node, from, turn);
        } else if self.node.observe_sender(from, DigestFreshness::Stale, turn)
            && from.name() != self.node.name
            && let Some(number) = self.node.inbox_check.response_to(number)
        {
            self.node.send(Route::One(from.name().to_owned()), FrameBody::Probe(number), Some(PROBE_MS), turn);
        }
    }

    fn handle_combined(
        &mut self,
        from: FrameSender<'_>,
        Combined { members, packed, chunk: _ }: Combined,
        writes: EncodedWrites<'_>,
        turn: &mut Turn<'_>,
    ) {
        self.node.log.grow(from.bytes);
        self.node.broadcast.share_watch.note_combined_frame(from.root == self.node.store.root(), turn.now);
        if self.node.observe_sender(from, DigestFreshness::Current, turn) {
            self.node.merge_members(&members, None, turn);
            self.node.join_broadcast(writes, turn);
            self.anti_entropy.join_packed(&mut self.node, packed);
            compare::with_combiner(&mut self.node, from, turn);
        } else if !self.node.is_echo(from.record, from.root) {
            self.node.join_namesake(writes, turn);
            self.anti_entropy.join_packed(&mut self.node, packed);
        }
    }

    fn handle_link(&mut self, sender: FrameSender<'_>, link: OverlayDelta, turn: &mut Turn<'_>) {
        if self.node.is_own(sender) {
            return;
        }
        let (from, FrameSender { record, complete, root, .. }) = (sender.name(), sender);
        if from == self.node.name {
            // The frame is from this replica itself. It had no neighbour to relay these writes to,
            // so it stored them in its own inbox, and may have restarted since.
            if let Some(chunk) = self.node.resolve(link.chunk) {
                self.node.make_room(&chunk, turn);
                self.node.join_delta(&chunk, None, turn);
            }
            return;
        }
        if self.node.members.observe(record, turn.now) {
            self.node.forward_member(from, Some(from), turn);
        }
        self.node.repair.note_peer_alive(from, turn.now);
        let is_overlaid = self.node.overlay.is_some();
        self.node.members.record_frame(from, complete, (!is_overlaid).then_some(root), turn.now);
        let mut may_lack = match &mut self.node.overlay {
            Some(overlay) => overlay.handle_frame(record, complete, root, &link, turn.now),
            None => false,
        };
        if !link.chunk.is_empty() {
            match self.node.resolve(link.chunk) {
                Some(chunk) => {
                    self.node.make_room(&chunk, turn);
                    self.node.join_delta(&chunk, Some(from), turn);
                    if let Some(overlay) = &mut self.node.overlay {
                        overlay.knows(from, chunk.parts.iter().map(|part| part.writer));
                    }
                }
                None => may_lack = true,
            }
        }
        compare::with_peer(&mut self.node, sender, turn);
        if may_lack && is_overlaid {
            self.node.suspect_neighbour(from, turn);
        }
    }
}
