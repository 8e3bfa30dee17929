//! Splits the socket's byte stream into AMQP frames. Any input yields frames or a protocol error,
//! however it is chunked.

use amq_protocol::protocol::{AMQPClass, parse_class};

use super::header::{ConnectionStart, Header};

/// An AMQP frame received from the broker. The `u16` is the channel number.
#[derive(Debug, PartialEq)]
pub(super) enum Incoming {
    /// The `connection.start` method.
    Start(ConnectionStart),
    /// Any other method.
    Method(u16, AMQPClass),
    /// The content header of a message.
    Header(u16, Header),
    /// A fragment of a message body.
    Body(u16, Vec<u8>),
    Heartbeat,
}

/// A protocol violation or an unsupported frame. The stream cannot be read any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AmqpProtocolError(pub(super) &'static str);

/// The size of a frame header (type, channel and payload size). A frame-end byte follows the
/// payload.
const FRAME_HEADER_BYTES: usize = 7;
pub(super) const FRAME_OVERHEAD: usize = FRAME_HEADER_BYTES + 1;
pub(super) const FRAME_END: u8 = 0xCE;

const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
const HEARTBEAT: u8 = 8;

/// The class and method id of `connection.start`. We parse this method ourselves, because the codec
/// recurses into nested tables and could overflow the stack.
const START: (u16, u16) = (10, 10);

/// The other methods that a broker may send to this client. None of them contains a table.
const METHODS: [(u16, u16); 23] = [
    (10, 30),  // connection.tune
    (10, 41),  // connection.open-ok
    (10, 50),  // connection.close
    (10, 51),  // connection.close-ok
    (10, 60),  // connection.blocked
    (10, 61),  // connection.unblocked
    (20, 11),  // channel.open-ok
    (20, 20),  // channel.flow
    (20, 40),  // channel.close
    (20, 41),  // channel.close-ok
    (40, 11),  // exchange.declare-ok
    (50, 11),  // queue.declare-ok
    (50, 21),  // queue.bind-ok
    (50, 41),  // queue.delete-ok
    (60, 11),  // basic.qos-ok
    (60, 21),  // basic.consume-ok
    (60, 30),  // basic.cancel
    (60, 31),  // basic.cancel-ok
    (60, 50),  // basic.return
    (60, 60),  // basic.deliver
    (60, 80),  // basic.ack
    (60, 120), // basic.nack
    (85, 11),  // confirm.select-ok
];

/// An incremental decoder of AMQP frames.
#[derive(Debug)]
pub(super) struct AmqpFrameReader {
    /// Received bytes. After [`AmqpFrameReader::next`] returns `None`, less than one frame is
    /// unread.
    buffer: Vec<u8>,
    /// The offset of the next frame in `buffer`.
    at: usize,
    frame_max: usize,
}

impl AmqpFrameReader {
    /// Creates a decoder that rejects frames larger than `frame_max` bytes, including framing.
    pub(super) fn new(frame_max: usize) -> Self {
        Self { buffer: Vec::new(), at: 0, frame_max }
    }

    pub(super) fn set_frame_max(&mut self, frame_max: usize) {
        self.frame_max = frame_max;
    }

    /// Appends received bytes. Call [`AmqpFrameReader::next`] afterwards until it returns `None`.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..self.at);
        self.at = 0;
        self.buffer.extend_from_slice(bytes);
    }

    /// Decodes the next frame. Returns `None` if more bytes are needed.
    pub(super) fn next(&mut self) -> Result<Option<Incoming>, AmqpProtocolError> {
        let rest = &self.buffer[self.at..];
        let [kind, channel @ .., s0, s1, s2, s3] = match rest.first_chunk::<FRAME_HEADER_BYTES>() {
            Some(header) => *header,
            // Check the first byte early, because a non-AMQP server may never send a full header.
            None => match rest.first() {
                Some(&kind) if !matches!(kind, METHOD | HEADER | BODY | HEARTBEAT) => return Err(NO_FRAME),
                Some(_) | None => return Ok(None),
            },
        };
        if !matches!(kind, METHOD | HEADER | BODY | HEARTBEAT) {
            return Err(NO_FRAME);
        }
        let size = u32::from_be_bytes([s0, s1, s2, s3]) as usize;
        if size > self.frame_max - FRAME_OVERHEAD {
            return Err(AmqpProtocolError("a frame exceeds the negotiated maximum size"));
        }
        let Some(frame) = rest.get(..size + FRAME_OVERHEAD) else { return Ok(None) };
        if frame[size + FRAME_HEADER_BYTES] != FRAME_END {
            return Err(AmqpProtocolError("a frame has no valid frame-end byte"));
        }
        let payload = &frame[FRAME_HEADER_BYTES..size + FRAME_HEADER_BYTES];
        let channel = u16::from_be_bytes(channel);
        let incoming = match kind {
            METHOD => method(channel, payload)?,
            HEADER => {
                Incoming::Header(channel, Header::read(payload).ok_or(AmqpProtocolError("malformed message header"))?)
            }
            BODY => Incoming::Body(channel, payload.to_vec()),
            _ => Incoming::Heartbeat,
        };
        self.at += size + FRAME_OVERHEAD;
        Ok(Some(incoming))
    }
}

const NO_FRAME: AmqpProtocolError = AmqpProtocolError("received data that is not an AMQP frame");

fn method(channel: u16, payload: &[u8]) -> Result<Incoming, AmqpProtocolError> {
    let Some(&[c0, c1, m0, m1]) = payload.first_chunk::<4>() else {
        return Err(AmqpProtocolError("truncated method frame"));
    };
    let id = (u16::from_be_bytes([c0, c1]), u16::from_be_bytes([m0, m1]));
    if id == START {
        return ConnectionStart::read(&payload[4..])
            .map(Incoming::Start)
            .ok_or(AmqpProtocolError("malformed connection.start method"));
    }
    if !METHODS.contains(&id) {
        return Err(AmqpProtocolError("received an unsupported method"));
    }
    match parse_class(payload) {
        Ok(([], class)) => Ok(Incoming::Method(channel, class)),
        Ok(_) | Err(_) => Err(AmqpProtocolError("malformed method frame")),
    }
}
