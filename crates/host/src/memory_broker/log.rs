//! The log: what was sent to everyone, kept to be read again when all replicas are dead.

use std::collections::VecDeque;
use std::ops::Range;

/// What a stream of RabbitMQ 3.10 was seen to store of a message besides its body.
pub const ENTRY_OVERHEAD_BYTES: usize = 210;

/// Bodies, oldest first, by ascending numbers. `body_bytes` is the sum of their lengths; with the overhead of each it is within the
/// bound after each push.
#[derive(Debug)]
pub struct Log<B> {
    bodies: VecDeque<B>,
    body_bytes: usize,
    /// How many were dropped, and so the number of the first.
    dropped: usize,
}

impl<B> Default for Log<B> {
    fn default() -> Self {
        Self { bodies: VecDeque::new(), body_bytes: 0, dropped: 0 }
    }
}

impl<B: AsRef<[u8]>> Log<B> {
    /// Adds at the end, and drops the oldest until the bound holds. What is larger than the bound is dropped itself, after all
    /// others.
    pub fn push(&mut self, body: B, bound_bytes: usize) {
        self.body_bytes += body.as_ref().len();
        self.bodies.push_back(body);
        while self.body_bytes + self.bodies.len() * ENTRY_OVERHEAD_BYTES > bound_bytes {
            let Some(oldest) = self.bodies.pop_front() else { return };
            self.body_bytes -= oldest.as_ref().len();
            self.dropped += 1;
        }
    }

    /// The numbers of those that are kept.
    pub fn span(&self) -> Range<usize> {
        self.dropped..self.dropped + self.bodies.len()
    }

    /// Those of these numbers that are kept.
    pub fn read(&self, span: Range<usize>) -> impl Iterator<Item = &B> {
        let [start, end] = [span.start, span.end].map(|at| at.saturating_sub(self.dropped).min(self.bodies.len()));
        self.bodies.range(start..end)
    }

    /// Whether it has dropped some.
    pub fn is_trimmed(&self) -> bool {
        self.dropped > 0
    }

    /// The sum of the bodies' lengths.
    pub fn body_bytes(&self) -> usize {
        self.body_bytes
    }
}
