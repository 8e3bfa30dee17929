//! Sends and forwards writes along an overlay, connecting `spread::overlay` to the store and the
//! outbox.

use super::Node;
use crate::effect::Route;
use crate::member::Presence;
use crate::spread::overlay;
use crate::spread::overlay::{Overlay, Parcel};
use crate::store::{Range, Store};
use crate::time::Turn;
use crate::wire::brief::{Brief, Head};
use crate::wire::chunk::Chunk;
use crate::wire::frame::{Body, OverlayDelta};

/// The broker TTL of a tree position announcement. Announcements are repeated, so they may expire.
const GREETING_TTL_MS: u32 = 60_000;

impl Node {
    /// Updates this replica's position in the spanning tree, and sends the frames that are due.
    pub fn tend_overlay(&mut self, turn: &mut Turn<'_>) {
        let Self { overlay: Some(overlay), members, recent_roots, .. } = self else { return };
        let now = turn.now;
        let is_there =
            |name: &str| members.get(name).is_none_or(|member| members.presence(member, now) == Presence::Awake);
        let grafted = overlay.tend(now, is_there);
        let differing = overlay.differing(self.store.root(), |root| recent_roots.has(root), now);
        let is_turn = overlay.turn_at().is_some_and(|at| at <= now);
        for name in grafted {
            overlay.introduce(&name, now);
        }
        differing.into_iter().for_each(|name| self.suspect_neighbour(&name, turn));
        if is_turn {
            self.send_along(turn);
        }
        self.greet(turn);
    }

    /// Sends local and forwarded writes on the links of the spanning tree.
    pub fn send_along(&mut self, turn: &Turn<'_>) {
        let Some(overlay) = &mut self.overlay else { return };
        let burst = self.outbox.burst_dots().map(|dots| self.store.extract(&dots));
        if let Some(chunk) = &burst {
            overlay.gather(chunk, None, turn.now);
        }
        let parcels = overlay.take();
        let mut is_carried = burst.is_none();
        for Parcel { to, writes, news } in parcels {
            is_carried |= self.send_writes(&to, &writes, !is_carried, turn);
            self.send_members(&to, &news, turn);
        }
        if let Some(chunk) = burst.filter(|_| !is_carried) {
            // There is no neighbour, so let the broker store the writes in this replica's inbox.
            // Future neighbours fetch them by repair.
            let (to, mut writes) = (self.name.clone(), Store::new());
            writes.join(&chunk);
            self.send_writes(&to, &writes, true, turn);
        }
    }

    /// Sends writes to a neighbour. If `carries` is set, the confirm of the last frame acknowledges
    /// the local write batch. Returns whether such a frame was sent.
    fn send_writes(&mut self, to: &str, writes: &Store, carries: bool, turn: &Turn<'_>) -> bool {
        // There are several pieces only if individual entries are large enough to fill a frame.
        let pieces = writes.walk_down(Range::ALL, None, self.frame_max_bytes()).map(|piece| piece.chunk);
        let pieces: Vec<Chunk> = pieces.filter(|chunk| !chunk.is_empty()).collect();
        let last = pieces.len().saturating_sub(1);
        let mut is_carried = false;
        for (at, chunk) in pieces.into_iter().enumerate() {
            let body = self.link_body(to, chunk, turn);
            let route = Route::One(to.to_owned());
            let frame = if carries && at == last {
                is_carried = true;
                self.outbox.send_burst(route, body, turn.now)
            } else {
                self.outbox.pass_on(route, body)
            };
            self.publish(frame);
        }
        is_carried
    }

    fn link_body(&mut self, to: &str, chunk: Chunk, turn: &Turn<'_>) -> Vec<u8> {
        let Self { overlay: Some(overlay), store, .. } = self else { return Vec::new() };
        let writers: Vec<_> = chunk.parts.iter().map(|part| part.writer).collect();
        let (number, claim) = overlay.number(to, !chunk.is_empty(), turn.now);
        let chunk = Brief::of(chunk, |writer| overlay.is_head_enough(to, writer, store));
        overlay.knows(to, writers.into_iter());
        self.encode(Body::Link(OverlayDelta { number, claim, chunk }), turn)
    }

    /// Sends the tree position announcements that are due.
    fn greet(&mut self, turn: &Turn<'_>) {
        let due = self.overlay.as_ref().map(|overlay| overlay.to_greet(turn.now)).unwrap_or_default();
        for to in due {
            let body = self.link_body(&to, Chunk::default(), turn);
            let frame = self.outbox.frame(Route::One(to), body, Some(GREETING_TTL_MS));
            self.publish(frame);
        }
    }

    /// Announces the tree position, awake period and digest to all neighbours immediately.
    pub fn greet_all(&mut self, turn: &Turn<'_>) {
        if let Some(overlay) = &mut self.overlay {
            overlay.say_to_all(turn.now);
        }
        self.greet(turn);
    }

    pub fn resolve(&mut self, chunk: Brief) -> Option<Chunk> {
        let Self { overlay, store, .. } = self;
        match overlay {
            Some(overlay) => chunk.resolve(|head| overlay.find(head, store)),
            None => chunk.resolve(|head| {
                let mut meant = store.context().map(|(writer, _)| writer).filter(|writer| Head::of(*writer) == head);
                meant.next().filter(|_| meant.next().is_none())
            }),
        }
    }

    /// Sends the queued writes first if `chunk` would not fit in the same frame. Otherwise a
    /// removal could be split from its replacement.
    pub fn make_room(&mut self, chunk: &Chunk, turn: &Turn<'_>) {
        let Some(overlay) = &self.overlay else { return };
        let bytes = overlay::weight(chunk) + self.outbox.burst_bytes();
        if overlay.is_full_for(bytes, self.config.frame_bytes as usize) {
            self.send_along(turn);
        }
    }

    /// Queues the new part of a chunk for all neighbours except its sender.
    pub fn gather(&mut self, chunk: &Chunk, from: Option<&str>, turn: &Turn<'_>) {
        if let Some(overlay) = &mut self.overlay {
            overlay.gather(&overlay::news(&self.store, chunk), from, turn.now);
        }
    }

    /// Schedules a repair with a neighbour after a possible frame loss, unless its digest shows
    /// that nothing is missing.
    pub fn suspect_neighbour(&mut self, name: &str, turn: &mut Turn<'_>) {
        let told = self.overlay.as_ref().and_then(|overlay| overlay.told_by(name));
        let Some((complete, root)) = told else { return };
        let is_worth_asking = complete || !self.repair.is_complete();
        if is_worth_asking && root != self.store.root() && !self.recent_roots.has(root) {
            self.members.heard(name, complete, Some(root), turn.now);
            self.repair.suspect(name, turn);
        }
    }

    /// Sets the overlay neighbours. An empty list leaves the overlay.
    pub fn link_to(&mut self, neighbours: &[String], interval_ms: u32, turn: &mut Turn<'_>) {
        if self.overlay.is_some() && neighbours.is_empty() {
            // Flush the queued writes before the links are dropped.
            self.send_along(turn);
        }
        match &mut self.overlay {
            overlay if neighbours.is_empty() => {
                self.broadcast.link_numbers =
                    overlay.take().map_or(self.broadcast.link_numbers, |overlay| overlay.numbers());
            }
            Some(overlay) => overlay.set(neighbours, interval_ms, turn.now),
            overlay @ None => {
                let mut new = Overlay::new(
                    &self.name,
                    neighbours,
                    interval_ms,
                    self.broadcast.link_numbers,
                    (turn.chance)(),
                    turn.now,
                );
                if self.outbox.burst_dots().is_some() {
                    new.expect(turn.now);
                }
                *overlay = Some(new);
            }
        }
        self.members.forget_roots();
    }
}
