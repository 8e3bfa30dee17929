//! Queues a replica's deltas until they are written to a key-value store, and packs them into
//! values in order.

use std::collections::VecDeque;

use super::bundle::{BUNDLE_BYTES_MAX, BundlePart};

/// The maximum size of the deltas kept while the store is failing. Beyond it, they are dropped and
/// a checkpoint is required.
const BACKLOG_BYTES_MAX: usize = 4 << 20;

/// The changes taken from the component's journal that are not stored yet, numbered from 1.
#[derive(Default)]
pub struct Backlog {
    /// The unstored deltas, oldest first. Changes are numbered consecutively, and `self.recorded`
    /// is the number of the newest.
    deltas: VecDeque<Vec<BundlePart>>,
    recorded: u64,
    /// All changes up to this number are stored.
    stored: u64,
    /// The number of the latest change whose delta is unavailable or was dropped. Only a checkpoint
    /// can store the changes up to this number.
    needs_checkpoint: u64,
}

impl Backlog {
    /// Returns whether all recorded changes are stored.
    pub fn is_empty(&self) -> bool {
        self.stored == self.recorded
    }

    /// Returns the number of the last recorded change.
    pub fn recorded(&self) -> u64 {
        self.recorded
    }

    /// Returns whether all changes up to number `last` are stored.
    pub fn has_stored(&self, last: u64) -> bool {
        self.stored >= last
    }

    /// Returns whether an unstored change has no delta, so that a checkpoint is required.
    pub fn needs_checkpoint(&self) -> bool {
        self.needs_checkpoint > self.stored
    }

    /// Queues a change returned by the component's `journal.take`. `None` means that no delta is
    /// available, so only a checkpoint can store the change.
    pub fn push(&mut self, delta: Option<Vec<BundlePart>>) {
        if delta.as_ref().is_some_and(Vec::is_empty) {
            return;
        }
        self.recorded += 1;
        let is_full = self.deltas.iter().flatten().map(BundlePart::stored_bytes).sum::<usize>() > BACKLOG_BYTES_MAX;
        match delta.filter(|_| !is_full) {
            Some(delta) => self.deltas.push_back(delta),
            None => {
                self.deltas.clear();
                self.needs_checkpoint = self.recorded;
            }
        }
    }

    /// Returns the oldest deltas that fit into one stored value, and the sequence number of the
    /// last delta included. A delta is never split.
    pub fn next_value(&self) -> (Vec<BundlePart>, u64) {
        let (mut parts, mut bytes, mut last) = (Vec::new(), 0, self.stored);
        for delta in &self.deltas {
            bytes += delta.iter().map(BundlePart::stored_bytes).sum::<usize>();
            if bytes >= BUNDLE_BYTES_MAX && !parts.is_empty() {
                break;
            }
            parts.extend_from_slice(delta);
            last += 1;
        }
        (parts, last)
    }

    /// Marks the changes up to number `last` as stored, and drops their deltas.
    pub fn note_stored(&mut self, last: u64) {
        self.stored = last;
        while self.deltas.len() as u64 > self.recorded - last {
            self.deltas.pop_front();
        }
    }
}
