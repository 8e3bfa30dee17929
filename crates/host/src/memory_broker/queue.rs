//! A queue of messages.

use std::collections::VecDeque;
use std::time::Duration;

/// What a message counts against a bound beyond its body. RabbitMQ counts bodies alone; in memory, a flood of empty messages must
/// meet the bound too.
pub const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// A message. Copies share the body, if that is cheap to clone.
#[derive(Clone, Debug)]
pub struct Message<B> {
    /// The frame.
    pub body: B,
    /// From when on it is worth nothing; none: it does not expire.
    pub expires: Option<Duration>,
    /// Whether it may have been delivered before.
    pub redelivered: bool,
    /// Copies are numbered in the order in which they came.
    pub(crate) number: u64,
}

impl<B: AsRef<[u8]>> Message<B> {
    /// A message to be published.
    pub fn new(body: B, expires: Option<Duration>) -> Self {
        Self { body, expires, redelivered: false, number: 0 }
    }

    /// What it counts against a queue's bound.
    pub fn size(&self) -> usize {
        self.body.as_ref().len() + MESSAGE_OVERHEAD_BYTES
    }
}

/// Messages in the order of their numbers. `bytes` is the sum of their sizes.
#[derive(Debug)]
pub(crate) struct Queue<B> {
    messages: VecDeque<Message<B>>,
    bytes: usize,
}

impl<B> Default for Queue<B> {
    fn default() -> Self {
        Self { messages: VecDeque::new(), bytes: 0 }
    }
}

impl<B: AsRef<[u8]>> Queue<B> {
    pub(crate) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Message<B>> {
        self.messages.iter()
    }

    pub(crate) fn into_messages(self) -> impl Iterator<Item = Message<B>> {
        self.messages.into_iter()
    }

    /// Puts a message in its place: at the end, unless it was in the queue before.
    pub(crate) fn put(&mut self, message: Message<B>) {
        self.bytes += message.size();
        let place = self.messages.partition_point(|other| other.number < message.number);
        self.messages.insert(place, message);
    }

    /// Takes the first message, if its body has at most so many bytes.
    pub(crate) fn take(&mut self, bytes_max: usize) -> Option<Message<B>> {
        let message = self.messages.pop_front_if(|message| message.body.as_ref().len() <= bytes_max)?;
        self.bytes -= message.size();
        Some(message)
    }

    /// Drops what has expired, from the head to the first message that has not: what is behind that one stays, as in RabbitMQ.
    /// Gives how many.
    pub(crate) fn expire(&mut self, now: Duration) -> u64 {
        self.drop_while(|_, head| head.expires.is_some_and(|at| at <= now))
    }

    /// Drops the oldest until the bound holds; gives how many. What is larger than the bound goes itself, after all others.
    pub(crate) fn trim(&mut self, bound_bytes: usize) -> u64 {
        self.drop_while(|bytes, _| bytes > bound_bytes)
    }

    fn drop_while(&mut self, is_to_go: impl Fn(usize, &Message<B>) -> bool) -> u64 {
        let mut dropped = 0;
        while self.messages.front().is_some_and(|head| is_to_go(self.bytes, head)) {
            self.take(usize::MAX);
            dropped += 1;
        }
        dropped
    }
}
