//! A sans-I/O AMQP 0-9-1 client that covers the subset a replica needs.
//!
//! It consumes bytes from the socket, and produces bytes to write and events. The caller supplies
//! time and randomness. It uses the same queue layout as hosts that have a full AMQP client.
//!
//! A host drives a connection as follows:
//!
//! 1. Create an [`AmqpSession`] and open a socket to its [`BrokerAddress`].
//! 2. Pass received bytes to [`AmqpSession::receive`], in chunks of any size.
//! 3. After *every* call, write the bytes from [`AmqpSession::outgoing`] to the socket.
//! 4. Call [`AmqpSession::next_event`] until it returns `None`.
//! 5. Call [`AmqpSession::tick`] at [`AmqpSession::next_tick_ms`], after reading any pending bytes.
//! 6. Call [`AmqpSession::socket_ended`] if the socket closes or fails.
//!
//! Reading before a tick matters because unread bytes count as a heartbeat from the broker.
//!
//! The final event is [`SessionEvent::Refused`], [`SessionEvent::Broken`],
//! [`SessionEvent::TakenOver`] or [`SessionEvent::Closed`]. The host then writes the remaining
//! bytes and drops the socket. The broker redelivers unacknowledged messages. Unconfirmed frames
//! ([`AmqpSession::take_unsettled`]) may or may not have arrived.
//!
//! [`SessionLink`] runs one session after another, over a socket or an AMQP library, and can keep a
//! connection open while the process is frozen.
//!
//! During a memory alarm the broker stops reading from a connection that has published. If the host
//! consumes on that connection too, its acknowledgements are not processed, and the messages are
//! redelivered to the next session.

mod address;
mod addresses;
mod command;
mod consuming;
mod content;
mod dispatch;
mod event;
mod handshake;
mod header;
mod heartbeat;
mod hints;
mod library;
mod link;
mod log_read;
mod outbox;
mod reader;
mod request;
mod suspension;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use crate::{AckTracker, DeliveryLimit, Hints, LogCursor, LogPosition, Refusal};
use amq_protocol::protocol::{AMQPClass, connection};

pub use address::BrokerAddress;
pub use addresses::BrokerAddresses;
pub use command::{
    ChannelCall, ChannelReport, LibraryDelivery, LibraryPublish, LinkTransport, TableValue, TransportCommand,
    TransportEvent, TransportFailure,
};
use consuming::AnyoneConsumer;
use content::MessageAssembly;
pub use event::{
    BrokerOutcome, LOG_BATCH_BYTES_MAX, LOG_BATCH_MESSAGES_MAX, SessionDelivery, SessionEvent, SessionFrame,
    SessionOptions,
};
use handshake::SessionPhase;
use heartbeat::HeartbeatTimers;
pub use hints::{HINTS, outbound_denied};
pub use link::{LinkSettings, SessionLink};
use log_read::LogReadState;
use outbox::SessionOutbox;
use reader::{AmqpFrameReader, AmqpProtocolError};
use request::AmqpRequest;
use writer::AmqpFrameWriter;

const UNEXPECTED_METHOD: AmqpProtocolError = AmqpProtocolError("received an unexpected method");

/// The channel for connection-level methods.
const CONNECTION: u16 = 0;
/// The channel for publishing. It is separate because publisher confirms apply to a whole channel.
const PUBLISH: u16 = 1;
/// The channel that consumes the replica's inbox, the shared queue of deltas to merge (`combiner`),
/// and the shared request queue (`anyone`).
const CONSUME: u16 = 2;
/// The channel that reads the broker log. It is only open during a read.
const LOG: u16 = 3;
/// The number of channels that a session uses, excluding channel 0.
const CHANNELS: usize = 3;

/// The maximum AMQP frame size that we propose, in bytes. It bounds the buffer for an incomplete
/// frame. Larger bodies are split across frames.
const FRAME_BYTES_MAX: usize = 128 << 10;

/// The prefix of the `message-id` of a broadcast whose writes are stored.
const STORED_WITH: &str = "stored-";

/// The AMQP reply code for a normal close.
const SUCCESS: u16 = 200;

/// The state of one replica's connection to the broker.
///
/// Memory use is bounded by the unconfirmed frames (which the replica limits by rejecting writes),
/// the deliveries allowed by the prefetch counts, one incomplete AMQP frame, and two batches of the
/// broker log.
#[derive(Debug)]
pub struct AmqpSession {
    options: SessionOptions,
    hints: Hints,
    /// Whether an earlier session declared the inbox. If it is gone, the log may have lost data too.
    expects_inbox: bool,
    /// See [`LinkSettings::has_exclusive_inbox`].
    has_exclusive_inbox: bool,
    /// Whether the consuming channel was reopened on suspending, with its prefetch count set, and
    /// has had no consumers since.
    has_spare_channel: bool,
    /// The name of this replica's inbox queue.
    inbox: String,
    now_ms: u64,
    phase: SessionPhase,
    reader: AmqpFrameReader,
    writer: AmqpFrameWriter,
    heartbeats: HeartbeatTimers,
    /// The requests that await a reply, per channel.
    pending_requests: [VecDeque<AmqpRequest>; CHANNELS],
    /// For each queue that already exists with another type, the alternative arguments to declare
    /// it with. Maps the queue name to an index into the list that [`crate::Queue::ways`] returns.
    declaration_variants: BTreeMap<String, usize>,
    /// The form of the `x-delivery-limit` queue argument that allows unlimited redeliveries on this
    /// broker. Derived from the broker version in `connection.start`.
    unlimited: DeliveryLimit,
    /// Whether the broker log was missing at connection time. `take_absent_log` clears the flag.
    log_was_absent: bool,
    /// Whether a message has come from another broker.
    is_federated: bool,
    /// The messages for the host to log.
    warnings: Vec<String>,
    /// The partially received message, per channel.
    contents: [MessageAssembly; CHANNELS],
    outbox: SessionOutbox,
    ack_tracker: AckTracker,
    /// The number of acknowledgements that are held back to be sent with the next outgoing frame,
    /// or at `ack_deadline_ms` at the latest.
    deferred_acks: u16,
    ack_deadline_ms: Option<u64>,
    /// The highest delivery tag received on the consuming channel. Acknowledging a higher tag would
    /// make the broker close the channel.
    last_tag: u64,
    anyone: AnyoneConsumer,
    log_read: LogReadState,
    /// The size of the messages in this pass over the log.
    log_read_bytes: u64,
    /// Set while the inbox is being deleted, so that the cancellation of its consumer is expected.
    deleting_inbox: bool,
    /// The reason why the broker has blocked publishing, or `None` if it has not.
    blocked: Option<String>,
    backlog: u32,
    inbox_consumers: u32,
    servers: u32,
    events: VecDeque<SessionEvent>,
}

impl AmqpSession {
    /// Creates a session and queues the protocol header for writing. `now_ms` may use any fixed
    /// epoch.
    pub fn new(options: SessionOptions, now_ms: u64) -> Self {
        let mut writer = AmqpFrameWriter::new(FRAME_BYTES_MAX);
        writer.protocol_header();
        let deadline_ms = now_ms.saturating_add(options.connect_ms);
        Self {
            hints: HINTS,
            expects_inbox: false,
            has_exclusive_inbox: false,
            has_spare_channel: false,
            inbox: options.names.inbox(&options.name),
            now_ms,
            phase: SessionPhase::AwaitingStart { deadline_ms },
            reader: AmqpFrameReader::new(FRAME_BYTES_MAX),
            writer,
            heartbeats: HeartbeatTimers::new(now_ms),
            pending_requests: Default::default(),
            declaration_variants: BTreeMap::new(),
            unlimited: DeliveryLimit::default(),
            log_was_absent: false,
            is_federated: false,
            warnings: Vec::new(),
            contents: Default::default(),
            outbox: SessionOutbox::new(),
            ack_tracker: AckTracker::default(),
            deferred_acks: 0,
            ack_deadline_ms: None,
            last_tag: 0,
            anyone: AnyoneConsumer::Idle { wanted: false },
            log_read: LogReadState::Closed,
            log_read_bytes: 0,
            deleting_inbox: false,
            blocked: None,
            backlog: 0,
            inbox_consumers: 0,
            servers: 0,
            events: VecDeque::new(),
            options,
        }
    }

    /// Returns a warning for the host to log, such as that the broker has truncated its log.
    pub fn take_warning(&mut self) -> Option<String> {
        self.warnings.pop()
    }

    /// Takes the bytes that the host must write to the socket next.
    pub fn outgoing(&mut self) -> Vec<u8> {
        if !self.writer.is_empty() {
            self.heartbeats.on_sent(self.now_ms);
            (self.deferred_acks, self.ack_deadline_ms) = (0, None);
        }
        self.writer.take()
    }

    /// Processes bytes read from the socket. They need not be aligned to frame boundaries.
    pub fn receive(&mut self, bytes: &[u8], now_ms: u64) {
        if self.is_over() {
            return;
        }
        self.now_ms = now_ms;
        self.heartbeats.on_received(now_ms);
        self.reader.push(bytes);
        while !self.is_over() {
            match self.reader.next().and_then(|incoming| incoming.map(|incoming| self.on_frame(incoming)).transpose()) {
                // Advance the handshake after each frame, because the next buffered frame may be
                // the reply to its next step.
                Ok(Some(())) => self.advance_handshake(),
                Ok(None) => break,
                Err(AmqpProtocolError(reason)) => self.on_fault(reason),
            }
        }
        self.progress();
    }

    /// Reports that the socket closed or failed, with the OS error text.
    pub fn socket_ended(&mut self, reason: &str) {
        let address = self.options.address.to_string();
        match self.phase {
            SessionPhase::Over => {}
            // The broker may close the socket without sending `close-ok`.
            SessionPhase::Closing => self.end(SessionEvent::Closed),
            SessionPhase::AwaitingStart { .. } => self.fail(self.hints.closed_in_handshake(&address, reason)),
            SessionPhase::Authenticating { .. } => {
                self.fail(Refusal::broke(&format!("connecting to {address}"), reason))
            }
            SessionPhase::Declaring { .. }
            | SessionPhase::TakingOver { .. }
            | SessionPhase::Consuming { .. }
            | SessionPhase::Ready
            | SessionPhase::Suspending
            | SessionPhase::Suspended => {
                let doing = self.activity(CONSUME);
                self.fail(Refusal::broke(&doing, reason));
            }
        }
    }

    /// Returns the next pending event, if any.
    pub fn next_event(&mut self) -> Option<SessionEvent> {
        if matches!(self.phase, SessionPhase::Consuming { .. }) {
            return None;
        }
        let event = self.events.pop_front();
        if let Some(SessionEvent::LogBatch(..)) = &event {
            self.acknowledge_log();
        }
        event
    }

    /// Queues a frame for publishing, in call order.
    ///
    /// Frames are buffered until the session is ready. A frame queued after the session has ended
    /// is never sent, and is returned by [`AmqpSession::take_unsettled`].
    pub fn publish(&mut self, frame: SessionFrame<'_>) {
        let logged = self.options.bounds.log_bytes > 0;
        self.outbox.push(frame, &self.options.names, logged);
        self.write_frames();
    }

    /// Sets where the replica's last complete pass over the broker log ended. See
    /// [`crate::Publication::kind`].
    pub fn set_replayed(&mut self, position: Option<LogPosition>) {
        self.outbox.replayed = position;
    }

    /// Returns the number of frames whose publish outcome is not known yet.
    pub fn in_flight(&self) -> usize {
        self.outbox.len()
    }

    /// Removes the unconfirmed frames after the session has ended, and returns their ids in order.
    /// They may or may not have reached the broker.
    pub fn take_unsettled(&mut self) -> Vec<u64> {
        self.outbox.take_unsettled()
    }

    /// Returns the reason if the broker currently blocks publishing. Frames are buffered meanwhile.
    pub fn blocked(&self) -> Option<&str> {
        self.blocked.as_deref()
    }

    /// Starts or stops consuming the shared request queue (`anyone`), which is initially not
    /// consumed. Stopping requeues the deliveries that the host has not taken yet.
    pub fn serve_anyone(&mut self, serve: bool) {
        self.want_anyone(serve);
        self.progress();
    }

    /// Acknowledges the deliveries with these tags. Unknown tags are ignored.
    pub fn acknowledge(&mut self, tags: &[u64]) {
        if !self.is_over() {
            let known = tags.iter().copied().filter(|tag| (1..=self.last_tag).contains(tag));
            for ack in self.ack_tracker.answer(known) {
                self.send_ack(ack);
            }
        }
    }

    /// Reads the broker log from `cursor` to its current end, instead of any read in progress. The
    /// session must be ready.
    ///
    /// Emits any number of [`SessionEvent::LogBatch`] events, then [`SessionEvent::LogEnd`]. A
    /// cluster without a log behaves as if the log were empty. To find the end, the session first
    /// publishes a marker message to the log. `random` distinguishes that marker from those of
    /// other readers.
    pub fn read_log(&mut self, cursor: LogCursor, random: u64) {
        if matches!(self.phase, SessionPhase::Ready) {
            self.open_log(cursor, random);
        }
    }

    /// Deletes the inbox when the replica leaves permanently. Call this on a ready session, before
    /// [`AmqpSession::close`].
    pub fn delete_inbox(&mut self) {
        if matches!(self.phase, SessionPhase::Ready | SessionPhase::Suspending | SessionPhase::Suspended)
            && !self.deleting_inbox
        {
            self.deleting_inbox = true;
            self.send_delete_inbox();
        }
    }

    /// Closes the connection gracefully. Unconfirmed frames may be lost, so the caller should first
    /// wait for their confirms, with a timeout.
    pub fn close(&mut self) {
        match self.phase {
            SessionPhase::Over | SessionPhase::Closing => {}
            // The handshake has not started, so there is no AMQP connection to close.
            SessionPhase::AwaitingStart { .. } => self.end(SessionEvent::Closed),
            SessionPhase::Authenticating { .. }
            | SessionPhase::Declaring { .. }
            | SessionPhase::TakingOver { .. }
            | SessionPhase::Consuming { .. }
            | SessionPhase::Ready
            | SessionPhase::Suspending
            | SessionPhase::Suspended => {
                self.phase = SessionPhase::Closing;
                self.drop_deliveries();
                self.send_close();
            }
        }
    }

    /// Handles expired timers: the connect timeout, heartbeats in both directions, and deferred
    /// acknowledgements.
    pub fn tick(&mut self, now_ms: u64) {
        if self.is_over() {
            return;
        }
        self.now_ms = now_ms;
        let address = self.options.address.to_string();
        if self.phase.deadline_ms().is_some_and(|deadline_ms| now_ms >= deadline_ms) {
            return self.fail(Refusal::too_slow(&address, self.options.connect_ms.into()));
        }
        if self.heartbeats.is_lost(now_ms) {
            let reason = format!("{address} missed its heartbeats");
            return self.fail(Refusal::Unreachable(reason));
        }
        if self.ack_deadline_ms.is_some_and(|at| at <= now_ms) {
            self.writer.release();
        }
        if self.heartbeats.is_due(now_ms) && self.writer.is_empty() {
            self.writer.heartbeat();
        }
        self.progress();
    }

    /// Returns the time by which [`AmqpSession::tick`] must be called, or `None` if no timer is
    /// pending.
    pub fn next_tick_ms(&self) -> Option<u64> {
        if self.is_over() {
            return None;
        }
        [self.heartbeats.next_ms(), self.phase.next_ms(), self.ack_deadline_ms].into_iter().flatten().min()
    }

    /// Returns whether the final event has been queued, even if the host has not taken it yet.
    pub fn is_over(&self) -> bool {
        matches!(self.phase, SessionPhase::Over)
    }

    fn send_request(&mut self, number: u16, request: AmqpRequest, class: AMQPClass) {
        self.writer.method(number, class);
        self.pending_requests[index(number)].push_back(request);
    }

    /// Advances the handshake, starts or stops the consumer of the shared request queue as needed,
    /// and emits new publish outcomes.
    fn progress(&mut self) {
        if self.is_over() {
            return;
        }
        self.advance_handshake();
        if matches!(self.phase, SessionPhase::Ready) {
            self.advance_anyone();
        }
        let settled = self.outbox.settled();
        if settled.is_empty() {
            return;
        }
        match self.events.back_mut() {
            Some(SessionEvent::Settled(others)) => others.extend(settled),
            Some(_) | None => self.events.push_back(SessionEvent::Settled(settled)),
        }
    }

    fn write_frames(&mut self) {
        if matches!(self.phase, SessionPhase::Ready) && self.blocked.is_none() {
            self.outbox.write(&mut self.writer);
            self.progress();
        }
    }

    fn send_close(&mut self) {
        let close = connection::Close { reply_code: SUCCESS, reply_text: "done".into(), class_id: 0, method_id: 0 };
        self.writer.method(CONNECTION, AMQPClass::Connection(connection::AMQPMethod::Close(close)));
    }

    fn on_fault(&mut self, reason: &str) {
        let address = self.options.address.to_string();
        match self.phase {
            SessionPhase::AwaitingStart { .. } => self.fail(self.hints.no_amqp(&address)),
            _ => self.fail(Refusal::Unreachable(format!("{address} violated the AMQP 0-9-1 protocol: {reason}"))),
        }
    }

    fn fail(&mut self, error: Refusal) {
        self.end(match error {
            Refusal::Refused(reason) => SessionEvent::Refused(reason),
            Refusal::Unreachable(reason) => SessionEvent::Broken(reason),
        });
    }

    fn end(&mut self, last: SessionEvent) {
        if self.is_over() {
            return;
        }
        self.drop_deliveries();
        let settled = self.outbox.settled();
        if !settled.is_empty() {
            self.events.push_back(SessionEvent::Settled(settled));
        }
        self.events.push_back(last);
        self.phase = SessionPhase::Over;
        self.reader = AmqpFrameReader::new(FRAME_BYTES_MAX);
    }

    /// Discards queued deliveries, which can no longer be acknowledged once the connection closes.
    fn drop_deliveries(&mut self) {
        self.events.retain(|event| {
            !matches!(event, SessionEvent::Delivered(_) | SessionEvent::LogBatch(..) | SessionEvent::LogEnd(_))
        });
    }
}

/// Returns the index of a channel in the per-channel arrays.
fn index(number: u16) -> usize {
    usize::from(number) - 1
}
