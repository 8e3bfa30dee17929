//! The combiner role: joins the shares of many replicas and broadcasts them as one frame.

use std::collections::BTreeMap;

use super::node::Node;
use super::node::barrier::PROBE_MS;
use super::node::broadcast::CLOSING_HEARTBEAT_MS;
use super::node::inbox_check::combiner_response;
use super::node::members::FrameSender;
use crate::dissemination::combining::{ReceivedShare, ShareBatch};
use crate::effect::Route;
use crate::time::{Timestamp, Turn};
use crate::wire::chunk::Chunk;
use crate::wire::frame::FrameBody;

/// How long a probe may wait for the end of the interval.
const PROBE_WAIT_MS: u64 = 250;
const PROBES_MAX: usize = 4_096;

#[derive(Default)]
pub struct Combiner {
    batch: ShareBatch,
    /// The sender and number of each probe that waits for a broadcast, by broker message.
    probes: BTreeMap<u64, (String, u64)>,
}

impl Combiner {
    /// Returns when to broadcast the join of the deltas collected so far.
    pub fn due(&self) -> Option<Timestamp> {
        self.batch.due()
    }

    /// Returns the number of the oldest broker message whose delta is waiting to be broadcast. That
    /// message must not be acknowledged before the broadcast.
    pub fn first_message(&self) -> Option<u64> {
        self.batch.first_message()
    }

    /// Queues the probe of a fresh read behind the shares that arrived before it.
    pub fn take_probe(&mut self, node: &mut Node, message: u64, from: &str, number: u64, turn: &Turn<'_>) {
        if self.due().is_some_and(|at| at.since_ms(turn.now) > PROBE_WAIT_MS) {
            self.send_combined(node, turn);
        }
        if self.probes.len() < PROBES_MAX {
            self.probes.insert(message, (from.to_owned(), number));
        }
    }

    /// Responds to the probes whose earlier shares are now in every inbox.
    pub fn respond_to_probes(&mut self, node: &mut Node, turn: &Turn<'_>) {
        while let Some(probe) = self.probes.first_entry() {
            if [self.batch.first_message(), node.outbox.first_message()].iter().flatten().any(|it| it < probe.key()) {
                return;
            }
            let (sender, number) = probe.remove();
            node.send(Route::One(sender), FrameBody::Probe(combiner_response(number)), Some(PROBE_MS), turn);
        }
    }

    /// Adds a replica's share to the next merged broadcast and joins it into the local store. The
    /// sender may be this replica.
    pub fn take_share(
        &mut self,
        node: &mut Node,
        message: u64,
        from: FrameSender<'_>,
        chunk: &Chunk,
        turn: &mut Turn<'_>,
    ) {
        let FrameSender { record: sender, complete, root: _, bytes } = from;
        let known = (!node.log.is_kept()).then_some(&node.store);
        if self.batch.is_full_for(bytes, node.config.frame_bytes as usize, known) || self.batch.contradicts(chunk) {
            self.send_combined(node, turn);
        }
        let was_complete = node.members.get(&sender.name).map(|member| member.complete);
        let is_newer = node.members.observe(sender, turn.now);
        if is_newer || was_complete != Some(complete) || sender.name == node.name {
            self.batch.add_member(sender.clone(), complete);
        }
        if sender.name != node.name {
            // Do not record the sender's digest, which is already stale. The sender detects
            // divergence by comparing its state with the next merged broadcast.
            node.members.record_frame(&sender.name, complete, None, turn.now);
            node.repair.note_peer_alive(&sender.name, turn.now);
        }
        // Broadcast even the writes that this replica already has. They have been acknowledged to
        // their clients, and other replicas may still lack them.
        let share = ReceivedShare { chunk, bytes, message };
        self.batch.add(share, &node.store, node.config.combine_ms, turn.now);
        node.join_delta(chunk, None, turn);
        node.counts.shares += 1;
        if node.repair.is_partial() && from.root == node.store.root() {
            // A repair was left unfinished, but the sender's digest equals ours, so nothing is
            // missing. Record that here, because the combiner compares digests nowhere else.
            node.repair.agree(from.name(), from.complete, turn.now);
        }
    }

    /// Broadcasts the join of the collected deltas as one frame.
    ///
    /// This replica's own writes reach it through the same broker queue as those of its peers, so
    /// that the broker confirms them just as quickly. The frame's digest may therefore cover local
    /// writes that are still queued and not in the frame.
    pub fn send_combined(&mut self, node: &mut Node, turn: &Turn<'_>) {
        let known = (!node.log.is_kept()).then_some(&node.store);
        let Some((combined, first_message)) = self.batch.take(known) else { return };
        let has_writes = combined.has_writes();
        let body = node.encode(FrameBody::Combined(combined), turn);
        let frame = node.outbox.send_combined(body, first_message);
        node.publish(frame);
        node.counts.combined += 1;
        if has_writes {
            node.broadcast.heartbeat_at = Some(turn.now.plus_ms(CLOSING_HEARTBEAT_MS));
        }
    }
}
