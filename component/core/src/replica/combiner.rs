//! Writes through the combiner, on both sides.

use crate::effect::Route;
use crate::replica::Replica;
use crate::replica::deadlines::CLOSING_BEAT_MS;
use crate::replica::incoming::{Root, Sender};
use crate::spread::combining::Share;
use crate::time::Turn;
use crate::wire::chunk::Chunk;
use crate::wire::frame::{Body, Combined};
use crate::wire::writes::Writes;

impl Replica {
    /// As combiner, adds a share, which may be one of this replica itself.
    pub(in crate::replica) fn take_share(&mut self, from: Sender<'_>, chunk: &Chunk, turn: &mut Turn<'_>) {
        let Sender { record: sender, complete, root: _, bytes } = from;
        let known = (!self.log.is_kept()).then_some(&self.store);
        if self.gathering.is_full_for(bytes, self.config.frame_bytes as usize, known)
            || self.gathering.contradicts(chunk)
        {
            self.send_gathered(turn);
        }
        let was_complete = self.members.get(&sender.name).map(|member| member.complete);
        let is_news = self.members.observe(sender, turn.now);
        if is_news || was_complete != Some(complete) || sender.name == self.name {
            self.gathering.tell(sender.clone(), complete);
        }
        if sender.name != self.name {
            // The root of a share is outdated. The sender compares the next combined frame with its own.
            self.members.heard(&sender.name, complete, None, turn.now);
            self.repair.hear(&sender.name, turn.now);
        }
        // Writes that are known here are published too: other replicas may lack them, and their client was told that they are safe.
        let share = Share { chunk, bytes, message: self.messages };
        self.gathering.add(share, &self.store, self.config.combine_ms, turn.now);
        self.join(chunk, None, turn);
        if sender.name != self.name {
            self.former_totals.hear(chunk, &self.store);
        }
        self.counts.shares += 1;
        if self.repair.is_partial() && from.root == self.store.root() {
            // A combiner compares no roots, so nothing else would show that a repair which it gave up has left nothing out.
            self.repair.agree(from.name(), from.complete, turn.now);
        }
    }

    pub(in crate::replica) fn take_combined(
        &mut self,
        from: Sender<'_>,
        Combined { members, tally, chunk: _ }: Combined,
        writes: Writes<'_>,
        turn: &mut Turn<'_>,
    ) {
        self.log.grow(from.bytes);
        self.share_watch.heard(from.root == self.store.root(), turn.now);
        if self.hear(from, Root::Current, turn) {
            self.take_members(&members, None, turn);
            self.take_writes(writes, turn);
            self.join_tally(tally);
            self.compare_with_combiner(from, turn);
        }
    }

    /// As combiner, publishes the shares of the interval. Own writes are shares like others: so they are confirmed as
    /// soon, and the root in the frame may be ahead of its content by own writes that are still in the queue.
    pub(in crate::replica) fn send_gathered(&mut self, turn: &Turn<'_>) {
        let known = (!self.log.is_kept()).then_some(&self.store);
        let Some((combined, first_message)) = self.gathering.take(known) else { return };
        let has_writes = combined.has_writes();
        let body = self.encode(Body::Combined(combined), turn);
        let frame = self.outbox.send_gathered(body, first_message);
        self.publish(frame);
        self.counts.combined += 1;
        if has_writes {
            self.beat_at = Some(turn.now.plus_ms(CLOSING_BEAT_MS));
        }
    }

    /// The combiner hangs: publishes the latest shares, and the lease of this replica.
    pub(in crate::replica) fn go_around_combiner(&mut self, turn: &Turn<'_>) {
        let is_live = |dot| self.store.is_live(dot);
        for dots in self.share_watch.go_around(self.config.frame_bytes as usize, is_live, turn.now) {
            let chunk = self.store.extract(&dots);
            self.send(Route::Everyone, Body::Delta(chunk), None, turn);
        }
        self.announce(Body::Beat, turn);
    }
}
