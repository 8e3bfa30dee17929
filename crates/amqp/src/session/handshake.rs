//! Brings a session from `connection.start` to ready. It authenticates, declares the queues, and
//! asks any older session to stop consuming this replica's inbox.
//!
//! Requests are pipelined, because round trips to the broker dominate a cold start.

use crate::{PREFETCH, Queue, QueueType, Refusal, TAKE_OVER_MAX, is_of_no_queue, is_of_other_type};
use amq_protocol::protocol::{AMQPClass, basic, channel, confirm, connection, exchange, queue};
use amq_protocol::types::{AMQPValue, FieldTable};

use super::header::ConnectionStart;
use super::reader::AmqpProtocolError;
use super::request::{AmqpRequest, COMBINER_TAG, INBOX_TAG};
use super::writer::table;
use super::{
    AmqpSession, CHANNELS, CONNECTION, CONSUME, FRAME_BYTES_MAX, PUBLISH, SessionEvent, UNEXPECTED_METHOD, index,
};

/// The lifecycle phase of a session. Times are on the host's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionPhase {
    /// Waiting for the broker's `connection.start`.
    AwaitingStart {
        deadline_ms: u64,
    },
    /// Authenticating and opening the vhost.
    Authenticating {
        deadline_ms: u64,
    },
    /// Declaring the exchange, queues and bindings.
    Declaring {
        deadline_ms: u64,
    },
    /// We have asked an older session to stop consuming this replica's inbox, and are waiting for
    /// it to do so. We next poll the inbox's consumer count at `poll_ms`, and stop waiting at
    /// `until_ms`.
    TakingOver {
        deadline_ms: u64,
        until_ms: u64,
        poll_ms: u64,
    },
    /// Starting the consumers.
    Consuming {
        deadline_ms: u64,
    },
    Ready,
    /// We are closing the consuming channel before a freeze.
    Suspending,
    /// The connection is open, but has no consumers.
    Suspended,
    /// We have sent `connection.close` and await the reply.
    Closing,
    /// The final event has been queued.
    Over,
}

/// The interval for polling whether an older session has released the inbox, in milliseconds.
const TAKEOVER_POLL_MS: u64 = 20;
/// The lowest `frame_max` that AMQP allows, in bytes.
const FRAME_BYTES_MIN: usize = 4_096;

impl SessionPhase {
    /// Returns the deadline for becoming ready, or `None` once the handshake is over.
    pub(super) fn deadline_ms(&self) -> Option<u64> {
        match *self {
            Self::AwaitingStart { deadline_ms }
            | Self::Authenticating { deadline_ms }
            | Self::Declaring { deadline_ms }
            | Self::TakingOver { deadline_ms, .. }
            | Self::Consuming { deadline_ms } => Some(deadline_ms),
            Self::Ready | Self::Suspending | Self::Suspended | Self::Closing | Self::Over => None,
        }
    }

    /// Returns the time of this phase's next timer.
    pub(super) fn next_ms(&self) -> Option<u64> {
        match *self {
            Self::TakingOver { deadline_ms, poll_ms, .. } => Some(deadline_ms.min(poll_ms)),
            _ => self.deadline_ms(),
        }
    }

    /// Returns whether the broker may have consumers registered for this session.
    pub(super) fn may_consume(&self) -> bool {
        matches!(self, Self::Consuming { .. } | Self::Ready | Self::Suspending | Self::Closing)
    }

    /// Returns whether channels are open or being opened.
    pub(super) fn has_channels(&self) -> bool {
        !matches!(self, Self::AwaitingStart { .. } | Self::Authenticating { .. } | Self::Over)
    }
}

impl AmqpSession {
    pub(super) fn on_start(&mut self, start: &ConnectionStart) -> Result<(), AmqpProtocolError> {
        let SessionPhase::AwaitingStart { deadline_ms } = self.phase else { return Err(UNEXPECTED_METHOD) };
        if start.version != (0, 9) {
            return Err(AmqpProtocolError("unsupported protocol version"));
        }
        if !start.offers_plain {
            let address = &self.options.address;
            let reason = format!(
                "{address} does not offer password authentication (PLAIN); enable it in the broker's configuration"
            );
            self.fail(Refusal::Refused(reason));
            return Ok(());
        }
        self.unlimited = start.unlimited;
        let address = &self.options.address;
        let response = format!("\0{}\0{}", address.user, address.password);
        let start_ok = connection::StartOk {
            client_properties: client_properties(&self.options.names.everyone),
            mechanism: "PLAIN".into(),
            response: response.as_str().into(),
            locale: "en_US".into(),
        };
        self.writer.method(CONNECTION, AMQPClass::Connection(connection::AMQPMethod::StartOk(start_ok)));
        self.phase = SessionPhase::Authenticating { deadline_ms };
        Ok(())
    }

    pub(super) fn on_tune(&mut self, tune: &connection::Tune) -> Result<(), AmqpProtocolError> {
        if !matches!(self.phase, SessionPhase::Authenticating { .. }) {
            return Err(UNEXPECTED_METHOD);
        }
        // A `frame_max` of 0 means that the broker has no limit.
        let theirs = if tune.frame_max == 0 { FRAME_BYTES_MAX } else { tune.frame_max as usize };
        let frame_max = theirs.min(FRAME_BYTES_MAX);
        if frame_max < FRAME_BYTES_MIN {
            return Err(AmqpProtocolError("the broker's maximum frame size is below the AMQP minimum"));
        }
        if tune.channel_max != 0 && usize::from(tune.channel_max) < CHANNELS {
            let reason = format!(
                "{} allows {} channels per connection, but {CHANNELS} are needed; raise its `channel_max`",
                self.options.address, tune.channel_max
            );
            self.fail(Refusal::Refused(reason));
            return Ok(());
        }
        self.reader.set_frame_max(frame_max);
        self.writer.set_frame_max(frame_max);
        let ours_s = self.options.address.heartbeat_s.unwrap_or(self.options.heartbeat_s);
        let heartbeat = self.heartbeats.negotiate(ours_s, tune.heartbeat);
        let tune_ok = connection::TuneOk {
            channel_max: u16::try_from(CHANNELS).expect("the channel count fits in u16"),
            frame_max: u32::try_from(frame_max).expect("frame_max is at most FRAME_BYTES_MAX"),
            heartbeat,
        };
        self.writer.method(CONNECTION, AMQPClass::Connection(connection::AMQPMethod::TuneOk(tune_ok)));
        let open = connection::Open { virtual_host: self.options.address.vhost.as_str().into() };
        self.writer.method(CONNECTION, AMQPClass::Connection(connection::AMQPMethod::Open(open)));
        Ok(())
    }

    pub(super) fn on_open_ok(&mut self) -> Result<(), AmqpProtocolError> {
        let SessionPhase::Authenticating { deadline_ms } = self.phase else { return Err(UNEXPECTED_METHOD) };
        self.phase = SessionPhase::Declaring { deadline_ms };
        for number in [PUBLISH, CONSUME] {
            self.open_channel(number);
        }
        self.enable_confirms(PUBLISH);
        if self.options.bounds.log_bytes > 0 {
            self.declare_passive(CONSUME, AmqpRequest::FindLog, &self.options.names.log.clone());
            if self.expects_inbox {
                self.declare_passive(CONSUME, AmqpRequest::FindInbox, &self.inbox.clone());
            }
        }
        self.declare();
        Ok(())
    }

    /// Sends the declarations of the exchange, all queues and their bindings.
    fn declare(&mut self) {
        let declare = exchange::Declare {
            exchange: self.options.names.everyone.as_str().into(),
            kind: "fanout".into(),
            durable: true,
            ..exchange::Declare::default()
        };
        let class = AMQPClass::Exchange(exchange::AMQPMethod::Declare(declare));
        self.send_request(CONSUME, AmqpRequest::DeclareExchange, class);
        self.queues().into_iter().for_each(|queue| self.declare_queue(queue));
    }

    fn queues(&self) -> Vec<Queue> {
        let Self { options: opening, .. } = self;
        let mut queues = Queue::shared(&opening.names, &opening.bounds);
        let mut inbox = Queue::inbox(&opening.names, &opening.name, &opening.bounds, opening.inbox_expires_ms);
        if self.has_exclusive_inbox {
            inbox.queue_type = Some(QueueType::Classic);
        }
        queues.push(inbox);
        queues
    }

    /// Retries declaring the queues if the broker closed a channel with a recoverable error.
    /// Returns whether it retried.
    ///
    /// Two errors are recoverable: the log or the inbox does not exist, or a queue exists with
    /// another type. In the second case, that queue is declared with the next argument list from
    /// `Queue::ways`.
    pub(super) fn retry_declarations(&mut self, number: u16, code: u16, reply_text: &str) -> bool {
        let is_declaring = number == CONSUME && matches!(self.phase, SessionPhase::Declaring { .. });
        match self.pending_requests[index(number)].front() {
            Some(AmqpRequest::FindLog | AmqpRequest::FindInbox) if is_declaring && is_of_no_queue(code, reply_text) => {
                self.log_was_absent = true
            }
            Some(AmqpRequest::Declare(rejected)) if is_declaring && is_of_other_type(code, reply_text) => {
                let queue = self.queues().into_iter().find(|queue| queue.name == *rejected);
                let variant = self.declaration_variants.entry(rejected.clone()).or_default();
                *variant += 1;
                if *variant >= queue.map_or(0, |queue| queue.ways(self.unlimited).len()) {
                    return false;
                }
            }
            _ => return false,
        }
        // The broker discards the requests that were pipelined after the failed one.
        self.pending_requests[index(number)].clear();
        let ok = channel::AMQPMethod::CloseOk(channel::CloseOk {});
        self.writer.method(number, AMQPClass::Channel(ok));
        self.open_channel(number);
        self.declare();
        true
    }

    /// Returns whether the broker log was missing when this session connected, and clears that
    /// flag.
    pub fn take_absent_log(&mut self) -> bool {
        std::mem::take(&mut self.log_was_absent)
    }

    pub(super) fn open_channel(&mut self, number: u16) {
        let open = channel::AMQPMethod::Open(channel::Open {});
        self.send_request(number, AmqpRequest::OpenChannel, AMQPClass::Channel(open));
    }

    pub(super) fn enable_confirms(&mut self, number: u16) {
        // A library enables confirms as part of opening the channel.
        if self.writer.is_library() {
            return;
        }
        let select = confirm::AMQPMethod::Select(confirm::Select { nowait: false });
        self.send_request(number, AmqpRequest::Confirms, AMQPClass::Confirm(select));
    }

    fn declare_queue(&mut self, queue: Queue) {
        let exclusive = self.has_exclusive_inbox && queue.name == self.inbox;
        let declare = queue::Declare {
            queue: queue.name.as_str().into(),
            durable: !exclusive,
            exclusive,
            arguments: table(
                &queue.ways(self.unlimited)[self.declaration_variants.get(&queue.name).copied().unwrap_or_default()],
            ),
            ..queue::Declare::default()
        };
        let class = AMQPClass::Queue(queue::AMQPMethod::Declare(declare));
        self.send_request(CONSUME, AmqpRequest::Declare(queue.name.clone()), class);
        if queue.hears_everyone {
            let bind = queue::Bind {
                queue: queue.name.as_str().into(),
                exchange: self.options.names.everyone.as_str().into(),
                ..queue::Bind::default()
            };
            self.send_request(CONSUME, AmqpRequest::Bind(queue.name), AMQPClass::Queue(queue::AMQPMethod::Bind(bind)));
        }
    }

    pub(super) fn send_delete_inbox(&mut self) {
        let delete = queue::Delete { queue: self.inbox.as_str().into(), ..queue::Delete::default() };
        self.send_request(PUBLISH, AmqpRequest::DeleteInbox, AMQPClass::Queue(queue::AMQPMethod::Delete(delete)));
    }

    pub(super) fn declare_passive(&mut self, number: u16, request: AmqpRequest, queue: &str) {
        let declare = queue::Declare { queue: queue.into(), passive: true, ..queue::Declare::default() };
        self.send_request(number, request, AMQPClass::Queue(queue::AMQPMethod::Declare(declare)));
    }

    pub(super) fn start_consumer(
        &mut self,
        number: u16,
        tag: &'static str,
        queue: &str,
        prefetch: u16,
        arguments: FieldTable,
    ) {
        if !self.has_spare_channel {
            self.set_prefetch(number, AmqpRequest::Prefetch, prefetch);
        }
        let consume =
            basic::Consume { queue: queue.into(), consumer_tag: tag.into(), arguments, ..basic::Consume::default() };
        self.send_request(number, AmqpRequest::Consume(tag), AMQPClass::Basic(basic::AMQPMethod::Consume(consume)));
    }

    pub(super) fn set_prefetch(&mut self, number: u16, request: AmqpRequest, prefetch: u16) {
        // With `global: false`, the limit applies separately to each consumer created afterwards.
        let qos = basic::Qos { prefetch_count: prefetch, global: false };
        self.send_request(number, request, AMQPClass::Basic(basic::AMQPMethod::Qos(qos)));
    }

    /// Handles the broker's reply to a pending request. The counts are those of a declared queue.
    pub(super) fn on_reply(&mut self, request: &AmqpRequest, messages: u32, consumers: u32) {
        match request {
            AmqpRequest::Consume(tag) => self.on_consuming(tag),
            AmqpRequest::Cancel(tag) => self.on_cancel_ok(tag),
            AmqpRequest::CloseChannel => self.on_log_closed(),
            AmqpRequest::CountServers => self.events.push_back(SessionEvent::Servers(consumers)),
            AmqpRequest::Suspend => self.on_suspended(),
            AmqpRequest::Declare(queue) if *queue == self.options.names.anyone => self.servers = consumers,
            AmqpRequest::Declare(queue) if *queue != self.inbox => {}
            AmqpRequest::Declare(_) | AmqpRequest::PollInbox => {
                (self.backlog, self.inbox_consumers) = (messages, consumers)
            }
            _ => {}
        }
    }

    /// Moves to the next handshake phase once all pending requests have their replies.
    pub(super) fn advance_handshake(&mut self) {
        if self.pending_requests.iter().any(|pending| !pending.is_empty()) {
            return;
        }
        match self.phase {
            SessionPhase::Declaring { deadline_ms } if self.inbox_consumers == 0 => self.start_consumers(deadline_ms),
            SessionPhase::Declaring { deadline_ms } => {
                self.outbox.take_over(&self.inbox, &self.options.birth, &mut self.writer);
                let wait_ms = u64::try_from(TAKE_OVER_MAX.as_millis()).expect("the timeout fits in u64");
                let until_ms = self.now_ms + wait_ms;
                self.phase =
                    SessionPhase::TakingOver { deadline_ms, until_ms, poll_ms: self.now_ms + TAKEOVER_POLL_MS };
            }
            SessionPhase::TakingOver { deadline_ms, until_ms, .. }
                if self.inbox_consumers == 0 || self.now_ms >= until_ms =>
            {
                self.start_consumers(deadline_ms);
            }
            SessionPhase::TakingOver { deadline_ms, until_ms, poll_ms } if self.now_ms >= poll_ms => {
                self.declare_passive(CONSUME, AmqpRequest::PollInbox, &self.inbox.clone());
                self.phase =
                    SessionPhase::TakingOver { deadline_ms, until_ms, poll_ms: self.now_ms + TAKEOVER_POLL_MS };
            }
            SessionPhase::Consuming { .. } => {
                self.phase = SessionPhase::Ready;
                // `Ready` must be the first event, so insert it at the front. Events may already be
                // queued, because one queue's consumer can receive messages while another's is
                // still starting.
                self.events.push_front(SessionEvent::Ready { backlog: self.backlog, servers: self.servers });
                self.write_frames();
            }
            SessionPhase::AwaitingStart { .. }
            | SessionPhase::Authenticating { .. }
            | SessionPhase::TakingOver { .. }
            | SessionPhase::Ready
            | SessionPhase::Suspending
            | SessionPhase::Suspended
            | SessionPhase::Closing
            | SessionPhase::Over => {}
        }
    }

    fn start_consumers(&mut self, deadline_ms: u64) {
        self.phase = SessionPhase::Consuming { deadline_ms };
        let priority = table(&Queue::inbox_consumer(&self.options.birth));
        let (inbox, combiner) = (self.inbox.clone(), self.options.names.combiner.clone());
        self.start_consumer(CONSUME, INBOX_TAG, &inbox, PREFETCH, priority);
        self.start_consumer(CONSUME, COMBINER_TAG, &combiner, PREFETCH, FieldTable::default());
        self.has_spare_channel = false;
    }
}

/// Builds the client properties: the name shown to broker operators, and the protocol extensions
/// that we support.
fn client_properties(cluster: &str) -> FieldTable {
    let mut capabilities = FieldTable::default();
    for capability in [
        // Without this capability, the broker reports a wrong password by just closing the socket.
        "authentication_failure_close",
        "basic.nack",
        "connection.blocked",
        "consumer_cancel_notify",
        "publisher_confirms",
    ] {
        capabilities.insert(capability.into(), AMQPValue::Boolean(true));
    }
    let mut properties = FieldTable::default();
    let word = |word: &str| AMQPValue::LongString(word.into());
    properties.insert("product".into(), word("Dayfly"));
    properties.insert("version".into(), word(env!("CARGO_PKG_VERSION")));
    properties.insert("connection_name".into(), word(&format!("dayfly {cluster}")));
    properties.insert("capabilities".into(), AMQPValue::FieldTable(capabilities));
    properties
}
