//! The combiner role: joins the deltas (*shares*) of many replicas and broadcasts them as one
//! frame.

use super::node::Node;
use super::node::broadcast::CLOSING_BEAT_MS;
use super::node::members::Sender;
use crate::spread::combining::{Gathering, Share};
use crate::time::{Timestamp, Turn};
use crate::wire::chunk::Chunk;
use crate::wire::frame::Body;

#[derive(Default)]
pub struct Combiner {
    gathering: Gathering,
}

impl Combiner {
    /// Returns when to publish the shares collected so far.
    pub fn due(&self) -> Option<Timestamp> {
        self.gathering.due()
    }

    /// Returns the number of the oldest collected message, which must stay unacknowledged until its
    /// share is published.
    pub fn first_message(&self) -> Option<u64> {
        self.gathering.first_message()
    }

    /// Adds a share to the next combined frame and joins it locally. The share may be this
    /// replica's own.
    pub fn take_share(&mut self, node: &mut Node, message: u64, from: Sender<'_>, chunk: &Chunk, turn: &mut Turn<'_>) {
        let Sender { record: sender, complete, root: _, bytes } = from;
        let known = (!node.log.is_kept()).then_some(&node.store);
        if self.gathering.is_full_for(bytes, node.config.frame_bytes as usize, known)
            || self.gathering.contradicts(chunk)
        {
            self.send_gathered(node, turn);
        }
        let was_complete = node.members.get(&sender.name).map(|member| member.complete);
        let is_news = node.members.observe(sender, turn.now);
        if is_news || was_complete != Some(complete) || sender.name == node.name {
            self.gathering.tell(sender.clone(), complete);
        }
        if sender.name != node.name {
            // Ignore the digest in a share, which is stale. The sender compares its digest with the
            // next combined frame instead.
            node.members.heard(&sender.name, complete, None, turn.now);
            node.repair.hear(&sender.name, turn.now);
        }
        // Publish even the writes that are already known here. Other replicas may lack them, and
        // their clients have been acknowledged.
        let share = Share { chunk, bytes, message };
        self.gathering.add(share, &node.store, node.config.combine_ms, turn.now);
        node.join(chunk, None, turn);
        if sender.name != node.name {
            node.writer.former_totals.hear(chunk, &node.store);
        }
        node.counts.shares += 1;
        if node.repair.is_partial() && from.root == node.store.root() {
            // A combiner normally compares no digests, so only this match can show that an
            // abandoned repair left nothing missing.
            node.repair.agree(from.name(), from.complete, turn.now);
        }
    }

    /// Broadcasts the join of the collected shares.
    ///
    /// Local writes go through the combiner queue like any others, so they are confirmed just as
    /// quickly. The frame's digest may therefore cover local writes that are still in that queue.
    pub fn send_gathered(&mut self, node: &mut Node, turn: &Turn<'_>) {
        let known = (!node.log.is_kept()).then_some(&node.store);
        let Some((combined, first_message)) = self.gathering.take(known) else { return };
        let has_writes = combined.has_writes();
        let body = node.encode(Body::Combined(combined), turn);
        let frame = node.outbox.send_gathered(body, first_message);
        node.publish(frame);
        node.counts.combined += 1;
        if has_writes {
            node.broadcast.beat_at = Some(turn.now.plus_ms(CLOSING_BEAT_MS));
        }
    }
}
