//! Reads the broker log, the stream of past broadcasts. The stream does not report its end, so the
//! reader first publishes a marker message, then reads from the beginning up to that marker.

use crate::{Ack, LOG_MARK, LOG_MARK_BODY, LOG_PREFETCH, LOG_START, LogMark, Logged, Refusal};
use amq_protocol::protocol::basic::{self, AMQPProperties};
use amq_protocol::protocol::{AMQPClass, channel};

use super::consuming;
use super::handshake::SessionPhase;
use super::header::Header;
use super::request::{AmqpRequest, LOG_TAG};
use super::writer::table;
use super::{AmqpSession, BrokerOutcome, LOG, LOG_BATCH_BYTES_MAX, LOG_BATCH_MESSAGES_MAX, SUCCESS, SessionEvent};

/// The progress of reading the broker log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogReadState {
    Closed,
    /// The end marker, a message that shows this reader where to stop, has been published to the
    /// log and awaits the broker's confirm.
    Marking(LogMark),
    /// The log is being consumed. `upto` is the tag of the latest delivery.
    Reading {
        mark: LogMark,
        upto: u64,
    },
    /// The read has reached the end of the log, and its channel is closing. If the host has
    /// requested another read meanwhile, `next` identifies the message that will mark the end of
    /// that read.
    Closing {
        next: Option<LogMark>,
    },
}

impl AmqpSession {
    pub(super) fn open_log(&mut self, random: u64) {
        if self.options.bounds.log_bytes == 0 {
            self.events.push_back(SessionEvent::LogEnd);
            return;
        }
        let mark = LogMark { random };
        match &mut self.log_read {
            LogReadState::Closed => self.publish_mark(mark),
            LogReadState::Closing { next } => *next = Some(mark),
            LogReadState::Marking(_) | LogReadState::Reading { .. } => {}
        }
    }

    fn publish_mark(&mut self, mark: LogMark) {
        self.log_read = LogReadState::Marking(mark);
        self.open_channel(LOG);
        self.enable_confirms(LOG);
        let properties = AMQPProperties::default().with_type(LOG_MARK.into()).with_message_id(mark.to_string().into());
        let routing_key = self.options.names.log.as_str().into();
        let publish = basic::Publish { routing_key, mandatory: true, ..basic::Publish::default() };
        self.writer.message(LOG, publish, properties, LOG_MARK_BODY);
    }

    pub(super) fn on_mark_confirmed(&mut self, outcome: BrokerOutcome) {
        match (self.log_read, outcome) {
            (LogReadState::Marking(mark), BrokerOutcome::Confirmed) => {
                self.log_read = LogReadState::Reading { mark, upto: 0 };
                let log = self.options.names.log.clone();
                self.start_consumer(LOG, LOG_TAG, &log, LOG_PREFETCH, table(&LOG_START));
            }
            (LogReadState::Marking(_), BrokerOutcome::Failed | BrokerOutcome::Unroutable) => self.on_mark_returned(),
            (LogReadState::Closed | LogReadState::Reading { .. } | LogReadState::Closing { .. }, _) => {}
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
        // Ignore deliveries unless a read is in progress. The broker can still deliver messages
        // after the read has finished, until the channel is closed.
        let LogReadState::Reading { mark, .. } = self.log_read else { return };
        if matches!(self.phase, SessionPhase::Closing) {
            return;
        }
        self.log_read = LogReadState::Reading { mark, upto: tag };
        match mark.tell(header.kind.as_deref(), header.id.as_deref()) {
            Logged::Message => self.add_logged(body),
            Logged::ForeignMark => {
                // Stream messages are normally acknowledged when the host takes a batch of them.
                // This message only marks where another reader stops, so it is never put in a
                // batch. Acknowledge it now, unless a batch is pending, whose cumulative ack will
                // include it.
                if !self.events.iter().any(|event| matches!(event, SessionEvent::LogBatch(_))) {
                    self.acknowledge_log();
                }
            }
            Logged::OwnMark => {
                self.events.push_back(SessionEvent::LogEnd);
                self.log_read = LogReadState::Closing { next: None };
                let close =
                    channel::Close { reply_code: SUCCESS, reply_text: "read".into(), class_id: 0, method_id: 0 };
                let class = AMQPClass::Channel(channel::AMQPMethod::Close(close));
                self.send_request(LOG, AmqpRequest::CloseChannel, class);
            }
        }
    }

    fn add_logged(&mut self, body: Vec<u8>) {
        let last = self.events.iter_mut().rev().find_map(|event| match event {
            SessionEvent::LogBatch(batch) => Some(batch),
            _ => None,
        });
        if let Some(batch) = last
            && batch.len() < LOG_BATCH_MESSAGES_MAX
            && batch.iter().map(Vec::len).sum::<usize>() + body.len() <= LOG_BATCH_BYTES_MAX
        {
            batch.push(body);
        } else {
            self.events.push_back(SessionEvent::LogBatch(vec![body]));
        }
    }

    /// Acknowledges the log deliveries once the host has taken all batches, so that the broker
    /// sends more. Acknowledging does not remove messages from a stream.
    pub(super) fn acknowledge_log(&mut self) {
        let LogReadState::Reading { upto, .. } = self.log_read else { return };
        if upto > 0 && !self.events.iter().any(|event| matches!(event, SessionEvent::LogBatch(_))) {
            self.writer.method(LOG, consuming::method(Ack { tag: upto, multiple: true }));
        }
    }

    pub(super) fn on_log_closed(&mut self) {
        if let LogReadState::Closing { next } = std::mem::replace(&mut self.log_read, LogReadState::Closed)
            && let Some(mark) = next
        {
            self.publish_mark(mark);
        }
    }
}
