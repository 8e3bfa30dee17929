//! Decodes incoming frames and dispatches each kind to its handler.

use super::Replica;
use super::node::barrier::PROBE_MS;
use super::node::members::{Root, Sender};
use super::repair::compare;
use crate::effect::Route;
use crate::structures::codec::CodecError;
use crate::time::Turn;
use crate::wire::frame::{Body, Combined, Frame, HEADER_MAX_BYTES, OverlayDelta, Refused};
use crate::wire::writes::Writes;

impl Replica {
    /// Decodes a frame with [`Frame::open`]. If the frame is invalid, counts it as dropped and
    /// returns `None`.
    pub(super) fn open<'a>(&mut self, body: &'a [u8]) -> Option<(Frame, Writes<'a>)> {
        self.node.counts.received.frames += 1;
        self.node.counts.received.bytes += body.len() as u64;
        let frame = if body.len() > self.node.frame_max_bytes() + HEADER_MAX_BYTES {
            Err(Refused::Codec(CodecError::Long))
        } else {
            Frame::open(body, &self.node.config.cluster)
        };
        match frame {
            Ok(opened) => return Some(opened),
            Err(Refused::OtherCluster) => self.node.counts.dropped.other_cluster += 1,
            Err(Refused::Codec(CodecError::Version(_))) => self.node.counts.dropped.other_version += 1,
            Err(Refused::Codec(CodecError::Short | CodecError::Long | CodecError::Broken(_))) => {
                self.node.counts.dropped.broken += 1;
            }
        }
        None
    }

    /// Dispatches a decoded frame to its handler. `bytes` is the size of the received message.
    pub(super) fn take_in(&mut self, frame: Frame, writes: Writes<'_>, bytes: usize, turn: &mut Turn<'_>) {
        let Frame { era: _, sender, complete, root, log, body } = frame;
        self.node.log.merge(log);
        let from = Sender { record: &sender, complete, root, bytes };
        match body {
            Body::Beat => self.take_beat(from, turn),
            Body::Wake => self.take_wake(from, turn),
            Body::Delta(_) => self.take_delta(from, writes, turn),
            Body::Lease(_) => self.take_lease(from, writes, turn),
            Body::Fire(name, id) => self.triggers.take_fire(&mut self.node, from, &name, id, turn),
            Body::Share(_) => {
                self.combiner.take_share(&mut self.node, self.calls.messages, from, &writes.into_chunk(), turn)
            }
            Body::Combined(combined) => self.take_combined(from, combined, writes, turn),
            Body::Link(link) => self.take_link(from, link, turn),
            Body::Ask(ask) => self.anti_entropy.take_ask(&mut self.node, from, &ask, turn),
            Body::Answer(answer) => self.anti_entropy.take_answer(&mut self.node, from, &answer, writes, turn),
            Body::Near(near) => self.anti_entropy.take_near(&mut self.node, from, near, turn),
            Body::Members(members) => {
                if self.node.hear(from, Root::Passing, turn) {
                    self.node.members.has_list = true;
                    self.node.take_members(&members, Some(from.name()), turn);
                }
            }
            Body::Probe(number) => self.take_probe(from, number, turn),
            Body::Handover(handover) => self.node.take_handover(handover, turn.now),
            Body::SnapshotDue => self.node.log.begin(self.calls.messages, turn.now),
        }
    }

    fn take_beat(&mut self, from: Sender<'_>, turn: &mut Turn<'_>) {
        self.node.log.grow(from.bytes);
        if self.node.hear(from, Root::Current, turn) {
            compare::with_peer(&mut self.node, from, turn);
        }
    }

    fn take_wake(&mut self, from: Sender<'_>, turn: &mut Turn<'_>) {
        self.node.log.grow(from.bytes);
        if self.node.hear(from, Root::Old, turn) {
            self.node.offer_writer(from, turn);
        }
    }

    fn take_delta(&mut self, from: Sender<'_>, writes: Writes<'_>, turn: &mut Turn<'_>) {
        self.node.log.grow(from.bytes);
        if self.node.hear(from, Root::Current, turn) {
            self.node.take_writes(writes, turn);
            compare::with_peer(&mut self.node, from, turn);
        }
    }

    /// Handles a frame with counter leases. Its digest is not compared, because it differs from
    /// every receiver's when other writes go through the combiner.
    fn take_lease(&mut self, from: Sender<'_>, writes: Writes<'_>, turn: &mut Turn<'_>) {
        self.node.log.grow(from.bytes);
        if self.node.hear(from, Root::Old, turn) {
            self.node.take_writes(writes, turn);
        }
    }

    fn take_probe(&mut self, from: Sender<'_>, number: u64, turn: &mut Turn<'_>) {
        if !self.node.is_own(from) {
            self.take_peers_probe(from, number, turn);
        } else if self.node.barrier.receive(number, turn.now) {
            self.node.inbox_check.reset_count();
        } else {
            self.folding.take_probe(&mut self.node, number, turn);
        }
    }

    /// Handles a peer's inbox check, or its response to ours.
    fn take_peers_probe(&mut self, from: Sender<'_>, number: u64, turn: &mut Turn<'_>) {
        if from.complete && self.node.inbox_check.take_response(from.name(), number, turn.now) {
            self.node.hear(from, Root::Current, turn);
            compare::with_peer(&mut self.node, from, turn);
        } else if self.node.hear(from, Root::Old, turn)
            && from.name() != self.node.name
            && let Some(number) = self.node.inbox_check.response_to(number)
        {
            self.node.send(Route::One(from.name().to_owned()), Body::Probe(number), Some(PROBE_MS), turn);
        }
    }

    fn take_combined(
        &mut self,
        from: Sender<'_>,
        Combined { members, tally, chunk: _ }: Combined,
        writes: Writes<'_>,
        turn: &mut Turn<'_>,
    ) {
        self.node.log.grow(from.bytes);
        self.node.broadcast.share_watch.heard(from.root == self.node.store.root(), turn.now);
        if self.node.hear(from, Root::Current, turn) {
            self.node.take_members(&members, None, turn);
            self.node.take_writes(writes, turn);
            self.anti_entropy.join_tally(&mut self.node, tally);
            compare::with_combiner(&mut self.node, from, turn);
        }
    }

    fn take_link(&mut self, sender: Sender<'_>, link: OverlayDelta, turn: &mut Turn<'_>) {
        if self.node.is_own(sender) {
            return;
        }
        let (from, Sender { record, complete, root, .. }) = (sender.name(), sender);
        if from == self.node.name {
            // An earlier incarnation without neighbours sent this frame to its own inbox.
            if let Some(chunk) = self.node.resolve(link.chunk) {
                self.node.make_room(&chunk, turn);
                self.node.join(&chunk, None, turn);
            }
            return;
        }
        if self.node.members.observe(record, turn.now) {
            self.node.pass_on_member(from, Some(from), turn);
        }
        self.node.repair.hear(from, turn.now);
        let is_overlaid = self.node.overlay.is_some();
        self.node.members.heard(from, complete, (!is_overlaid).then_some(root), turn.now);
        let mut may_lack = match &mut self.node.overlay {
            Some(overlay) => overlay.hear(record, complete, root, &link, turn.now),
            None => false,
        };
        if !link.chunk.is_empty() {
            match self.node.resolve(link.chunk) {
                Some(chunk) => {
                    self.node.make_room(&chunk, turn);
                    self.node.join(&chunk, Some(from), turn);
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
