//! Frames in: one handler for each kind.

use super::Replica;
use super::spreading::Way;
use crate::ids::digest::Digest;
use crate::structures::codec::CodecError;
use crate::time::Turn;
use crate::wire::frame::{Body, Frame, HEADER_MAX_BYTES, Refused};
use crate::wire::record::Record;
use crate::wire::writes::Writes;

/// The sender of a frame, by its header.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender<'a> {
    pub record: &'a Record,
    pub complete: bool,
    pub root: Digest,
    pub bytes: usize,
}

impl<'a> Sender<'a> {
    pub fn name(self) -> &'a str {
        &self.record.name
    }
}

/// Whether the root in a frame can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Root {
    /// It is from before a freeze, or of no use for another reason.
    Old,
    /// It is from the midst of a repair. With a combiner the sender would send no later one soon.
    Passing,
    Current,
}

impl Replica {
    /// Decodes a frame with [`Frame::open`]. Others are counted.
    pub(super) fn open<'a>(&mut self, body: &'a [u8]) -> Option<(Frame, Writes<'a>)> {
        self.counts.received.frames += 1;
        self.counts.received.bytes += body.len() as u64;
        let frame = if body.len() > self.frame_max_bytes() + HEADER_MAX_BYTES {
            Err(Refused::Codec(CodecError::Long))
        } else {
            Frame::open(body, &self.config.cluster)
        };
        match frame {
            Ok(opened) => return Some(opened),
            Err(Refused::OtherCluster) => self.counts.dropped.other_cluster += 1,
            Err(Refused::Codec(CodecError::Version(_))) => self.counts.dropped.other_version += 1,
            Err(Refused::Codec(CodecError::Short | CodecError::Long | CodecError::Broken(_))) => {
                self.counts.dropped.broken += 1;
            }
        }
        None
    }

    /// Handles a frame of so many bytes, with its writes.
    pub(super) fn take_in(&mut self, frame: Frame, writes: Writes<'_>, bytes: usize, turn: &mut Turn<'_>) {
        let Frame { era: _, sender, complete, root, log, body } = frame;
        self.log.merge(log);
        let from = Sender { record: &sender, complete, root, bytes };
        match body {
            Body::Beat => self.take_beat(from, turn),
            Body::Wake => self.take_wake(from, turn),
            Body::Delta(_) => self.take_delta(from, writes, turn),
            Body::Lease(_) => self.take_lease(from, writes, turn),
            Body::Fire(name, id) => self.take_fire(from, &name, id, turn),
            Body::Share(_) => self.take_share(from, &writes.into_chunk(), turn),
            Body::Combined(combined) => self.take_combined(from, combined, writes, turn),
            Body::Link(link) => self.take_link(from, link, turn),
            Body::Ask(ask) => self.take_ask(from, &ask, turn),
            Body::Answer(answer) => self.take_answer(from, &answer, writes, turn),
            Body::Near(near) => self.take_near(from, near, turn),
            Body::Members(members) => {
                if self.hear(from, Root::Passing, turn) {
                    self.members.has_list = true;
                    self.take_members(&members, Some(from.name()), turn);
                }
            }
            Body::Probe(number) => self.take_probe(from, number, turn),
            Body::Handover(handover) => self.take_handover(handover, turn.now),
            Body::SnapshotDue => self.log.begin(self.messages, turn.now),
        }
    }

    fn take_beat(&mut self, from: Sender<'_>, turn: &mut Turn<'_>) {
        self.log.grow(from.bytes);
        if self.hear(from, Root::Current, turn) {
            self.compare(from, turn);
        }
    }

    fn take_wake(&mut self, from: Sender<'_>, turn: &mut Turn<'_>) {
        self.log.grow(from.bytes);
        if self.hear(from, Root::Old, turn) {
            self.offer_writer(from, turn);
        }
    }

    fn take_delta(&mut self, from: Sender<'_>, writes: Writes<'_>, turn: &mut Turn<'_>) {
        self.log.grow(from.bytes);
        if self.hear(from, Root::Current, turn) {
            self.take_writes(writes, turn);
            self.compare(from, turn);
        }
    }

    /// Its root is not compared: where other writes go through the combiner, it differs from those of all receivers.
    fn take_lease(&mut self, from: Sender<'_>, writes: Writes<'_>, turn: &mut Turn<'_>) {
        self.log.grow(from.bytes);
        if self.hear(from, Root::Old, turn) {
            self.take_writes(writes, turn);
        }
    }

    /// Whether this replica sent the frame, as it receives its own frames to everyone too.
    pub(super) fn is_own(&mut self, from: Sender<'_>) -> bool {
        let is_own = from.name() == self.name && from.record.incarnation == self.incarnation;
        self.counts.dropped.own += u64::from(is_own);
        is_own
    }

    /// Notes the record and the root of the sender. Gives false if that is this replica.
    pub(super) fn hear(&mut self, from: Sender<'_>, root: Root, turn: &mut Turn<'_>) -> bool {
        if self.is_own(from) {
            return false;
        }
        self.inbox_check.count(from.bytes);
        let name = from.name();
        if name == self.name {
            // Sent by an earlier incarnation.
            return true;
        }
        if self.members.observe(from.record, turn.now) {
            self.pass_on_member(name, None, turn);
        }
        let is_loading = from.root == Digest::STILL_LOADING;
        if self.asleep.is_none() {
            // A replica that still has its state from before a long freeze does not wait for others in the same situation.
            self.repair.hear_loading(name, is_loading, turn.now);
        }
        let is_comparable = match root {
            Root::Old => false,
            Root::Passing => self.way(turn.now) != Way::Combined,
            Root::Current => true,
        };
        // In an overlay roots are compared separately, once there are no writes.
        let is_comparable = is_comparable && self.overlay.is_none() && !is_loading;
        self.members.heard(name, from.complete, is_comparable.then_some(from.root), turn.now);
        self.repair.hear(name, turn.now);
        true
    }
}
