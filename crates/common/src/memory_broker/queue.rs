//! The in-memory broker's message queue, with TTLs and size accounting.

use std::collections::VecDeque;
use std::time::Duration;

/// The overhead that each message counts against a queue's size limit. RabbitMQ counts only bodies,
/// but in memory a flood of empty messages must be bounded too.
pub const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// A message in the in-memory broker. The body is cloned for each copy, so `B` should be cheap to
/// clone.
#[derive(Clone, Debug)]
pub struct QueuedMessage<B> {
    /// The encoded frame.
    pub body: B,
    /// The time at which the message expires, or `None` if it has no TTL.
    pub expires: Option<Duration>,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// The broker-wide sequence number of this copy, in enqueue order.
    pub(crate) number: u64,
}

impl<B: AsRef<[u8]>> QueuedMessage<B> {
    /// Creates a message for publishing.
    pub fn new(body: B, expires: Option<Duration>) -> Self {
        Self { body, expires, redelivered: false, number: 0 }
    }

    /// Returns the size that the message counts against a queue's limit.
    pub fn size(&self) -> usize {
        self.body.as_ref().len() + MESSAGE_OVERHEAD_BYTES
    }
}

/// Messages ordered by sequence number. `bytes` is the sum of their sizes.
#[derive(Debug)]
pub(crate) struct MemoryQueue<B> {
    messages: VecDeque<QueuedMessage<B>>,
    bytes: usize,
}

impl<B> Default for MemoryQueue<B> {
    fn default() -> Self {
        Self { messages: VecDeque::new(), bytes: 0 }
    }
}

impl<B: AsRef<[u8]>> MemoryQueue<B> {
    pub(crate) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &QueuedMessage<B>> {
        self.messages.iter()
    }

    pub(crate) fn into_messages(self) -> impl Iterator<Item = QueuedMessage<B>> {
        self.messages.into_iter()
    }

    /// Inserts a message by sequence number, so that a requeued message regains its position.
    pub(crate) fn put(&mut self, message: QueuedMessage<B>) {
        self.bytes += message.size();
        let position = self.messages.partition_point(|other| other.number < message.number);
        self.messages.insert(position, message);
    }

    /// Removes the first message, unless its body exceeds `bytes_max`.
    pub(crate) fn take(&mut self, bytes_max: usize) -> Option<QueuedMessage<B>> {
        let message = self.messages.pop_front_if(|message| message.body.as_ref().len() <= bytes_max)?;
        self.bytes -= message.size();
        Some(message)
    }

    /// Drops expired messages from the head, and returns their count. As in RabbitMQ, expired
    /// messages behind a live one stay queued.
    pub(crate) fn expire(&mut self, now: Duration) -> u64 {
        self.drop_while(|_, head| head.expires.is_some_and(|at| at <= now))
    }

    /// Drops the oldest messages until the queue fits in `bound_bytes`, and returns their count. A
    /// message larger than the limit empties the queue.
    pub(crate) fn trim(&mut self, bound_bytes: usize) -> u64 {
        self.drop_while(|bytes, _| bytes > bound_bytes)
    }

    fn drop_while(&mut self, should_drop: impl Fn(usize, &QueuedMessage<B>) -> bool) -> u64 {
        let mut dropped = 0;
        while self.messages.front().is_some_and(|head| should_drop(self.bytes, head)) {
            self.take(usize::MAX);
            dropped += 1;
        }
        dropped
    }
}
