//! Sends and forwards writes along the overlay's spanning tree. Connects the algorithm in
//! `dissemination::overlay` to the store and the outbox.

use super::Node;
use crate::dissemination::overlay;
use crate::dissemination::overlay::{LinkBatch, OverlayState};
use crate::effect::Route;
use crate::member::MemberPresence;
use crate::store::{DotRange, Store};
use crate::time::Turn;
use crate::wire::chunk::Chunk;
use crate::wire::compact::{CompactDelta, WriterPrefix};
use crate::wire::frame::{FrameBody, OverlayDelta};

/// The broker TTL of a message with this replica's position in the spanning tree. Such messages are
/// repeated, so losing one is harmless.
const ANNOUNCEMENT_TTL_MS: u32 = 60_000;

impl Node {
    /// Updates this replica's position in the spanning tree, and sends the frames that are due.
    pub fn tick_overlay(&mut self, turn: &mut Turn<'_>) {
        let Self { overlay: Some(overlay), members, recent_roots, .. } = self else { return };
        let now = turn.now;
        let is_awake =
            |name: &str| members.get(name).is_none_or(|member| members.presence(member, now) == MemberPresence::Awake);
        let grafted = overlay.update_tree(now, is_awake);
        let differing = overlay.differing(self.store.root(), |root| recent_roots.has(root), now);
        let is_turn = overlay.turn_at().is_some_and(|at| at <= now);
        for name in grafted {
            overlay.queue_all_members(&name, now);
        }
        differing.into_iter().for_each(|name| self.suspect_neighbour(&name, turn));
        if is_turn {
            self.flush_overlay(turn);
        }
        self.send_announcements(turn);
    }

    /// Sends local and forwarded writes on the links of the spanning tree.
    pub fn flush_overlay(&mut self, turn: &Turn<'_>) {
        let Some(overlay) = &mut self.overlay else { return };
        let batch = self.outbox.batch_dots().map(|dots| self.store.extract(&dots));
        if let Some(chunk) = &batch {
            overlay.queue_writes(chunk, None, turn.now);
        }
        let batches = overlay.take();
        let mut is_carried = batch.is_none();
        for LinkBatch { to, writes, member_updates } in batches {
            is_carried |= self.send_writes(&to, &writes, !is_carried, turn);
            self.send_members(&to, &member_updates, turn);
        }
        if let Some(chunk) = batch.filter(|_| !is_carried) {
            // There is no neighbour to send to. Publish the writes to this replica's own inbox, so
            // that the broker still stores them. Neighbours that appear later fetch them by repair.
            let (to, mut writes) = (self.name.clone(), Store::new());
            writes.join(&chunk);
            self.send_writes(&to, &writes, true, turn);
        }
    }

    /// Sends writes to a neighbour. If `carries` is set, the last frame counts as the outbox's
    /// batch of local writes: their clients get a response once the broker confirms that frame.
    /// Returns whether such a frame was sent.
    fn send_writes(&mut self, to: &str, writes: &Store, carries: bool, turn: &Turn<'_>) -> bool {
        // There are several pieces only if individual entries are large enough to fill a frame.
        let pieces = writes.walk_down(DotRange::ALL, None, self.frame_max_bytes()).map(|piece| piece.chunk);
        let pieces: Vec<Chunk> = pieces.filter(|chunk| !chunk.is_empty()).collect();
        let last = pieces.len().saturating_sub(1);
        let mut is_carried = false;
        for (at, chunk) in pieces.into_iter().enumerate() {
            let body = self.link_body(to, chunk, turn);
            let route = Route::One(to.to_owned());
            let frame = if carries && at == last {
                is_carried = true;
                self.outbox.send_batch(route, body, turn.now)
            } else {
                self.outbox.forward(route, body)
            };
            self.publish(frame);
        }
        is_carried
    }

    fn link_body(&mut self, to: &str, chunk: Chunk, turn: &Turn<'_>) -> Vec<u8> {
        let Self { overlay: Some(overlay), store, .. } = self else { return Vec::new() };
        let writers: Vec<_> = chunk.parts.iter().map(|part| part.writer).collect();
        let (number, position) = overlay.number(to, !chunk.is_empty(), turn.now);
        let chunk = CompactDelta::of(chunk, |writer| overlay.is_prefix_enough(to, writer, store));
        overlay.knows(to, writers.into_iter());
        self.encode(FrameBody::Link(OverlayDelta { number, position, chunk }), turn)
    }

    /// Sends this replica's position in the spanning tree to each neighbour that is due an update.
    fn send_announcements(&mut self, turn: &Turn<'_>) {
        let due = self.overlay.as_ref().map(|overlay| overlay.announcements_due(turn.now)).unwrap_or_default();
        for to in due {
            let body = self.link_body(&to, Chunk::default(), turn);
            let frame = self.outbox.frame(Route::One(to), body, Some(ANNOUNCEMENT_TTL_MS));
            self.publish(frame);
        }
    }

    /// Immediately sends all neighbours this replica's position in the spanning tree, its state
    /// digest and the time until which it will run.
    pub fn announce_to_neighbours(&mut self, turn: &Turn<'_>) {
        if let Some(overlay) = &mut self.overlay {
            overlay.announce_to_all(turn.now);
        }
        self.send_announcements(turn);
    }

    pub fn resolve(&mut self, chunk: CompactDelta) -> Option<Chunk> {
        let Self { overlay, store, .. } = self;
        match overlay {
            Some(overlay) => chunk.resolve(|head| overlay.find(head, store)),
            None => chunk.resolve(|head| {
                let mut candidates =
                    store.context().map(|(writer, _)| writer).filter(|writer| WriterPrefix::of(*writer) == head);
                candidates.next().filter(|_| candidates.next().is_none())
            }),
        }
    }

    /// Sends the writes queued for neighbours if `chunk` would not fit in the same frame. Otherwise
    /// `chunk` could be split across frames, separating the removal of an entry from the entry that
    /// replaces it.
    pub fn make_room(&mut self, chunk: &Chunk, turn: &Turn<'_>) {
        let Some(overlay) = &self.overlay else { return };
        let bytes = overlay::weight(chunk) + self.outbox.batch_bytes();
        if overlay.is_full_for(bytes, self.config.frame_bytes as usize) {
            self.flush_overlay(turn);
        }
    }

    /// Queues the part of a delta that is new to this replica, to be forwarded to all neighbours
    /// except `from`.
    pub fn queue_for_neighbours(&mut self, chunk: &Chunk, from: Option<&str>, turn: &Turn<'_>) {
        if let Some(overlay) = &mut self.overlay {
            overlay.queue_writes(&overlay::part_to_forward(&self.store, chunk), from, turn.now);
        }
    }

    /// Schedules a repair with a neighbour after a possible frame loss, unless its digest shows
    /// that nothing is missing.
    pub fn suspect_neighbour(&mut self, name: &str, turn: &mut Turn<'_>) {
        let reported = self.overlay.as_ref().and_then(|overlay| overlay.reported_state(name));
        let Some((complete, root)) = reported else { return };
        let is_useful_source = complete || !self.repair.is_complete();
        if is_useful_source && root != self.store.root() && !self.recent_roots.has(root) {
            self.members.record_frame(name, complete, Some(root), turn.now);
            self.repair.suspect(name, turn);
        }
    }

    /// Sets the neighbours through which writes are relayed. With an empty list, the replica
    /// returns to broadcasting.
    pub fn link_to(&mut self, neighbours: &[String], interval_ms: u32, turn: &mut Turn<'_>) {
        if self.overlay.is_some() && neighbours.is_empty() {
            // Send the writes queued for the current neighbours before removing those neighbours.
            self.flush_overlay(turn);
        }
        match &mut self.overlay {
            overlay if neighbours.is_empty() => {
                self.broadcast.link_numbers =
                    overlay.take().map_or(self.broadcast.link_numbers, |overlay| overlay.numbers());
            }
            Some(overlay) => overlay.set(neighbours, interval_ms, turn.now),
            overlay @ None => {
                let mut new = OverlayState::new(
                    &self.name,
                    neighbours,
                    interval_ms,
                    self.broadcast.link_numbers,
                    (turn.chance)(),
                    turn.now,
                );
                if self.outbox.batch_dots().is_some() {
                    new.schedule_local_write(turn.now);
                }
                *overlay = Some(new);
            }
        }
        self.members.forget_roots();
    }
}
