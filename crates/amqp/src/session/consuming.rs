//! Handles deliveries and acknowledgements for the queues that a replica consumes: its inbox, the
//! shared queue of deltas to merge (`combiner`), and the shared request queue (`anyone`).

use crate::{ANYONE_PREFETCH, Ack, PREFETCH, Refusal, Source, TAKE_OVER};
use amq_protocol::protocol::{AMQPClass, basic};
use amq_protocol::types::FieldTable;

use super::handshake::SessionPhase;
use super::header::Header;
use super::reader::AmqpProtocolError;
use super::request::{ANYONE_TAG, AmqpRequest, COMBINER_TAG, INBOX_TAG, queue_of};
use super::{AmqpSession, CONSUME, STORED_WITH, SessionDelivery, SessionEvent};

/// The state of the consumer on the shared `anyone` request queue. `wanted` is whether the host
/// last asked for that queue to be consumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AnyoneConsumer {
    Idle { wanted: bool },
    Starting { wanted: bool },
    Serving,
    Cancelling { wanted: bool },
}

/// The longest time for which an acknowledgement is deferred, in milliseconds. If the instance dies
/// meanwhile, the broker redelivers the messages.
const ACK_DELAY_MS: u64 = 1_000;
/// The maximum number of deferred acknowledgements. It is well below the prefetch count, so that
/// deferring never makes the broker pause deliveries.
const ACKS_MAX: u16 = PREFETCH / 8;

/// Converts an acknowledgement to the codec's `basic.ack` method.
pub(super) fn method(ack: Ack) -> AMQPClass {
    AMQPClass::Basic(basic::AMQPMethod::Ack(basic::Ack { delivery_tag: ack.tag, multiple: ack.multiple }))
}

impl AmqpSession {
    pub(super) fn want_anyone(&mut self, serve: bool) {
        match &mut self.anyone {
            AnyoneConsumer::Idle { wanted }
            | AnyoneConsumer::Starting { wanted }
            | AnyoneConsumer::Cancelling { wanted } => *wanted = serve,
            AnyoneConsumer::Serving if serve => {}
            AnyoneConsumer::Serving => self.cancel_anyone(),
        }
    }

    pub(super) fn advance_anyone(&mut self) {
        if matches!(self.anyone, AnyoneConsumer::Idle { wanted: true }) {
            self.anyone = AnyoneConsumer::Starting { wanted: true };
            let queue = self.options.names.anyone.clone();
            self.start_consumer(CONSUME, ANYONE_TAG, &queue, ANYONE_PREFETCH, FieldTable::default());
        }
    }

    fn cancel_anyone(&mut self) {
        self.anyone = AnyoneConsumer::Cancelling { wanted: false };
        if !matches!(self.phase, SessionPhase::Ready) {
            return;
        }
        let cancel = basic::Cancel { consumer_tag: ANYONE_TAG.into(), nowait: false };
        self.send_request(
            CONSUME,
            AmqpRequest::Cancel(ANYONE_TAG),
            AMQPClass::Basic(basic::AMQPMethod::Cancel(cancel)),
        );
        // Requeue the deliveries that the host has not taken, so that other replicas can serve
        // them.
        let mut tags = Vec::new();
        self.events.retain(|event| match event {
            SessionEvent::Delivered(delivery) if delivery.source == Source::Anyone => {
                tags.push(delivery.tag);
                false
            }
            _ => true,
        });
        for tag in tags {
            self.requeue(tag);
        }
    }

    pub(super) fn on_consuming(&mut self, tag: &str) {
        if tag != ANYONE_TAG {
            return;
        }
        match self.anyone {
            AnyoneConsumer::Starting { wanted: true } => self.anyone = AnyoneConsumer::Serving,
            AnyoneConsumer::Starting { wanted: false } => self.cancel_anyone(),
            AnyoneConsumer::Idle { .. } | AnyoneConsumer::Serving | AnyoneConsumer::Cancelling { .. } => {}
        }
    }

    pub(super) fn on_cancel_ok(&mut self, tag: &str) {
        if let (ANYONE_TAG, AnyoneConsumer::Cancelling { wanted }) = (tag, self.anyone) {
            self.anyone = AnyoneConsumer::Idle { wanted };
        }
    }

    /// Handles a `basic.cancel` from the broker, failing the session unless it was expected.
    pub(super) fn on_cancelled(&mut self, tag: &str) {
        let expected = match tag {
            INBOX_TAG => self.deleting_inbox,
            // The broker's cancel is harmless if we are already cancelling this consumer.
            ANYONE_TAG => matches!(self.anyone, AnyoneConsumer::Cancelling { .. }),
            _ => false,
        };
        if !expected && !matches!(self.phase, SessionPhase::Closing | SessionPhase::Suspending) {
            let queue = queue_of(tag, &self.options.names, &self.inbox);
            self.fail(Refusal::deleted(queue));
        }
    }

    pub(super) fn on_delivered(
        &mut self,
        deliver: &basic::Deliver,
        header: Header,
        body: Vec<u8>,
    ) -> Result<(), AmqpProtocolError> {
        let tag = deliver.delivery_tag;
        if tag != self.last_tag + 1 {
            return Err(AmqpProtocolError("the broker's delivery tags are not consecutive"));
        }
        self.last_tag = tag;
        if header.is_forwarded && !std::mem::replace(&mut self.is_federated, true) {
            self.warnings.push(crate::FEDERATION_WARNING.to_owned());
        }
        if matches!(self.phase, SessionPhase::Closing | SessionPhase::Suspending) {
            return Ok(());
        }
        let source = match deliver.consumer_tag.as_str() {
            INBOX_TAG => Source::Inbox,
            COMBINER_TAG => Source::Combiner,
            ANYONE_TAG => Source::Anyone,
            _ => return Err(AmqpProtocolError("received a delivery for an unknown consumer")),
        };
        if source == Source::Inbox && header.kind.as_deref() == Some(TAKE_OVER) {
            self.acknowledge(&[tag]);
            if self.options.birth.must_yield_to(header.id.as_deref()) {
                self.send_close();
                self.end(SessionEvent::TakenOver);
            }
            return Ok(());
        }
        // We have cancelled our consumer on the shared request queue, but deliveries can arrive
        // until the broker confirms that. Requeue them for other replicas.
        if source == Source::Anyone && matches!(self.anyone, AnyoneConsumer::Cancelling { .. }) {
            self.requeue(tag);
            return Ok(());
        }
        self.events.push_back(SessionEvent::Delivered(SessionDelivery {
            tag,
            source,
            body,
            redelivered: deliver.redelivered,
            stored_with: header.id.and_then(|id| id.strip_prefix(STORED_WITH).map(str::to_owned)),
        }));
        Ok(())
    }

    /// Sends an acknowledgement with the next outgoing frame, or after a delay.
    ///
    /// That saves a write to the socket. WASI sockets also have no `TCP_NODELAY`, so after a small
    /// standalone ack, Nagle's algorithm would hold back the next frame by about 40 ms.
    pub(super) fn send_ack(&mut self, ack: Ack) {
        if self.writer.deferred_method(CONSUME, method(ack)) {
            self.deferred_acks += 1;
            self.ack_deadline_ms.get_or_insert(self.now_ms.saturating_add(ACK_DELAY_MS));
            if self.deferred_acks >= ACKS_MAX {
                self.writer.release();
            }
        }
    }

    /// Rejects a delivery and requeues it for another consumer.
    fn requeue(&mut self, tag: u64) {
        // Mark the tag as settled, but discard the ack that the tracker returns, because a nack is
        // sent instead.
        let _ = self.ack_tracker.answer([tag]);
        let nack = basic::Nack { delivery_tag: tag, multiple: false, requeue: true };
        self.writer.method(CONSUME, AMQPClass::Basic(basic::AMQPMethod::Nack(nack)));
    }
}
