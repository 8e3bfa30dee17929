//! The in-memory broker log, which retains broadcasts for replay after all replicas have stopped.

use std::collections::VecDeque;
use std::ops::Range;

/// The storage overhead per message, as measured on a RabbitMQ 3.10 stream.
pub const ENTRY_OVERHEAD_BYTES: usize = 210;

/// A size-limited log of message bodies, addressed by ascending offsets.
#[derive(Debug)]
pub struct MemoryLog<B> {
    bodies: VecDeque<B>,
    body_bytes: usize,
    /// The number of entries dropped so far, which is also the offset of the oldest entry.
    dropped: usize,
}

impl<B> Default for MemoryLog<B> {
    fn default() -> Self {
        Self { bodies: VecDeque::new(), body_bytes: 0, dropped: 0 }
    }
}

impl<B: AsRef<[u8]>> MemoryLog<B> {
    /// Appends an entry, then drops the oldest entries until the log fits in `bound_bytes`. An
    /// entry larger than the limit empties the log.
    pub fn push(&mut self, body: B, bound_bytes: usize) {
        self.body_bytes += body.as_ref().len();
        self.bodies.push_back(body);
        while self.body_bytes + self.bodies.len() * ENTRY_OVERHEAD_BYTES > bound_bytes {
            let Some(oldest) = self.bodies.pop_front() else { return };
            self.body_bytes -= oldest.as_ref().len();
            self.dropped += 1;
        }
    }

    /// Returns the range of retained offsets.
    pub fn span(&self) -> Range<usize> {
        self.dropped..self.dropped + self.bodies.len()
    }

    /// Returns the retained entries within this range of offsets.
    pub fn read(&self, span: Range<usize>) -> impl Iterator<Item = &B> {
        let [start, end] = [span.start, span.end].map(|at| at.saturating_sub(self.dropped).min(self.bodies.len()));
        self.bodies.range(start..end)
    }

    /// Returns whether any entries have been dropped.
    pub fn is_trimmed(&self) -> bool {
        self.dropped > 0
    }

    /// Returns the total size of the retained bodies, without overhead.
    pub fn body_bytes(&self) -> usize {
        self.body_bytes
    }
}
