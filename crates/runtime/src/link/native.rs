//! The link to a broker in a native host's own process.

use std::collections::VecDeque;

use dayfly_amqp::session::SessionEvent;

use crate::replica::Frame;

/// An operation on the connection. Without a connection, most do nothing.
pub enum LinkCommand {
    /// Connect. Report `Ready`, or why that has failed.
    Connect,
    /// Close the connection, and keep the inbox.
    Disconnect,
    /// Close the connection, and delete the inbox.
    Retire,
    /// Publish these frames.
    Publish(Vec<Frame>),
    /// Acknowledge the deliveries with these tags.
    Acknowledge(Vec<u64>),
    /// Start or stop consuming the queue `anyone`.
    ServeAnyone(bool),
    /// Count the consumers of the queue `anyone`, and report `Servers`.
    CountServers,
    /// Start or stop reading the broker log.
    ReadLog(bool),
}

/// The exchange between the runtime and the in-process broker.
#[derive(Default)]
pub struct NativeLink {
    /// The events that the runtime has yet to handle.
    pub events: VecDeque<SessionEvent>,
    /// The commands that the host has yet to perform, in order.
    pub commands: Vec<LinkCommand>,
    is_reading_log: bool,
}

impl NativeLink {
    pub(super) fn publish(&mut self, frame: Frame) {
        match self.commands.last_mut() {
            Some(LinkCommand::Publish(frames)) => frames.push(frame),
            _ => self.commands.push(LinkCommand::Publish(vec![frame])),
        }
    }

    pub(super) fn close(&mut self, command: LinkCommand) {
        self.events.clear();
        self.commands.push(command);
    }

    pub(super) fn read_log(&mut self, reads: bool) {
        if std::mem::replace(&mut self.is_reading_log, reads) || reads {
            self.events.retain(|event| !matches!(event, SessionEvent::LogBatch(..) | SessionEvent::LogEnd(_)));
            self.commands.push(LinkCommand::ReadLog(reads));
        }
    }
}
