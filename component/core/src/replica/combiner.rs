//! The combiner's side of combining: joins the shares of many replicas and publishes one frame.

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
    /// When to publish the shares received so far.
    pub fn due(&self) -> Option<Timestamp> {
        self.gathering.due()
    }

    /// The number of the oldest message that must stay unacknowledged until then.
    pub fn first_message(&self) -> Option<u64> {
        self.gathering.first_message()
    }

    /// As combiner, adds a share, which may be one of this replica itself.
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
            // The root of a share is outdated. The sender compares the next combined frame with its own.
            node.members.heard(&sender.name, complete, None, turn.now);
            node.repair.hear(&sender.name, turn.now);
        }
        // Writes that are known here are published too: other replicas may lack them, and their client was told that they are safe.
        let share = Share { chunk, bytes, message };
        self.gathering.add(share, &node.store, node.config.combine_ms, turn.now);
        node.join(chunk, None, turn);
        if sender.name != node.name {
            node.writer.former_totals.hear(chunk, &node.store);
        }
        node.counts.shares += 1;
        if node.repair.is_partial() && from.root == node.store.root() {
            // A combiner compares no roots, so nothing else would show that a repair which it gave up has left nothing out.
            node.repair.agree(from.name(), from.complete, turn.now);
        }
    }

    /// As combiner, publishes the shares of the interval. Own writes are shares like others: so they are confirmed as
    /// soon, and the root in the frame may be ahead of its content by own writes that are still in the queue.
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
