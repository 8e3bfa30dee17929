//! Traffic and message counters of the simulated broker.

use std::iter::Sum;

use serde::{Deserialize, Serialize};

use crate::message::{ModelFrameBody, ModelMessage, ModelNodeId};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Flow {
    pub messages: u64,
    /// Total size of the message bodies.
    pub bytes: u64,
    /// Number of CRDT entries in the messages, or 0 if the scenario disables counting them
    /// (`measure.elements`).
    pub elements: u64,
}

impl Flow {
    pub fn add(&mut self, body: &ModelFrameBody) {
        self.messages += 1;
        self.bytes += body.bytes.len() as u64;
        self.elements += body.elements;
    }

    fn undo_delivery(&mut self, body: &ModelFrameBody) {
        self.messages -= 1;
        self.bytes -= body.bytes.len() as u64;
        self.elements -= body.elements;
    }

    /// Returns the traffic since the `earlier` reading. Saturates at zero, because a disconnect can
    /// undo deliveries that were already counted.
    pub fn since(self, earlier: Self) -> Self {
        Self {
            messages: self.messages.saturating_sub(earlier.messages),
            bytes: self.bytes.saturating_sub(earlier.bytes),
            elements: self.elements.saturating_sub(earlier.elements),
        }
    }
}

impl<'a> Sum<&'a Flow> for Flow {
    fn sum<I: Iterator<Item = &'a Self>>(flows: I) -> Self {
        flows.fold(Self::default(), |sum, flow| Self {
            messages: sum.messages + flow.messages,
            bytes: sum.bytes + flow.bytes,
            elements: sum.elements + flow.elements,
        })
    }
}

/// Counts the broker's messages by outcome. A *copy* is one message in one queue. Every copy is
/// acknowledged, dropped, lost, deleted with its inbox, expired or still queued, which
/// [`ModelBrokerStats::accounts_for`] checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ModelBrokerStats {
    /// Frames received from replicas, indexed by [`crate::message::ModelRouteKind`].
    pub published: [Flow; 5],
    /// Messages sent to replicas, including redeliveries, indexed by route kind.
    pub delivered: [Flow; 5],
    /// The part of `delivered` that was sent back to the replica that published it, since a
    /// broadcast also reaches its sender.
    pub delivered_own: Flow,
    pub confirmed: u64,
    /// Frames that could not be routed because the inbox did not exist or the queue had no
    /// consumer.
    pub unroutable: u64,
    /// Publishes that were reported as failed, whether or not the frame was delivered.
    pub failed: u64,
    /// Frames that were in flight when the publisher's connection closed.
    pub lost_on_links: u64,
    /// Total number of message copies (one per destination queue), including lost copies.
    pub copies: u64,
    pub acknowledged: u64,
    /// Extra message copies created by simulated duplication.
    pub duplicated: u64,
    pub lost: u64,
    /// Message copies whose TTL expired in a queue.
    pub expired: u64,
    /// Message copies dropped because an inbox was full.
    pub dropped: u64,
    /// Message copies deleted together with an expired inbox.
    pub vanished: u64,
    pub expired_inboxes: u64,
    pub log_read_bytes: u64,
}

impl ModelBrokerStats {
    /// Removes `message` from the delivery counters because the connection to `to` closed before
    /// the message was transmitted.
    pub fn undo_delivery(&mut self, message: &ModelMessage, to: ModelNodeId) {
        self.delivered[message.route_kind as usize].undo_delivery(&message.body);
        if message.from == to {
            self.delivered_own.undo_delivery(&message.body);
        }
    }

    pub fn since(&self, earlier: &Self) -> Self {
        let flows = |now: &[Flow; 5], before: &[Flow; 5]| std::array::from_fn(|way| now[way].since(before[way]));
        Self {
            published: flows(&self.published, &earlier.published),
            delivered: flows(&self.delivered, &earlier.delivered),
            delivered_own: self.delivered_own.since(earlier.delivered_own),
            confirmed: self.confirmed - earlier.confirmed,
            unroutable: self.unroutable - earlier.unroutable,
            failed: self.failed - earlier.failed,
            lost_on_links: self.lost_on_links - earlier.lost_on_links,
            copies: self.copies - earlier.copies,
            acknowledged: self.acknowledged - earlier.acknowledged,
            duplicated: self.duplicated - earlier.duplicated,
            lost: self.lost - earlier.lost,
            expired: self.expired - earlier.expired,
            dropped: self.dropped - earlier.dropped,
            vanished: self.vanished - earlier.vanished,
            expired_inboxes: self.expired_inboxes - earlier.expired_inboxes,
            log_read_bytes: self.log_read_bytes - earlier.log_read_bytes,
        }
    }

    /// Returns whether the outcome counters and the `waiting` copies (queued or unacknowledged) add
    /// up to the number of copies created.
    pub fn accounts_for(&self, waiting: u64) -> bool {
        self.copies == self.acknowledged + self.lost + self.expired + self.dropped + self.vanished + waiting
    }
}
