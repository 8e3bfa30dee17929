//! Joining the writes of others.

use super::Replica;
use crate::ids::clock::Stamp;
use crate::time::Turn;
use crate::wire::chunk::Chunk;
use crate::wire::tally::Tally;
use crate::wire::writes::Writes;

/// The most counts kept for unknown writers. Repair brings the others.
const UNREAD_MAX: usize = 65_536;

impl Replica {
    /// Joins the writes of a frame to everyone.
    pub(super) fn take_writes(&mut self, mut writes: Writes<'_>, turn: &Turn<'_>) {
        if self.overlay.is_some() {
            let chunk = writes.into_chunk();
            self.make_room(&chunk, turn);
            self.join(&chunk, None, turn);
            return;
        }
        while let Some(chunk) = writes.read_some() {
            self.observe_clocks(chunk, turn);
            self.store.join(chunk);
            self.former_totals.hear(chunk, &self.store);
        }
        self.follow_ledger();
        self.recent_roots.note(self.store.root());
    }

    /// Joins stored state, or the writes of a logged frame.
    pub(super) fn join_writes(&mut self, mut writes: Writes<'_>, turn: &Turn<'_>) {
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
    pub(super) fn join(&mut self, chunk: &Chunk, from: Option<&str>, turn: &Turn<'_>) -> bool {
        self.observe_clocks(chunk, turn);
        self.gather(chunk, from, turn);
        let changed = self.store.join(chunk).changed();
        self.recent_roots.note(self.store.root());
        changed
    }

    /// Joins a tally of a combiner. If some writer is unknown here, the tally is kept until repair has brought that writer.
    pub(super) fn join_tally(&mut self, tally: Tally) {
        if self.store.join_tally(&tally).is_some() {
            return self.recent_roots.note(self.store.root());
        }
        // It may have the decrement of a lease that is gone.
        self.inbox_check.doubt();
        if tally.entry_count() + self.unread.iter().map(Tally::entry_count).sum::<usize>() <= UNREAD_MAX {
            self.unread.push(tally);
        }
    }

    /// After a repair, joins the tallies that were kept, if possible now.
    pub(super) fn read_again(&mut self) {
        for tally in std::mem::take(&mut self.unread) {
            self.store.join_tally(&tally);
            self.recent_roots.note(self.store.root());
        }
    }

    pub(super) fn observe_clocks(&mut self, chunk: &Chunk, turn: &Turn<'_>) {
        if !chunk.cells.iter().any(|cell| cell.leaf.has_clock()) {
            return;
        }
        for entry in chunk.parts.iter().flat_map(|part| &part.entries) {
            let cell = &chunk.cells[entry.cell as usize];
            if cell.leaf.has_clock() {
                self.clock.observe(Stamp::of_payload(&entry.payload), turn.now);
            }
        }
    }
}
