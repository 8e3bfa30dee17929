//! Batches incoming messages for the component, and tracks when each can be acknowledged to the
//! broker or reported as processed to the host.
//!
//! The `combiner` queue holds deltas that one replica, the combiner, merges into a single
//! broadcast. Such a delta is acknowledged only after the broker has confirmed that broadcast,
//! which the component reports in `effects.done-with`. If the combiner fails earlier, the broker
//! redelivers the delta to the next one.

use std::collections::VecDeque;

use dayfly_amqp::Source;

use crate::host::Host;

/// Maximum number of messages per `inbox.receive` call, large enough to amortize the call overhead.
pub const BATCH_MESSAGES_MAX: usize = 256;

/// Maximum bytes per `inbox.receive` call, unless a single message is larger. This keeps calls
/// short and bounds peak memory, which a WebAssembly instance never releases.
pub const BATCH_BYTES_MAX: usize = 128 << 10;

struct IncomingMessage<H: Host> {
    body: H::Body,
    /// Source queue and delivery tag, or `None` if the host supplied the message directly.
    from: Option<(Source, u64)>,
    /// Response to send once the component is done with this message and all earlier ones.
    response: Option<H::Answer>,
}

/// The incoming messages of a replica, from arrival to acknowledgement.
pub(crate) struct IncomingMessages<H: Host> {
    arrived: VecDeque<IncomingMessage<H>>,
    /// Total number of messages passed to the component, across all connections.
    count: u64,
    /// Unacknowledged messages from the `combiner` queue (deltas to merge and rebroadcast), in
    /// order, as (1-based message number, delivery tag).
    combining: VecDeque<(u64, u64)>,
    /// Delivery tags of messages from the inbox and the shared `anyone` request queue. They are
    /// acknowledged as soon as the effects of their batch are applied.
    pending_acks: Vec<u64>,
    /// Responses to the host for the messages that it injected, in order. Each is paired with a
    /// message count, and is sent once the component has processed that many messages
    /// (`done_with`).
    waiting: VecDeque<(u64, H::Answer)>,
    /// Number of messages that the component has finished with.
    done_with: u64,
}

impl<H: Host> Default for IncomingMessages<H> {
    fn default() -> Self {
        Self {
            arrived: VecDeque::new(),
            count: 0,
            combining: VecDeque::new(),
            pending_acks: Vec::new(),
            waiting: VecDeque::new(),
            done_with: 0,
        }
    }
}

impl<H: Host> IncomingMessages<H> {
    /// Queues a message delivered by the broker.
    pub(crate) fn deliver(&mut self, source: Source, tag: u64, body: H::Body) {
        self.arrived.push_back(IncomingMessage { body, from: Some((source, tag)), response: None });
    }

    /// Queues messages that the host supplies directly. `response` is sent once the component has
    /// processed these messages and all earlier ones.
    pub(crate) fn inject(&mut self, bodies: Vec<H::Body>, response: H::Answer) {
        let mut messages: Vec<_> =
            bodies.into_iter().map(|body| IncomingMessage { body, from: None, response: None }).collect();
        match messages.last_mut() {
            Some(last) => last.response = Some(response),
            None => self.waiting.push_back((self.count, response)),
        }
        self.arrived.extend(messages);
    }

    /// Returns the next batch for the component, which may be empty, and the number of inbox
    /// messages in it.
    pub(crate) fn batch(&mut self) -> (Vec<H::Body>, usize) {
        let (mut batch, mut bytes, mut from_inbox) = (Vec::new(), 0, 0);
        while batch.len() < BATCH_MESSAGES_MAX
            && let Some(IncomingMessage { body, from, response }) = self.arrived.pop_front_if(|message| {
                bytes += H::body_bytes(&message.body);
                batch.is_empty() || bytes <= BATCH_BYTES_MAX
            })
        {
            self.count += 1;
            match from {
                Some((Source::Combiner, tag)) => self.combining.push_back((self.count, tag)),
                Some((source, tag)) => {
                    from_inbox += usize::from(source == Source::Inbox);
                    self.pending_acks.push(tag);
                }
                None => self.waiting.extend(response.map(|response| (self.count, response))),
            }
            batch.push(body);
        }
        (batch, from_inbox)
    }

    /// Records that the component is done with the first `count` messages. Returns the delivery
    /// tags that can now be acknowledged.
    pub(crate) fn note_done(&mut self, count: u64) -> Vec<u64> {
        self.done_with = count;
        let mut tags = Vec::new();
        while let Some((_, tag)) = self.combining.pop_front_if(|(number, _)| *number <= count) {
            tags.push(tag);
        }
        tags.append(&mut self.pending_acks);
        tags
    }

    /// Removes and returns the next response whose messages have all been processed.
    pub(crate) fn pop_response(&mut self) -> Option<H::Answer> {
        self.waiting.pop_front_if(|(last, _)| *last <= self.done_with).map(|(_, response)| response)
    }

    /// Drops broker messages after a disconnect, since they will be redelivered. Keeps messages
    /// supplied by the host.
    pub(crate) fn unlink(&mut self) {
        self.arrived.retain(|message| message.from.is_none());
        self.combining.clear();
        self.pending_acks.clear();
    }

    /// Drops all messages and the responses waiting for them.
    pub(crate) fn clear(&mut self) {
        self.unlink();
        self.arrived.clear();
        self.waiting.clear();
    }

    pub(crate) fn have_arrived(&self) -> bool {
        !self.arrived.is_empty()
    }

    /// Returns the number of responses waiting for their messages to be processed.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len() + self.arrived.iter().filter(|message| message.response.is_some()).count()
    }
}
