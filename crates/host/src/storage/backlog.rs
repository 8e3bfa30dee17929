//! Queues journal deltas for a key-value store, and packs them into values in order.

use std::collections::VecDeque;

use super::bundle::{BUNDLE_BYTES_MAX, Part};

/// The most bytes of deltas to keep while the store is failing. A checkpoint replaces more.
const BACKLOG_BYTES_MAX: usize = 4 << 20;

/// The changes that were taken from the component and are not stored yet. They are numbered from 1.
#[derive(Default)]
pub struct Backlog {
    /// The last deltas, up to number `recorded`.
    deltas: VecDeque<Vec<Part>>,
    recorded: u64,
    /// All changes up to this number are stored.
    stored: u64,
    /// The changes up to this number have no delta, so only a checkpoint can store them.
    needs_checkpoint: u64,
}

impl Backlog {
    /// Whether all recorded changes are stored.
    pub fn is_empty(&self) -> bool {
        self.stored == self.recorded
    }

    /// The number of the last recorded change.
    pub fn recorded(&self) -> u64 {
        self.recorded
    }

    /// Whether the changes up to this number are stored.
    pub fn has_stored(&self, last: u64) -> bool {
        self.stored >= last
    }

    /// Whether some unstored change has no delta.
    pub fn needs_checkpoint(&self) -> bool {
        self.needs_checkpoint > self.stored
    }

    /// Adds a result of `journal.take`.
    pub fn push(&mut self, delta: Option<Vec<Part>>) {
        if delta.as_ref().is_some_and(Vec::is_empty) {
            return;
        }
        self.recorded += 1;
        let is_full = self.deltas.iter().flatten().map(Part::stored_bytes).sum::<usize>() > BACKLOG_BYTES_MAX;
        match delta.filter(|_| !is_full) {
            Some(delta) => self.deltas.push_back(delta),
            None => {
                self.deltas.clear();
                self.needs_checkpoint = self.recorded;
            }
        }
    }

    /// Returns the oldest deltas that fit into one value, and the number of the last of them. A
    /// delta is never split.
    pub fn next_value(&self) -> (Vec<Part>, u64) {
        let (mut parts, mut bytes, mut last) = (Vec::new(), 0, self.stored);
        for delta in &self.deltas {
            bytes += delta.iter().map(Part::stored_bytes).sum::<usize>();
            if bytes >= BUNDLE_BYTES_MAX && !parts.is_empty() {
                break;
            }
            parts.extend_from_slice(delta);
            last += 1;
        }
        (parts, last)
    }

    /// Drops the deltas up to this number.
    pub fn note_stored(&mut self, last: u64) {
        self.stored = last;
        while self.deltas.len() as u64 > self.recorded - last {
            self.deltas.pop_front();
        }
    }
}
