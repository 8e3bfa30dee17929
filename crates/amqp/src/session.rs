//! A sans-I/O AMQP 0-9-1 client that covers the subset a replica needs.
//!
//! It consumes bytes from the socket, and produces bytes to write and events. The caller supplies
//! time and randomness. It uses the same queue layout as hosts that have a full AMQP client.
//!
//! A host drives a connection as follows:
//!
//! 1. Create a [`Session`] and open a socket to its [`Address`].
//! 2. Pass received bytes to [`Session::take_in`], in chunks of any size.
//! 3. After *every* call, write the bytes from [`Session::outgoing`] to the socket.
//! 4. Call [`Session::next_event`] until it returns `None`.
//! 5. Call [`Session::tick`] at [`Session::next_tick_ms`], after reading any pending bytes.
//! 6. Call [`Session::socket_ended`] if the socket closes or fails.
//!
//! Reading before a tick matters because unread bytes count as a heartbeat from the broker.
//!
//! The final event is [`SessionEvent::Refused`], [`SessionEvent::Broken`],
//! [`SessionEvent::TakenOver`] or [`SessionEvent::Closed`]. The host then writes the remaining
//! bytes and drops the socket. The broker redelivers unacknowledged messages. Unconfirmed frames
//! ([`Session::give_up`]) may or may not have arrived.
//!
//! Unlike long-lived hosts, this client publishes and consumes on one connection. During a memory
//! alarm the broker stops reading from a connection that has published, so acknowledgements are not
//! processed and the messages are redelivered to the next session.

mod address;
mod consuming;
mod content;
mod dispatch;
mod event;
mod header;
mod hints;
mod journal;
mod opening;
mod outbox;
mod pulse;
mod reader;
mod request;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use crate::{DeliveryLimit, Ledger, Refusal};
use amq_protocol::protocol::{AMQPClass, connection};

pub use address::Address;
use consuming::Anyone;
use content::Content;
pub use event::{Delivery, Frame, LOG_BATCH_BYTES_MAX, LOG_BATCH_MESSAGES_MAX, Opening, SessionEvent, Verdict};
pub use hints::{HINTS, outbound_denied};
use journal::Journal;
use opening::Phase;
use outbox::Outbox;
use pulse::Pulse;
use reader::{Fault, Reader};
use request::Request;
use writer::Writer;

const UNASKED: Fault = Fault("received an unexpected method");

/// The channel for connection-level methods.
const CONNECTION: u16 = 0;
/// The channel for publishing. It is separate because publisher confirms apply to a whole channel.
const PUBLISH: u16 = 1;
/// The channel that consumes the inbox, `combiner` and `anyone`.
const CONSUME: u16 = 2;
/// The channel that reads the broker log. It is only open during a read.
const LOG: u16 = 3;
/// The number of channels that a session uses, excluding channel 0.
const CHANNELS: usize = 3;

/// The maximum AMQP frame size that we propose, in bytes. It bounds the buffer for an incomplete
/// frame. Larger bodies are split across frames.
const FRAME_BYTES_MAX: usize = 128 << 10;

/// The AMQP reply code for a normal close.
const SUCCESS: u16 = 200;

/// The state of one replica's connection to the broker.
///
/// Memory use is bounded by the unconfirmed frames (which the replica limits by rejecting writes),
/// the deliveries allowed by the prefetch counts, one incomplete AMQP frame, and two batches of the
/// broker log.
#[derive(Debug)]
pub struct Session {
    opening: Opening,
    /// The name of this replica's inbox queue.
    inbox: String,
    now_ms: u64,
    phase: Phase,
    reader: Reader,
    writer: Writer,
    pulse: Pulse,
    /// The requests that await a reply, per channel.
    asked: [VecDeque<Request>; CHANNELS],
    /// For each queue that already exists with another type, the index into [`crate::Queue::ways`]
    /// of the arguments to declare it with.
    ways: BTreeMap<String, usize>,
    /// The delivery limit that means "unlimited" on this broker. Set from `connection.start`.
    unlimited: DeliveryLimit,
    /// Set if the broker log did not exist at connection time, until the host has queried this.
    log_was_absent: bool,
    /// The partially received message, per channel.
    contents: [Content; CHANNELS],
    outbox: Outbox,
    ledger: Ledger,
    /// The number of acknowledgements deferred until the next write. `ack_ms` is their deadline.
    acks: u16,
    ack_ms: Option<u64>,
    /// The highest delivery tag received on the consuming channel. Higher tags must not be
    /// acknowledged.
    last_tag: u64,
    anyone: Anyone,
    journal: Journal,
    /// Set while the inbox is being deleted, so that the cancellation of its consumer is expected.
    retiring: bool,
    /// The reason why the broker has blocked publishing, or `None` if it has not.
    blocked: Option<String>,
    backlog: u32,
    inbox_consumers: u32,
    servers: u32,
    events: VecDeque<SessionEvent>,
}

impl Session {
    /// Creates a session and queues the protocol header for writing. `now_ms` may use any fixed
    /// epoch.
    pub fn new(opening: Opening, now_ms: u64) -> Self {
        let mut writer = Writer::new(FRAME_BYTES_MAX);
        writer.greet();
        let give_up_ms = now_ms.saturating_add(opening.connect_ms);
        Self {
            inbox: opening.names.inbox(&opening.name),
            now_ms,
            phase: Phase::Greeting { give_up_ms },
            reader: Reader::new(FRAME_BYTES_MAX),
            writer,
            pulse: Pulse::new(now_ms),
            asked: Default::default(),
            ways: BTreeMap::new(),
            unlimited: DeliveryLimit::default(),
            log_was_absent: false,
            contents: Default::default(),
            outbox: Outbox::new(),
            ledger: Ledger::default(),
            acks: 0,
            ack_ms: None,
            last_tag: 0,
            anyone: Anyone::Idle { wanted: false },
            journal: Journal::Closed,
            retiring: false,
            blocked: None,
            backlog: 0,
            inbox_consumers: 0,
            servers: 0,
            events: VecDeque::new(),
            opening,
        }
    }

    /// Takes the bytes that the host must write to the socket next.
    pub fn outgoing(&mut self) -> Vec<u8> {
        if !self.writer.is_empty() {
            self.pulse.say(self.now_ms);
            (self.acks, self.ack_ms) = (0, None);
        }
        self.writer.take()
    }

    /// Processes bytes read from the socket. They need not be aligned to frame boundaries.
    pub fn take_in(&mut self, bytes: &[u8], now_ms: u64) {
        if self.is_over() {
            return;
        }
        self.now_ms = now_ms;
        self.pulse.hear(now_ms);
        self.reader.take_in(bytes);
        while !self.is_over() {
            match self.reader.next().and_then(|incoming| incoming.map(|incoming| self.on_frame(incoming)).transpose()) {
                // Advance the handshake after each frame, because the next buffered frame may be
                // the reply to its next step.
                Ok(Some(())) => self.go_on_opening(),
                Ok(None) => break,
                Err(Fault(reason)) => self.on_fault(reason),
            }
        }
        self.progress();
    }

    /// Reports that the socket closed or failed, with the OS error text.
    pub fn socket_ended(&mut self, said: &str) {
        let address = self.opening.address.to_string();
        match self.phase {
            Phase::Over => {}
            // The broker may close the socket without sending `close-ok`.
            Phase::Closing => self.end(SessionEvent::Closed),
            Phase::Greeting { .. } => self.fail(HINTS.closed_in_handshake(&address, said)),
            Phase::Entering { .. } => self.fail(Refusal::broke(&format!("connecting to {address}"), said)),
            Phase::Declaring { .. } | Phase::TakingOver { .. } | Phase::Consuming { .. } | Phase::Ready => {
                let doing = self.doing(CONSUME);
                self.fail(Refusal::broke(&doing, said));
            }
        }
    }

    /// Returns the next pending event, if any.
    pub fn next_event(&mut self) -> Option<SessionEvent> {
        if matches!(self.phase, Phase::Consuming { .. }) {
            return None;
        }
        let event = self.events.pop_front();
        if let Some(SessionEvent::LogBatch(_)) = &event {
            self.acknowledge_log();
        }
        event
    }

    /// Queues a frame for publishing, in call order.
    ///
    /// Frames are buffered until the session is ready. A frame queued after the session has ended
    /// is never sent, and is returned by [`Session::give_up`].
    pub fn publish(&mut self, frame: Frame<'_>) {
        let logged = self.opening.bounds.log_bytes > 0;
        self.outbox.push(frame, &self.opening.names, logged);
        self.write_frames();
    }

    /// Returns the number of frames whose publish outcome is not known yet.
    pub fn in_flight(&self) -> usize {
        self.outbox.len()
    }

    /// Removes the unconfirmed frames after the session has ended, and returns their ids in order.
    /// They may or may not have reached the broker.
    pub fn give_up(&mut self) -> Vec<u64> {
        self.outbox.give_up()
    }

    /// Returns the reason if the broker currently blocks publishing. Frames are buffered meanwhile.
    pub fn blocked(&self) -> Option<&str> {
        self.blocked.as_deref()
    }

    /// Starts or stops consuming the `anyone` queue, which is initially not consumed. Stopping
    /// requeues the deliveries that the host has not taken yet.
    pub fn serve_anyone(&mut self, serve: bool) {
        self.want_anyone(serve);
        self.progress();
    }

    /// Acknowledges the deliveries with these tags. Unknown tags are ignored.
    pub fn acknowledge(&mut self, tags: &[u64]) {
        if !self.is_over() {
            let known = tags.iter().copied().filter(|tag| (1..=self.last_tag).contains(tag));
            for ack in self.ledger.answer(known) {
                self.send_ack(ack);
            }
        }
    }

    /// Reads the broker log from its beginning to its current end. The session must be ready.
    ///
    /// Emits any number of [`SessionEvent::LogBatch`] events, then [`SessionEvent::LogEnd`]. Does
    /// nothing if a read is in progress. A cluster without a log behaves as if the log were empty.
    /// `random` identifies this reader's end marker.
    pub fn read_log(&mut self, random: u64) {
        if matches!(self.phase, Phase::Ready) {
            self.open_log(random);
        }
    }

    /// Deletes the inbox when the replica leaves permanently. Call this on a ready session, before
    /// [`Session::close`].
    pub fn delete_inbox(&mut self) {
        if matches!(self.phase, Phase::Ready) && !self.retiring {
            self.retiring = true;
            self.ask_to_delete_inbox();
        }
    }

    /// Closes the connection gracefully. Unconfirmed frames may be lost, so the caller should first
    /// wait for their confirms, with a timeout.
    pub fn close(&mut self) {
        match self.phase {
            Phase::Over | Phase::Closing => {}
            // The handshake has not started, so there is no AMQP connection to close.
            Phase::Greeting { .. } => self.end(SessionEvent::Closed),
            Phase::Entering { .. }
            | Phase::Declaring { .. }
            | Phase::TakingOver { .. }
            | Phase::Consuming { .. }
            | Phase::Ready => {
                self.phase = Phase::Closing;
                self.drop_deliveries();
                self.say_goodbye();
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
        let address = self.opening.address.to_string();
        if self.phase.give_up_ms().is_some_and(|give_up_ms| now_ms >= give_up_ms) {
            return self.fail(Refusal::too_slow(&address, self.opening.connect_ms.into()));
        }
        if self.pulse.is_lost(now_ms) {
            let reason = format!("{address} missed its heartbeats");
            return self.fail(Refusal::Unreachable(reason));
        }
        if self.ack_ms.is_some_and(|at| at <= now_ms) {
            self.writer.release();
        }
        if self.pulse.is_due(now_ms) && self.writer.is_empty() {
            self.writer.heartbeat();
        }
        self.progress();
    }

    /// Returns the time by which [`Session::tick`] must be called, or `None` if no timer is
    /// pending.
    pub fn next_tick_ms(&self) -> Option<u64> {
        if self.is_over() {
            return None;
        }
        [self.pulse.next_ms(), self.phase.next_ms(), self.ack_ms].into_iter().flatten().min()
    }

    /// Returns whether the final event has been queued, even if the host has not taken it yet.
    pub fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Over)
    }

    fn ask(&mut self, number: u16, request: Request, class: AMQPClass) {
        self.writer.method(number, class);
        self.asked[index(number)].push_back(request);
    }

    /// Advances the handshake and the `anyone` consumer, and emits new publish outcomes.
    fn progress(&mut self) {
        if self.is_over() {
            return;
        }
        self.go_on_opening();
        if matches!(self.phase, Phase::Ready) {
            self.go_on_with_anyone();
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
        if matches!(self.phase, Phase::Ready) && self.blocked.is_none() {
            self.outbox.write(&mut self.writer);
            self.progress();
        }
    }

    fn say_goodbye(&mut self) {
        let close = connection::Close { reply_code: SUCCESS, reply_text: "done".into(), class_id: 0, method_id: 0 };
        self.writer.method(CONNECTION, AMQPClass::Connection(connection::AMQPMethod::Close(close)));
    }

    fn on_fault(&mut self, reason: &str) {
        let address = self.opening.address.to_string();
        match self.phase {
            Phase::Greeting { .. } => self.fail(HINTS.no_amqp(&address)),
            _ => self.fail(Refusal::Unreachable(format!("{address} violated the AMQP 0-9-1 protocol: {reason}"))),
        }
    }

    fn fail(&mut self, refusal: Refusal) {
        self.end(match refusal {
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
        self.phase = Phase::Over;
        self.reader = Reader::new(FRAME_BYTES_MAX);
    }

    /// Discards queued deliveries, which can no longer be acknowledged once the connection closes.
    fn drop_deliveries(&mut self) {
        self.events.retain(|event| {
            !matches!(event, SessionEvent::Delivered(_) | SessionEvent::LogBatch(_) | SessionEvent::LogEnd)
        });
    }
}

/// Returns the index of a channel in the per-channel arrays.
fn index(number: u16) -> usize {
    usize::from(number) - 1
}
