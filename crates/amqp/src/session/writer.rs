//! Encodes outgoing AMQP frames into a buffer for the socket, or collects commands for a library.

use crate::Argument;
use amq_protocol::frame::{AMQPContentHeader, AMQPFrame, ProtocolVersion, WriteContext, gen_frame};
use amq_protocol::protocol::AMQPClass;
use amq_protocol::protocol::basic::{self, AMQPProperties};
use amq_protocol::types::{AMQPValue, FieldTable};

use super::reader::{FRAME_END, FRAME_OVERHEAD};
use super::{FRAME_BYTES_MAX, TransportCommand, library};

/// The AMQP class id of `basic`.
const BASIC: u16 = 60;
const BODY: u8 = 3;

/// The output buffer of encoded frames.
#[derive(Debug)]
pub(super) struct AmqpFrameWriter {
    bytes: Vec<u8>,
    /// Encoded frames that are held back until another frame is written. This buffer and `bytes`
    /// are never both non-empty.
    deferred: Vec<u8>,
    /// The maximum frame size in bytes, including framing.
    frame_max: usize,
    /// The output for an AMQP library. If this is `Some`, nothing is encoded.
    commands: Option<Vec<TransportCommand>>,
    /// Whether all of `commands` are held back until another one is added.
    defers_commands: bool,
}

impl AmqpFrameWriter {
    pub(super) fn new(frame_max: usize) -> Self {
        Self { bytes: Vec::new(), deferred: Vec::new(), frame_max, commands: None, defers_commands: false }
    }

    pub(super) fn for_library() -> Self {
        Self { commands: Some(Vec::new()), ..Self::new(FRAME_BYTES_MAX) }
    }

    pub(super) fn is_library(&self) -> bool {
        self.commands.is_some()
    }

    pub(super) fn take_commands(&mut self) -> Vec<TransportCommand> {
        self.commands.as_mut().filter(|_| !self.defers_commands).map(std::mem::take).unwrap_or_default()
    }

    pub(super) fn set_frame_max(&mut self, frame_max: usize) {
        self.frame_max = frame_max;
    }

    /// Takes the bytes that are ready to be written.
    pub(super) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }

    /// Returns whether no output is ready. Deferred frames do not count.
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && (self.defers_commands || self.commands.as_ref().is_none_or(Vec::is_empty))
    }

    /// Encodes a method. If no other output is pending, holds it back so that it is sent together
    /// with the next frame. Returns whether it was held back.
    pub(super) fn deferred_method(&mut self, channel: u16, class: AMQPClass) -> bool {
        let is_alone = self.is_empty();
        self.method(channel, class);
        if is_alone {
            (self.deferred, self.defers_commands) = (std::mem::take(&mut self.bytes), true);
        }
        is_alone
    }

    /// Makes the deferred frames ready to be written.
    pub(super) fn release(&mut self) {
        self.defers_commands = false;
        if self.bytes.is_empty() {
            self.bytes = std::mem::take(&mut self.deferred);
        }
    }

    /// Writes the protocol header that opens a connection.
    pub(super) fn protocol_header(&mut self) {
        self.frame(&AMQPFrame::ProtocolHeader(ProtocolVersion::amqp_0_9_1()));
    }

    pub(super) fn method(&mut self, channel: u16, class: AMQPClass) {
        self.release();
        match &mut self.commands {
            Some(commands) => commands.extend(library::method_command(channel, class)),
            None => self.frame(&AMQPFrame::Method(channel, class)),
        }
    }

    pub(super) fn heartbeat(&mut self) {
        self.frame(&AMQPFrame::Heartbeat(0));
    }

    /// Encodes a `basic.publish` with its header, splitting the body into as many frames as needed.
    pub(super) fn message(&mut self, channel: u16, publish: basic::Publish, properties: AMQPProperties, body: &[u8]) {
        self.release();
        if let Some(commands) = &mut self.commands {
            return commands.push(TransportCommand::Call(channel, library::publish_call(&publish, &properties, body)));
        }
        self.method(channel, AMQPClass::Basic(basic::AMQPMethod::Publish(publish)));
        let header = AMQPContentHeader { class_id: BASIC, body_size: body.len() as u64, properties };
        self.frame(&AMQPFrame::Header(channel, BASIC, Box::new(header)));
        self.bytes.reserve(body.len() + FRAME_OVERHEAD);
        // Encode body frames manually, because the codec would need a copy of each fragment.
        for piece in body.chunks(self.frame_max - FRAME_OVERHEAD) {
            let size = u32::try_from(piece.len()).expect("a frame's size has 32 bits");
            self.bytes.push(BODY);
            self.bytes.extend(channel.to_be_bytes());
            self.bytes.extend(size.to_be_bytes());
            self.bytes.extend_from_slice(piece);
            self.bytes.push(FRAME_END);
        }
    }

    fn frame(&mut self, frame: &AMQPFrame) {
        // Deferred frames go first to preserve order, since a cumulative ack covers all earlier
        // tags.
        self.release();
        let so_far = std::mem::take(&mut self.bytes);
        let written = gen_frame(frame)(WriteContext::from(so_far)).expect("writing to a Vec cannot fail");
        self.bytes = written.into_inner().0;
    }
}

/// Converts arguments to the codec's field table.
pub(super) fn table(arguments: &[(&'static str, Argument)]) -> FieldTable {
    let mut table = FieldTable::default();
    for (key, argument) in arguments {
        let value = match argument {
            Argument::Number(number) => AMQPValue::LongLongInt(Argument::signed(*number)),
            Argument::NoLimit => AMQPValue::LongLongInt(-1),
            Argument::Word(word) => AMQPValue::LongString((*word).into()),
            Argument::Flag(flag) => AMQPValue::Boolean(*flag),
        };
        table.insert((*key).into(), value);
    }
    table
}
