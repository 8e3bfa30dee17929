//! Joining the writes of others.

use super::Node;
use crate::ids::clock::Stamp;
use crate::time::Turn;
use crate::wire::chunk::Chunk;
use crate::wire::writes::Writes;

impl Node {
    /// Joins the writes of a frame to everyone.
    pub fn take_writes(&mut self, mut writes: Writes<'_>, turn: &Turn<'_>) {
        if self.overlay.is_some() {
            let chunk = writes.into_chunk();
            self.make_room(&chunk, turn);
            self.join(&chunk, None, turn);
            return;
        }
        while let Some(chunk) = writes.read_some() {
            self.observe_clocks(chunk, turn);
            self.store.join(chunk);
            self.writer.former_totals.hear(chunk, &self.store);
        }
        self.follow_ledger();
        self.recent_roots.note(self.store.root());
    }

    /// Joins stored state, or the writes of a logged frame.
    pub fn join_writes(&mut self, mut writes: Writes<'_>, turn: &Turn<'_>) {
        if self.overlay.is_some() {
            // Which part of a chunk is forwarded depends on all of it.
            self.join(&writes.into_chunk(), None, turn);
            return;
        }
        while let Some(chunk) = writes.read_some() {
            self.observe_clocks(chunk, turn);
            self.store.join(chunk);
        }
        self.recent_roots.note(self.store.root());
    }

    /// Joins a chunk. `from`: the neighbour on whose link it arrived.
    pub fn join(&mut self, chunk: &Chunk, from: Option<&str>, turn: &Turn<'_>) -> bool {
        self.observe_clocks(chunk, turn);
        self.gather(chunk, from, turn);
        let changed = self.store.join(chunk).changed();
        self.recent_roots.note(self.store.root());
        changed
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
