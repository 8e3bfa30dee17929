//! Runs a session over an AMQP library instead of a socket. Outgoing methods become commands, and
//! the library's events go to the same handlers as decoded frames.

use amq_protocol::protocol::basic::{self, AMQPMethod as Basic, AMQPProperties};
use amq_protocol::protocol::{AMQPClass, channel, connection, exchange, queue};
use amq_protocol::types::{AMQPValue, FieldTable, ShortString};

use super::content::{AmqpMessage, BODY_BYTES_MAX, MessageCause};
use super::handshake::SessionPhase;
use super::header::Header;
use super::reader::AmqpProtocolError;
use super::{
    AmqpSession, BrokerOutcome, CONSUME, ChannelCall, ChannelReport, LOG, LibraryDelivery, LibraryPublish, PUBLISH,
    TableValue, TransportCommand, TransportEvent, TransportFailure, UNEXPECTED_METHOD, index,
};
use crate::{Ack, DeliveryLimit, FORWARDING_HEADERS, LOG_OFFSET, Refusal};

impl AmqpSession {
    pub(super) fn on_transport(&mut self, event: TransportEvent, now_ms: u64) {
        if self.is_over() {
            return;
        }
        self.now_ms = now_ms;
        if let Err(AmqpProtocolError(reason)) = self.dispatch_transport(event) {
            self.fail(Refusal::Unreachable(format!("the host reported an invalid broker event: {reason}")));
        }
        self.progress();
    }

    fn dispatch_transport(&mut self, event: TransportEvent) -> Result<(), AmqpProtocolError> {
        match (event, self.writer.is_library()) {
            (TransportEvent::Ended(failure, text), _) => self.on_ended(failure, &text),
            (TransportEvent::Received(bytes), false) => self.receive(&bytes, self.now_ms),
            (TransportEvent::Received(_), true) | (_, false) => {
                return Err(AmqpProtocolError("the event belongs to the other transport"));
            }
            (TransportEvent::Opened { product, version }, true) => {
                let SessionPhase::AwaitingStart { deadline_ms } = self.phase else { return Err(UNEXPECTED_METHOD) };
                self.unlimited = DeliveryLimit::unlimited_on(&product, &version);
                self.phase = SessionPhase::Authenticating { deadline_ms };
                self.on_open_ok()?;
            }
            (TransportEvent::Channel(number, report), true) => self.on_report(number, report)?,
            (TransportEvent::Blocked(reason), true) => {
                self.blocked = reason;
                self.write_frames();
            }
            (TransportEvent::Rejected(code, text), true) => self.on_close(code, &text),
            (TransportEvent::Closed, true) => self.socket_ended("the connection was closed"),
        }
        Ok(())
    }

    fn on_ended(&mut self, failure: TransportFailure, text: &str) {
        if !matches!(self.phase, SessionPhase::AwaitingStart { .. }) {
            return self.socket_ended(text);
        }
        let address = self.options.address.to_string();
        self.fail(match failure {
            TransportFailure::Refused => Refusal::nothing_listens(&address),
            TransportFailure::NotAmqp => self.hints.no_amqp(&address),
            TransportFailure::Tls => Refusal::Refused(format!(
                "cannot establish TLS with {address} ({text}); check that this is the broker's TLS port and that its \
                 certificate covers the host in the URL, and set `ca-file` if a private authority issued it"
            )),
            TransportFailure::Reset if !self.options.address.is_tls => self.hints.closed_in_handshake(&address, text),
            TransportFailure::Reset | TransportFailure::Other => {
                Refusal::Unreachable(format!("connecting to {address}: {text}"))
            }
        });
    }

    fn on_report(&mut self, number: u16, report: ChannelReport) -> Result<(), AmqpProtocolError> {
        if !(PUBLISH..=LOG).contains(&number) || !self.phase.has_channels() {
            return Err(AmqpProtocolError("the channel is not open"));
        }
        match report {
            ChannelReport::Replied { messages, consumers } => {
                let request = self.pending_requests[index(number)].pop_front().ok_or(UNEXPECTED_METHOD)?;
                self.on_reply(&request, messages, consumers);
            }
            ChannelReport::Delivered(delivery) => self.on_message(number, delivered(delivery))?,
            ChannelReport::Returned(id) => {
                let header = Header { id, ..Header::default() };
                self.on_message(number, AmqpMessage { cause: MessageCause::Returned, header, body: Vec::new() })?;
            }
            ChannelReport::Acked(ack) => self.on_confirm(number, ack.tag, ack.multiple, BrokerOutcome::Confirmed)?,
            ChannelReport::Nacked(ack) => self.on_confirm(number, ack.tag, ack.multiple, BrokerOutcome::Failed)?,
            ChannelReport::Cancelled(consumer) => self.on_cancelled(&consumer),
            ChannelReport::Rejected(code, text) => self.on_channel_close(number, code, &text),
        }
        Ok(())
    }
}

fn delivered(delivery: LibraryDelivery) -> AmqpMessage {
    let LibraryDelivery { consumer, tag, redelivered, kind, id, header_names, body } = delivery;
    let deliver =
        basic::Deliver { consumer_tag: consumer.into(), delivery_tag: tag, redelivered, ..basic::Deliver::default() };
    let is_forwarded = header_names.iter().any(|name| FORWARDING_HEADERS.contains(&name.as_str()));
    let offset = header_names.iter().find_map(|name| name.strip_prefix(LOG_OFFSET)?.strip_prefix('=')?.parse().ok());
    let size = body.len() as u64;
    AmqpMessage {
        cause: MessageCause::Delivered(deliver),
        header: Header { size, kind, id, is_forwarded, offset },
        body: if size <= BODY_BYTES_MAX { body } else { Vec::new() },
    }
}

/// Returns the command for an outgoing method, or `None` if libraries send that method themselves.
pub(super) fn method_command(number: u16, class: AMQPClass) -> Option<TransportCommand> {
    let call = match class {
        AMQPClass::Connection(connection::AMQPMethod::Close(_)) => return Some(TransportCommand::Close),
        AMQPClass::Channel(channel::AMQPMethod::CloseOk(_)) => return None,
        AMQPClass::Channel(channel::AMQPMethod::Open(_)) => ChannelCall::Open { confirms: number != CONSUME },
        AMQPClass::Channel(channel::AMQPMethod::Close(_)) => ChannelCall::Close,
        AMQPClass::Exchange(exchange::AMQPMethod::Declare(declare)) => {
            ChannelCall::DeclareExchange(declare.exchange.to_string())
        }
        AMQPClass::Queue(queue::AMQPMethod::Declare(declare)) if declare.passive => {
            ChannelCall::CheckQueue(declare.queue.to_string())
        }
        AMQPClass::Queue(queue::AMQPMethod::Declare(declare)) => {
            ChannelCall::DeclareQueue(declare.queue.to_string(), entries(&declare.arguments))
        }
        AMQPClass::Queue(queue::AMQPMethod::Bind(bind)) => {
            ChannelCall::BindQueue { queue: bind.queue.to_string(), exchange: bind.exchange.to_string() }
        }
        AMQPClass::Queue(queue::AMQPMethod::Delete(delete)) => ChannelCall::DeleteQueue(delete.queue.to_string()),
        AMQPClass::Basic(Basic::Qos(qos)) => ChannelCall::Prefetch(qos.prefetch_count),
        AMQPClass::Basic(Basic::Consume(consume)) => ChannelCall::Consume {
            queue: consume.queue.to_string(),
            consumer: consume.consumer_tag.to_string(),
            arguments: entries(&consume.arguments),
        },
        AMQPClass::Basic(Basic::Cancel(cancel)) => ChannelCall::Cancel(cancel.consumer_tag.to_string()),
        AMQPClass::Basic(Basic::Ack(ack)) => ChannelCall::Ack(Ack { tag: ack.delivery_tag, multiple: ack.multiple }),
        AMQPClass::Basic(Basic::Nack(nack)) => ChannelCall::Requeue(nack.delivery_tag),
        _ => unreachable!("the session sends other methods only in reply to bytes from a socket"),
    };
    Some(TransportCommand::Call(number, call))
}

pub(super) fn publish_call(publish: &basic::Publish, properties: &AMQPProperties, body: &[u8]) -> ChannelCall {
    let text = |property: &Option<ShortString>| property.as_ref().map(ToString::to_string);
    ChannelCall::Publish(LibraryPublish {
        exchange: publish.exchange.to_string(),
        routing_key: publish.routing_key.to_string(),
        mandatory: publish.mandatory,
        persistent: *properties.delivery_mode() == Some(2),
        expiration: text(properties.expiration()),
        kind: text(properties.kind()),
        id: text(properties.message_id()),
        body: body.to_vec(),
    })
}

fn entries(table: &FieldTable) -> Vec<(String, TableValue)> {
    let convert = |value: &AMQPValue| match value {
        AMQPValue::LongLongInt(number) => TableValue::Number(*number),
        AMQPValue::LongString(text) => TableValue::Text(text.to_string()),
        AMQPValue::Boolean(flag) => TableValue::Flag(*flag),
        _ => unreachable!("`writer::table` produces no other values"),
    };
    table.inner().iter().map(|(name, value)| (name.to_string(), convert(value))).collect()
}
