//! Joins remote and stored writes into the local store.

use super::Node;
use crate::ids::clock::Stamp;
use crate::time::Turn;
use crate::wire::chunk::Chunk;
use crate::wire::writes::EncodedWrites;

impl Node {
    /// Joins the writes of a broadcast frame.
    pub fn join_broadcast(&mut self, mut writes: EncodedWrites<'_>, turn: &Turn<'_>) {
        if self.overlay.is_some() {
            let chunk = writes.into_chunk();
            self.make_room(&chunk, turn);
            return self.join_delta(&chunk, None, turn);
        }
        // A bucket's log has no gaps, and no repair would complete a postponed removal.
        if self.bucket.is_none() {
            self.store.postpone_ttl_removals();
        }
        while let Some(chunk) = writes.read_some() {
            self.observe_clocks(chunk, turn);
            self.store.join(chunk);
        }
        self.store.remove_unneeded_ttls();
        self.apply_folds();
        self.recent_roots.note(self.store.root());
    }

    /// Joins the writes of a frame with this replica's record, if a namesake has made them. Writer
    /// ids are random, so only such a frame has unseen dots.
    pub fn join_namesake(&mut self, writes: EncodedWrites<'_>, turn: &Turn<'_>) {
        let chunk = writes.into_chunk();
        if !self.store.has_seen_all(&chunk.parts.iter().map(|part| (part.writer, part.context.clone())).collect()) {
            self.join(&chunk, None, turn);
        }
    }

    /// Joins the writes from a checkpoint part, or from a frame replayed from the broker log.
    pub fn join_writes(&mut self, mut writes: EncodedWrites<'_>, turn: &Turn<'_>) {
        if self.overlay.is_some() {
            // This replica relays writes to its neighbours. Decode the whole delta at once, since
            // all of it is needed to decide which part to relay.
            self.join(&writes.into_chunk(), None, turn);
            return;
        }
        while let Some(chunk) = writes.read_some() {
            self.observe_clocks(chunk, turn);
            self.store.join(chunk);
        }
        self.recent_roots.note(self.store.root());
    }

    /// Joins a chunk and returns whether the state changed. `from` is the overlay neighbour that
    /// sent it, if any.
    pub fn join(&mut self, chunk: &Chunk, from: Option<&str>, turn: &Turn<'_>) -> bool {
        self.observe_clocks(chunk, turn);
        self.queue_for_neighbours(chunk, from, turn);
        let changed = self.store.join(chunk).changed();
        self.recent_roots.note(self.store.root());
        changed
    }

    /// Like [`Self::join`], for a peer's new writes, which may follow some that were lost.
    pub fn join_delta(&mut self, chunk: &Chunk, from: Option<&str>, turn: &Turn<'_>) {
        self.observe_clocks(chunk, turn);
        self.queue_for_neighbours(chunk, from, turn);
        self.store.postpone_ttl_removals();
        self.store.join(chunk);
        self.store.remove_unneeded_ttls();
        self.recent_roots.note(self.store.root());
    }

    pub fn observe_clocks(&mut self, chunk: &Chunk, turn: &Turn<'_>) {
        if !chunk.cells.iter().any(|cell| cell.leaf.has_clock()) {
            return;
        }
        for entry in chunk.parts.iter().flat_map(|part| &part.entries) {
            let cell = &chunk.cells[entry.cell as usize];
            if cell.leaf.has_clock() {
                self.writer.clock.observe(Stamp::of_payload(&entry.payload), turn.now);
            }
        }
    }
}
