//! Runs a [`LogPass`] on the session's log channel. A consumer cannot change its offset, so the
//! channel is closed and opened again for each one.

use crate::{Ack, LOG_MARK, LOG_MARK_BODY, LOG_PREFETCH, LogCursor, LogMessage, LogPass, LogSeek, LogStep, Refusal};
use amq_protocol::protocol::basic::{self, AMQPProperties};
use amq_protocol::protocol::{AMQPClass, channel};

use super::consuming;
use super::handshake::SessionPhase;
use super::header::Header;
use super::request::{AmqpRequest, LOG_TAG};
use super::writer::table;
use super::{
    AmqpSession, BrokerOutcome, LOG, LOG_BATCH_BYTES_MAX, LOG_BATCH_MESSAGES_MAX, SUCCESS, SessionEvent, index,
};

/// Skipped messages are acknowledged in groups of this size, well within the prefetch count.
const SKIPPED_PER_ACK: u64 = 64;
/// Minimum storage overhead per message in a RabbitMQ stream, in bytes.
const MESSAGE_OVERHEAD_BYTES: u64 = 170;

/// The state of the log channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogReadState {
    Closed,
    /// The log is being consumed. `upto` is the tag of the latest delivery.
    Reading {
        pass: LogPass,
        upto: u64,
    },
    /// The channel is closing. `next` is the consumer to start afterwards.
    Closing {
        next: Option<(LogPass, LogSeek)>,
    },
}

impl AmqpSession {
    pub(super) fn open_log(&mut self, cursor: LogCursor, random: u64) {
        self.stop_reading_log();
        self.log_read_bytes = 0;
        if self.options.bounds.log_bytes == 0 {
            return self.events.push_back(SessionEvent::LogEnd(cursor));
        }
        self.replace_log_consumer(Some((LogPass::new(cursor, random), LogSeek::Next)));
    }

    /// Ends the read of the broker log, if there is one, and discards its pending events.
    pub fn stop_reading_log(&mut self) {
        self.events.retain(|event| !matches!(event, SessionEvent::LogBatch(..) | SessionEvent::LogEnd(_)));
        if self.phase == SessionPhase::Ready {
            self.replace_log_consumer(None);
        }
    }

    fn replace_log_consumer(&mut self, next: Option<(LogPass, LogSeek)>) {
        match (self.log_read, next) {
            (LogReadState::Closed, None) => {}
            (LogReadState::Closed, Some((pass, seek))) => self.consume_log(pass, seek),
            (LogReadState::Closing { .. }, _) => self.log_read = LogReadState::Closing { next },
            (LogReadState::Reading { .. }, _) => {
                self.log_read = LogReadState::Closing { next };
                let close =
                    channel::Close { reply_code: SUCCESS, reply_text: "read".into(), class_id: 0, method_id: 0 };
                let class = AMQPClass::Channel(channel::AMQPMethod::Close(close));
                self.send_request(LOG, AmqpRequest::CloseChannel, class);
            }
        }
    }

    fn consume_log(&mut self, pass: LogPass, seek: LogSeek) {
        self.log_read = LogReadState::Reading { pass, upto: 0 };
        self.open_channel(LOG);
        let log = self.options.names.log.clone();
        if seek != LogSeek::Next {
            return self.start_consumer(LOG, LOG_TAG, &log, LOG_PREFETCH, table(&seek.arguments()));
        }
        self.enable_confirms(LOG);
        // The broker handles a channel's methods in order, so the consumer receives the marker.
        self.start_consumer(LOG, LOG_TAG, &log, LOG_PREFETCH, table(&seek.arguments()));
        let id = pass.mark().to_string();
        let properties = AMQPProperties::default().with_type(LOG_MARK.into()).with_message_id(id.into());
        let publish = basic::Publish { routing_key: log.as_str().into(), mandatory: true, ..basic::Publish::default() };
        self.writer.message(LOG, publish, properties, LOG_MARK_BODY);
    }

    pub(super) fn on_mark_confirmed(&mut self, outcome: BrokerOutcome) {
        if outcome != BrokerOutcome::Confirmed && matches!(self.log_read, LogReadState::Reading { .. }) {
            self.on_mark_returned();
        }
    }

    /// Fails the session after the broker returns our end-of-log marker as unroutable, which means
    /// that the log was deleted after we declared it.
    pub(super) fn on_mark_returned(&mut self) {
        let reason = format!(
            "the broker log {} no longer exists: the broker could not route a message to it",
            self.options.names.log
        );
        self.fail(Refusal::Unreachable(reason));
    }

    pub(super) fn on_logged(&mut self, tag: u64, header: &Header, body: Vec<u8>) {
        // The broker can still deliver messages after a consumer has finished, until the channel is
        // closed.
        let (LogReadState::Reading { pass, upto }, SessionPhase::Ready) = (&mut self.log_read, self.phase) else {
            return;
        };
        let (kind, id) = (header.kind.as_deref(), header.id.as_deref());
        let step = pass.handle(LogMessage { offset: header.offset, kind, id, body: &body });
        *upto = tag;
        let pass = *pass;
        match step {
            LogStep::Skip if tag.is_multiple_of(SKIPPED_PER_ACK) => self.acknowledge_log(),
            LogStep::Skip => {}
            LogStep::Replay => self.add_logged(Some(body), pass.cursor()),
            LogStep::Seek(seek) => {
                self.add_logged(None, pass.cursor());
                self.replace_log_consumer(Some((pass, seek)));
            }
            LogStep::End => {
                self.check_truncation(&pass);
                self.events.push_back(SessionEvent::LogEnd(pass.cursor()));
                self.replace_log_consumer(None);
            }
        }
    }

    /// A full log drops only its oldest sixteenth, so it normally stays close to its limit.
    fn check_truncation(&mut self, pass: &LogPass) {
        if pass.dropped() > 0 && self.log_read_bytes < self.options.bounds.log_bytes / 2 {
            self.warnings.push(format!(
                "the broker truncated the broker log to {} KiB, below its configured size, so part of the database \
                 may be lost: a policy that matches all queues (max-length-bytes, max-age) also applies to the log",
                self.log_read_bytes >> 10
            ));
        }
    }

    fn add_logged(&mut self, body: Option<Vec<u8>>, cursor: LogCursor) {
        self.log_read_bytes += body.as_ref().map_or(0, |body| body.len() as u64 + MESSAGE_OVERHEAD_BYTES);
        let last = self.events.iter_mut().rev().find_map(|event| match event {
            SessionEvent::LogBatch(batch, cursor) => Some((batch, cursor)),
            _ => None,
        });
        if let Some((batch, after_batch)) = last
            && batch.len() < LOG_BATCH_MESSAGES_MAX
            && batch.iter().chain(&body).map(Vec::len).sum::<usize>() <= LOG_BATCH_BYTES_MAX
        {
            batch.extend(body);
            *after_batch = cursor;
        } else {
            self.events.push_back(SessionEvent::LogBatch(Vec::from_iter(body), cursor));
        }
    }

    /// Acknowledges the log deliveries once the host has taken all batches, so that the broker
    /// sends more. Acknowledging does not remove messages from a stream.
    pub(super) fn acknowledge_log(&mut self) {
        let LogReadState::Reading { upto: upto @ 1.., .. } = &mut self.log_read else { return };
        if !self.events.iter().any(|event| matches!(event, SessionEvent::LogBatch(..))) {
            self.writer.method(LOG, consuming::method(Ack { tag: std::mem::take(upto), multiple: true }));
        }
    }

    pub(super) fn on_log_closed(&mut self) {
        // A channel that is closed early may never confirm its consumer.
        self.pending_requests[index(LOG)].clear();
        if let LogReadState::Closing { next } = std::mem::replace(&mut self.log_read, LogReadState::Closed) {
            self.replace_log_consumer(next.filter(|_| self.phase == SessionPhase::Ready));
        }
    }
}
