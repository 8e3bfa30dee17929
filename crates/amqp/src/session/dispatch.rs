//! Routes each incoming AMQP frame to its handler in the session.

use amq_protocol::protocol::{AMQPClass, basic, channel, connection, queue};

use super::content::{AmqpMessage, MessageCause};
use super::handshake::SessionPhase;
use super::reader::{AmqpProtocolError, Incoming};
use super::{AmqpSession, BrokerOutcome, CONNECTION, CONSUME, LOG, PUBLISH, SessionEvent, UNEXPECTED_METHOD, index};

impl AmqpSession {
    pub(super) fn on_frame(&mut self, incoming: Incoming) -> Result<(), AmqpProtocolError> {
        match incoming {
            Incoming::Start(start) => self.on_start(&start),
            Incoming::Heartbeat => Ok(()),
            Incoming::Method(CONNECTION, AMQPClass::Connection(method)) => self.on_connection(method),
            Incoming::Method(number @ (PUBLISH | CONSUME | LOG), method) if self.phase.has_channels() => {
                self.on_channel(number, method)
            }
            Incoming::Header(number @ (PUBLISH | CONSUME | LOG), header) if self.phase.has_channels() => {
                match self.contents[index(number)].push_header(header)? {
                    Some(message) => self.on_message(number, message),
                    None => Ok(()),
                }
            }
            Incoming::Body(number @ (PUBLISH | CONSUME | LOG), piece) if self.phase.has_channels() => {
                match self.contents[index(number)].push_body(&piece)? {
                    Some(message) => self.on_message(number, message),
                    None => Ok(()),
                }
            }
            Incoming::Method(..) | Incoming::Header(..) | Incoming::Body(..) => {
                Err(AmqpProtocolError("received a frame on a channel that is not open"))
            }
        }
    }

    fn on_connection(&mut self, method: connection::AMQPMethod) -> Result<(), AmqpProtocolError> {
        use connection::AMQPMethod as Method;
        match method {
            Method::Tune(tune) => return self.on_tune(&tune),
            Method::OpenOk(_) => return self.on_open_ok(),
            Method::Close(close) => {
                self.writer.method(CONNECTION, AMQPClass::Connection(Method::CloseOk(connection::CloseOk {})));
                self.on_close(close.reply_code, close.reply_text.as_str());
            }
            Method::CloseOk(_) if matches!(self.phase, SessionPhase::Closing) => self.end(SessionEvent::Closed),
            Method::Blocked(blocked) => self.blocked = Some(blocked.reason.to_string()),
            Method::Unblocked(_) => {
                self.blocked = None;
                self.write_frames();
            }
            _ => return Err(UNEXPECTED_METHOD),
        }
        Ok(())
    }

    /// Handles a `connection.close` from the broker.
    pub(super) fn on_close(&mut self, code: u16, reply_text: &str) {
        match self.phase {
            SessionPhase::Closing => self.end(SessionEvent::Closed),
            SessionPhase::AwaitingStart { .. } | SessionPhase::Authenticating { .. } => {
                let address = &self.options.address;
                let (host_port, user, vhost) = (address.to_string(), &address.user, &address.vhost);
                let error = self.hints.of_connecting(&host_port, user, vhost, code, reply_text);
                self.fail(error);
            }
            _ => {
                let busy = (PUBLISH..=LOG).find(|number| !self.pending_requests[index(*number)].is_empty());
                let error = self.hints.of_request(&self.activity(busy.unwrap_or(CONSUME)), code, reply_text);
                self.fail(error);
            }
        }
    }

    fn on_channel(&mut self, number: u16, class: AMQPClass) -> Result<(), AmqpProtocolError> {
        if !self.contents[index(number)].is_none() {
            return Err(AmqpProtocolError("received an AMQP method frame in the middle of a message's content"));
        }
        match class {
            AMQPClass::Channel(channel::AMQPMethod::Close(close)) => {
                self.on_channel_close(number, close.reply_code, close.reply_text.as_str());
                Ok(())
            }
            AMQPClass::Channel(channel::AMQPMethod::Flow(flow)) => {
                let ok = channel::AMQPMethod::FlowOk(channel::FlowOk { active: flow.active });
                self.writer.method(number, AMQPClass::Channel(ok));
                self.blocked = (!flow.active).then(|| "the broker paused publishing (flow control)".to_owned());
                self.write_frames();
                Ok(())
            }
            AMQPClass::Basic(basic::AMQPMethod::Deliver(deliver)) => {
                self.contents[index(number)].begin(MessageCause::Delivered(deliver))
            }
            AMQPClass::Basic(basic::AMQPMethod::Return(_)) => {
                self.contents[index(number)].begin(MessageCause::Returned)
            }
            AMQPClass::Basic(basic::AMQPMethod::Ack(ack)) => {
                self.on_confirm(number, ack.delivery_tag, ack.multiple, BrokerOutcome::Confirmed)
            }
            AMQPClass::Basic(basic::AMQPMethod::Nack(nack)) => {
                self.on_confirm(number, nack.delivery_tag, nack.multiple, BrokerOutcome::Failed)
            }
            AMQPClass::Basic(basic::AMQPMethod::Cancel(cancel)) => {
                self.on_cancelled(cancel.consumer_tag.as_str());
                Ok(())
            }
            reply => {
                let pending = &mut self.pending_requests[index(number)];
                let position = pending.iter().position(|request| request.matches_reply(&reply));
                let request = position.and_then(|at| pending.remove(at)).ok_or(UNEXPECTED_METHOD)?;
                match reply {
                    AMQPClass::Queue(queue::AMQPMethod::DeclareOk(ok)) => {
                        self.on_reply(&request, ok.message_count, ok.consumer_count)
                    }
                    _ => self.on_reply(&request, 0, 0),
                }
                Ok(())
            }
        }
    }

    /// Handles a `channel.close` from the broker.
    pub(super) fn on_channel_close(&mut self, number: u16, code: u16, reply_text: &str) {
        if self.retry_declarations(number, code, reply_text) {
            return;
        }
        let error = self.hints.of_request(&self.activity(number), code, reply_text);
        if matches!(self.phase, SessionPhase::Closing) {
            // We are already closing the connection, so the channel error can be ignored.
            // Still send the channel's `close-ok`, because the broker waits for it before
            // confirming that the connection is closed.
            let ok = channel::AMQPMethod::CloseOk(channel::CloseOk {});
            self.writer.method(number, AMQPClass::Channel(ok));
        } else {
            self.fail(error);
        }
    }

    pub(super) fn on_confirm(
        &mut self,
        number: u16,
        tag: u64,
        multiple: bool,
        outcome: BrokerOutcome,
    ) -> Result<(), AmqpProtocolError> {
        match number {
            PUBLISH => self.outbox.confirm(tag, multiple, outcome),
            LOG => self.on_mark_confirmed(outcome),
            _ => return Err(UNEXPECTED_METHOD),
        }
        Ok(())
    }

    pub(super) fn on_message(&mut self, number: u16, message: AmqpMessage) -> Result<(), AmqpProtocolError> {
        match (number, message.cause) {
            (PUBLISH, MessageCause::Returned) => self.outbox.note_returned(message.header.id.as_deref()),
            (LOG, MessageCause::Returned) => self.on_mark_returned(),
            (LOG, MessageCause::Delivered(deliver)) => {
                self.on_logged(deliver.delivery_tag, &message.header, message.body)
            }
            (CONSUME, MessageCause::Delivered(deliver)) => {
                return self.on_delivered(&deliver, message.header, message.body);
            }
            _ => return Err(UNEXPECTED_METHOD),
        }
        Ok(())
    }

    /// Describes the activity on channel `number` for an error message: its oldest pending request,
    /// or the channel's general purpose if no request is pending.
    pub(super) fn activity(&self, number: u16) -> String {
        match self.pending_requests[index(number)].front() {
            Some(request) => request.describe(&self.options.names, &self.inbox),
            None if number == PUBLISH => "publishing".to_owned(),
            None if number == LOG => format!("reading {}", self.options.names.log),
            None => "consuming".to_owned(),
        }
    }
}
